"""This package gives a key to one coordinator at a time, by a lease from a majority of its owners (R11).

Time decides only who goes next: the fence, or consensus, stops a leaseholder that
is late. The owners' side is in granter.py. Read acquirer.py first.
"""
