"""The stored pages of large collections (S10): their reads, their cache, their flush, and their deletion."""
