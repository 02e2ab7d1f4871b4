"""Records of linearizable keys as the releases 0.2.0 to 0.4.0 have stored them (V10)."""

from ringwise.core.data.ballots import ballot_of
from ringwise.core.data.merging.register import Register


def fast_ballot_of(stamp, proposer):
    return stamp.to_bytes(8, "big") + proposer


def ballot_at(node, fast=False):
    return (fast_ballot_of if fast else ballot_of)(node.clock.issue(), node.id + b"run1")


def turn_into_registers(owners, key, ballot, base=b""):
    """These owners have accepted their ordinary record of the key with this ballot."""
    for node in owners:
        row_key = node.bucket.row_key(key)
        node.store.records[row_key] = Register(ballot, ballot, node.store.records[row_key], base).encode()
