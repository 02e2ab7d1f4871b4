"""What a store does about damaged files: it removes them, and keeps track of the rows that it has lost (S4)."""
