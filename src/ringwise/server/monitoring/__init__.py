"""This package counts and times the commands of a node, for INFO, SLOWLOG and RW.HOT.

Its tables are bounded, and are kept in memory only. Read statistics.py first.
"""
