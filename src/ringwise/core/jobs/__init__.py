"""This package is the one way in which a protocol waits off the hot path: its work is a *job*, which reads from top to bottom.

    registry.py   starts the jobs of a node, and knows all that are under way
    job.py        what a job can wait for: a time, a condition, a callback, or the replies of peers
    question.py   one request of a job to one node
    remote.py     a dialogue with one peer, in which any failure raises an error

Invariants
* A job holds up the quiescence of its node while its work is under way, unless it declares that it holds no record (V8).
* A refusal for a stale topology makes the two nodes sync their documents, whichever job has asked (T5).
* When the work of a job ends, nothing of it is left: no timer, no fiber, and no request that waits without a deadline.
"""
