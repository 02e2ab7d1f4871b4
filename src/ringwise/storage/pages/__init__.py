"""This package reads, caches, stores and frees the pages of large collections (S10).

A stored page never changes, and is deleted only when no state in memory can read it. Read flush.py first.
"""
