"""This package has the commands on strings, counters, bitmaps and HyperLogLogs.

A plain GET or SET takes no lease. A write that depends on the old value is a step (R11). Read strings.py first.
"""
