"""This package walks over the keys of a range, for scans, repairs and moves.

Each page is bounded, and never separates the keys of one position. Read walk.py first.
"""
