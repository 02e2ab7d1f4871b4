"""This package compares replicas by their Merkle trees, and repairs them (Dynamo, section 4.7; R5).

A record that it fetches is merged, so a repair never loses a write. Read merkle_tree.py first.
"""
