"""Long strings that are changed in parts (V3)."""
