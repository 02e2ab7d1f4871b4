"""This package keeps records in memory, and moves them to and from the engines (S2, B4).

A flush is atomic, so one that fails leaves no trace. Read records.py first.
"""
