"""This package moves values that are too large for one frame: between owners, to another key, and from a backup.

A transfer takes bounded memory, and its result becomes visible all at once (V4, V11, S8). Read catch_up.py first.
"""
