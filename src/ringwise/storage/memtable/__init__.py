"""The records in memory, and their ways to and from the engines: cache, cold reads, flushes and purges (S2, B4)."""
