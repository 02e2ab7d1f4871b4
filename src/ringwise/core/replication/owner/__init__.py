"""This package has the rarer cases of an owner's part in writes and reads, which ../replica.py hands to it.

A write that has to wait, as for the disk, gets a *late reply* of its own, while the rest of its message is answered at the end
of the turn. The operations on one key keep their order (B1, B4). Read routes.py first.
"""
