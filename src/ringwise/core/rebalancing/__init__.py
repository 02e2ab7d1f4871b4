"""This package brings slots to their new owners when members join, leave or get another weight (T4).

One owner of a slot changes at a time. An earlier owner deletes a copy only when a present one has confirmed it. Read
scheduler.py first.
"""
