"""This package adds and removes nodes as the load changes.

The observer measures, the policy decides without any I/O, and only a provider starts or stops a node. Read
autoscaler.py first.
"""
