"""Makes groups fit for a transaction that has found them in use or different even under its lock (R20).

An ordinary step (R12) does the work: it finishes or drops what is pending, reads the keys, and repairs their copies.
The transaction has no promise at that time, so the step never waits for it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import ClassVar

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consistency import level_named
from ringwise.core.data.keys import key_of
from ringwise.core.data.merging.linearizable import needs_settling
from ringwise.core.data.record import CHECKSUM, UNKNOWN
from ringwise.core.errors import Busy, Failure, UnknownOutcome
from ringwise.core.fibers import wait_for_each
from ringwise.core.operations.group import WideStep, WorkingCopies
from ringwise.core.operations.table import READ_LATEST
from ringwise.core.peers.messages import BulkGroup
from ringwise.core.sink import Then
from ringwise.core.transactions.changes import Group
from ringwise.core.transactions.orders import ABORTED, Terms
from ringwise.core.transactions.recovery import STEPS_AT_ONCE
from ringwise.core.transactions.voting import ParticipantVoting, Tools


class _Reading(WideStep, kw_only=True):
    keys: list[bytes]

    decides: ClassVar[bool] = True

    def named_keys(self) -> list[bytes]:
        return self.keys

    def run_in(self, working_copies: WorkingCopies) -> bytes:
        for key in self.keys:
            working_copies.open(key, False)
        return b""


class _Here(Then):
    def is_forwarded(self) -> bool:
        """Returns True, so that the read is never passed to another owner. If this node lacks a large collection, the read fails
        instead, and the coordinator chooses another owner (V4).
        """
        return True

    def replied(self, index: int, reply: bytes) -> None:
        self.done(reply)


def repair(tools: Tools, bucket: Bucket, terms: Terms, keys: list[bytes]) -> None:
    """Makes the records of these keys equal at a majority, and ends their open steps. It waits, and may raise a Failure."""
    level = level_named(terms.level)
    groups = dict[bytes, Group]()
    rows = [(bucket.slot_of(key), bucket.row_key(key)) for key in keys]
    for key, (slot, row_key), record in zip(keys, rows, tools.shared.loader.records_of(rows), strict=True):
        name = bucket.row_key(bucket.group_of(key))
        sent = groups.setdefault(name, Group(BulkGroup(name, slot, [], [], None), [])).sent
        sent.row_keys.append(row_key)
        sent.checksums.append(UNKNOWN if needs_settling(record) else record[CHECKSUM])

    def read(group: Group, then: Callable[[object], None]) -> None:
        own = [*map(key_of, group.sent.row_keys)]
        tools.updates.run(
            own[0], _Reading(READ_LATEST, (), own[0], True, keys=own), level, _Here(then, then), 0, bucket
        )

    differing = ParticipantVoting(tools, b"", terms, level, 0).differing([*groups.values()])
    for outcome in wait_for_each(read, differing, STEPS_AT_ONCE, until_failure=True).values():
        if isinstance(outcome, Failure):
            raise Busy(ABORTED) if outcome.code == UnknownOutcome.code else outcome
