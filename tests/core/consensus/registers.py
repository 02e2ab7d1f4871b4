"""Records of linearizable keys as the releases 0.2.0 to 0.4.0 have stored them (V10)."""

from ringwise.core.data.merging.register import Register, ballot_of


def ballot_at(node, fast=False):
    return ballot_of(node.clock.issue(), node.id + b"run1", fast=fast)


def turn_into_registers(owners, key, ballot, base=b""):
    """These owners have accepted their ordinary record of the key with this ballot."""
    for node in owners:
        rkey = node.bucket.row_key(key)
        node.store.records[rkey] = Register(ballot, ballot, node.store.records[rkey], base).encode()
