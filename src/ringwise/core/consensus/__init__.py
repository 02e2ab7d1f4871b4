"""This package lets the owners of a key agree on its changes by Paxos: for locks, conditions, pops and scripts (R7, R12).

Only chosen changes become records, and no promise rests on a lease or a clock. fast_path.py proposes for a single key,
and proposer.py for a group. Both send their rounds by rounds.py, and store what is chosen by chosen.py. The owners vote in
acceptor.py, and recovery.py ends what a dead proposer has left. Read proposer.py first.
"""
