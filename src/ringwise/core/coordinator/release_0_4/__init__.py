"""How release 0.4.0 agrees on linearizable keys: by CASPaxos, with a *register* as the record of each key (R7).

A node uses it only until the format of its cluster has risen (T6). registers.py is the one entrance. Nothing here is needed to
read what 0.4.0 has stored, so the release after this one can delete the whole package.
"""
