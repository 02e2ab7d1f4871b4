"""This package has the local state that the protocols of a node share: its records, its locks and its proposals.

storage/ keeps the records. Every write goes through the journal, and no protocol blocks on the disk (S2, B4).
shared_state.py puts the parts together. Read interface.py first.
"""
