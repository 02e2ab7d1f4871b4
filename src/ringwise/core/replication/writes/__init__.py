"""Writes of keys (R1, R2, V5): a new record goes to the owners, and W of them acknowledge it."""
