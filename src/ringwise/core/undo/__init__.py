"""This package writes a flushed bucket back from the snapshots that the nodes keep of it (S13). Read restorer.py first.

    order.py       what `ringwise undo` asks of one node, and what the node reports
    restorer.py    a node works through its slots: it fetches the old copies that it lacks, and has them merged
    kept_rows.py   a node sends the rows of its snapshot to such a node
    writer.py      each merged key becomes an ordinary step at its present owners

Invariant: no old record is stored. A key gets its old value under new dots, in a step that has read a majority of its owners.
"""
