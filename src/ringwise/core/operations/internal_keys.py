"""The keys of the tombstones that nodes write for each other: decisions (R17) and receipts (R19). No client hears of them."""

from __future__ import annotations

import re

from ringwise.core.cluster.hash_tags import can_be_tag

is_internal_key = re.compile(
    rb"(?:decision|\{[^}]+\}receipt|(?P<untagged>\{\})receipt)"
    rb":(?P<run>[0-9a-f]{20}):(?P<stamp>[0-9a-f]+):[0-9a-f]+(?(untagged):.+)",
    re.DOTALL,
).fullmatch

# An import collects a large value in a temporary key, whose name ends with this and with random digits (S8).
TEMPORARY = b":ringwise-import:"
TEMPORARY_DIGITS = 16
is_temporary = re.compile(rb"%b[0-9a-f]{%d}\Z" % (TEMPORARY, TEMPORARY_DIGITS)).search


def decision_key(run: bytes, stamp: int, chance: int) -> bytes:
    """Returns a unique key for a decision. `run` names the coordinator's process, and `chance` is a random number."""
    return b"decision:%b:%x:%x" % (run.hex().encode(), stamp, chance)


def receipt_key(group: bytes, run: bytes, stamp: int, chance: int) -> bytes:
    """Returns a unique key for a receipt in this group. `run` names the process that makes the key, and `chance` is random."""
    unique = b"receipt:%b:%x:%x" % (run.hex().encode(), stamp, chance)
    return b"{%b}%b" % (group, unique) if can_be_tag(group) else b"{}%b:%b" % (unique, group)


def origin_of(key: bytes) -> tuple[bytes, int] | None:
    """Returns the process and the stamp that are named in the key of a decision or receipt, or None for any other key."""
    match = is_internal_key(key)
    return (bytes.fromhex(match["run"].decode()), int(match["stamp"], 16)) if match else None
