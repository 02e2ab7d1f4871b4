"""This package is how the protocols use their own node's records, which storage/ keeps.

Every write goes through the journal, and no protocol blocks on the disk (S2, B4). shared_state.py has what all
protocols share. Read interface.py first.
"""
