"""This package has MULTI, EXEC, DISCARD and WATCH.

No queued command runs before EXEC, and none runs if one could not be queued. The commit across nodes is in
core/transactions/. Read multi.py first.
"""
