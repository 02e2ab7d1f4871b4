"""This package has the changes that updates such as INCR and HSET make to a key, with a file for each type.

An operation changes only its working copy, so it can be undone or run again. Read working_copy.py first.
"""
