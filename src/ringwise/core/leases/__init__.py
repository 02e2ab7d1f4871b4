"""This package gives a key to one coordinator at a time, by a lease from a majority of its owners (R11).

The owners call such a lease a reservation. Time decides only who goes next: the fence, or consensus, stops a holder that
is late. The owners' side is in granter.py. Read holder.py first.
"""
