"""The commit log: its entries, its syncs and its replay (S2, S3)."""
