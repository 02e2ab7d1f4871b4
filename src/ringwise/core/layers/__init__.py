"""The layers of a node. Each builds its protocols from the layers below it, and lists the messages that they receive.

core/node.py builds the layers in this order:

    membership.py     joining, greeting peers, and knowing who is up
    transfer.py       large values and restores
    replication.py    Dynamo's reads and writes
    steps.py          leases, consensus and updates
    routing.py        key events, and the way into a write or a step
    across_groups.py  transactions
    keyspace.py       counts and limits of keys
    maintenance.py    repair, rebalancing and tombstones
    services.py       undo, scripts, readiness and Sentinel

Timers run in the order in which they were made (core/timers.py). So moving a protocol can change the simulator's histories.
"""
