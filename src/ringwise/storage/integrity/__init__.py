"""This package finds damaged files, removes them, and keeps track of the rows that are lost with them (S4).

A damaged record never counts as an absent one. Read healing.py first.
"""
