"""This package defines the data of a key: records, versions, causal contexts, and the types that merge.

A record never changes once it is made, and equal states have equal checksums. Read record.py first.
"""
