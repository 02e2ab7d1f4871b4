"""This package coordinates reads: R owners answer, and their records are merged and repaired (R1 to R3).

While the owners agree, no value travels between them. A read at `strong` shows only what a majority has. Read read.py
first.
"""
