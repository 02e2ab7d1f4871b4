"""Walks over the keys of a range, for scans, repairs and moves."""
