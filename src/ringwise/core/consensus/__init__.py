"""This package lets the owners of a key agree on its changes by Paxos: for locks, conditions, pops and scripts (R7, R12).

Only chosen changes become records, and no promise rests on a lease or a clock. The owners vote in acceptor.py,
fast_path.py serves a single key, and recovery.py ends what a dead proposer has left. Read proposer.py first.
"""
