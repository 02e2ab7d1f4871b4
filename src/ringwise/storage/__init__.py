"""This package stores the records of one node, in a commit log, a memtable, a cache and the engines.

A part of the log is deleted only when the engines have all its writes (S2). Read store.py first.
"""
