"""This package keeps what a store knows of its records without reading them: Merkle trees, counts and expiries (S9).

A flush stores the summaries in the same atomic step as the records, and the scrub corrects them. Read summaries.py
first.
"""
