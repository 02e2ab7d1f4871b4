"""This package queues the commands that read before they write, and those that block (R11, R14, B5).

The updates of a key run one after another, under its lease. Their result is fenced (leases/) or agreed (consensus/). A
blocked command holds no lease. Read updates.py first, and then leaseholder.py, routes.py and attempt.py.
"""
