"""This package makes the versions of a key, merges them, and says when they end (V1, V2, V7).

No dot is issued twice. A merge is commutative, associative and idempotent. Read versions.py first.
"""
