"""This package keeps large collections as B+trees of pages (V4, S10).

Only it knows the bytes of a page and of a head. Pages are copied on write, so an earlier state stays readable. Read
indexed_collection.py first.
"""
