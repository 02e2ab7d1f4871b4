"""This package coordinates writes: a new record goes to all owners, and W of them acknowledge it (R1, R2, V5).

A write that is refused is stored nowhere. One that too few owners acknowledge has an unknown outcome. Read write.py
first.
"""
