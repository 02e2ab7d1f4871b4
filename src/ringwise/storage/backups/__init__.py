"""This package writes and reads the files of a backup: snapshots, manifests and archives (S8).

A snapshot counts only when it has been read back and verified. Read backup.py first.
"""
