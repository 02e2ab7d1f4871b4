"""Chooses which checks the commands of a connection need. It does so when something changes, and not for each command."""

from __future__ import annotations

from ringwise.server.access.rights import Rights, Row
from ringwise.server.connection.tracker import Tracker
from ringwise.server.node_interface import Node


class Paths:
    """Says whether a connection's commands are screened, and up to which key length a plain GET or SET takes the fast path
    around the command table. A length of 0 closes that path.
    """

    __slots__ = ("_get", "_set", "get_key_max", "grouped_key_max", "is_screened", "set_key_max")

    def __init__(self, get_row: Row, set_row: Row) -> None:
        self._get = get_row
        self._set = set_row
        self.is_screened = True  # Its commands go through access/screening.py.
        self.get_key_max = self.set_key_max = 0
        self.grouped_key_max = 0  # In a grouped bucket, a GET is a step (R12).

    def choose(self, node: Node, rights: Rights, tracker: Tracker | None) -> None:
        """Decides anew which checks the commands need, after a change of rights, quotas, tracking or the selected bucket."""
        bucket = node.bucket
        self.is_screened = not rights.is_unlimited or tracker is not None or bool(node.quotas.full)
        is_plain = rights.uses_bucket(bucket.label) and (tracker is None or tracker.is_passive_in(bucket))
        gets = is_plain and rights.runs_on_any_key(self._get)
        sets = is_plain and rights.runs_on_any_key(self._set)
        limit = node.config.key_bytes_max
        self.get_key_max = limit if gets and not bucket.grouped else 0
        self.grouped_key_max = limit if gets and bucket.grouped else 0
        self.set_key_max = limit if sets and not (bucket.grouped or bucket.is_full) else 0
