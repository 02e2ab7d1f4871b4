"""This package brings the copies of a range of keys up to date from another node (Dynamo, section 4.7; R5, T4, S4).

Read range_sync.py first. It finds out what differs, and page_copy.py copies where much does. anti_entropy.py runs it between
owners, and refill.py compares the ranges that a damaged disk has lost. hash_responder.py is the peer's side. A new owner needs
whole slots, so bootstrap.py and donor.py ask for their rows as they are stored, and row_sender.py sends these.

A peer's record is always joined with this node's own, so nothing is overwritten, and no dot is issued. Either node may crash
at any time. The requests of clients come first.
"""
