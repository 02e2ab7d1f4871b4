"""Reads of keys (R1 to R3): R owners answer, and their records are merged and repaired."""
