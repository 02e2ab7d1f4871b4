"""What a store knows of all its records without reading them: Merkle trees, counts of keys, and an index of deaths (S9)."""
