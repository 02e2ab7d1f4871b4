"""This package gives a key to one coordinator at a time, by a lease from a majority of its owners (R11).

Each of these owners sends a *grant*, with the checksum of its record. Time decides only who goes next: the fence, or consensus,
stops a leaseholder that is late. The owners' side is in granter.py. Read acquirer.py first.
"""
