"""This package keeps long strings that are changed in parts (V3).

A change copies and hashes only the pages that it touches, and a patch fits only the state from which it was made. Read
large_string.py first.
"""
