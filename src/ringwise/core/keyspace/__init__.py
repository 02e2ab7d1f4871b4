"""Questions about all keys of a bucket: scans (R9) and counts (S9)."""
