"""Parts of a node that report to the witness. They behave exactly as the parts that they extend."""

from collections import deque
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consistency import Level
from ringwise.core.data import record
from ringwise.core.data.causal_context import Context
from ringwise.core.data.collections.collection_changes import covering
from ringwise.core.data.keys import HINTS, row_keys_in
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.register import is_register
from ringwise.core.data.record import Sibling
from ringwise.core.errors import Failure
from ringwise.core.node import Node
from ringwise.core.operations.table import Step
from ringwise.core.peers.messages import NodeId
from ringwise.core.replication.routes import Run
from ringwise.core.sink import Sink
from ringwise.server.execute.group_step import GroupStep
from ringwise.storage.store import Store
from sim.history import Operation
from sim.witness import KeyVersions, Witness


class WitnessedDots(DotSource):
    """A source of dots that tells the witness of each new version."""

    __slots__ = ("_name", "_node_id", "_witness")

    def __init__(self, witness: Witness, name: str, node_id: NodeId, incarnation: bytes, next_epoch: int) -> None:
        super().__init__(node_id, incarnation, next_epoch)
        self._witness = witness
        self._name = name
        self._node_id = node_id

    def put(self, old: bytes, value: bytes, stamp: int, expiry_ms: int = 0) -> bytes:
        new = super().put(old, value, stamp, expiry_ms)
        self._witness.dots_issued(self._name, self._node_id, old, new, None)
        return new

    def replace(
        self,
        old: bytes,
        new: Sequence[tuple[str, bytes]],
        replaced: Collection[Sibling] | None,
        *rest: Any,
        **named: Any,
    ) -> bytes:
        after = super().replace(old, new, replaced, *rest, **named)
        context = None if replaced is None else covering(replaced)
        self._witness.dots_issued(self._name, self._node_id, old, after, context, len(new))
        return after

    def replace_one(
        self, old: bytes, role: str, value: bytes, replaced: Collection[Sibling] | None, *rest: Any, **named: Any
    ) -> bytes:
        after = super().replace_one(old, role, value, replaced, *rest, **named)
        self._witness.dots_issued(
            self._name, self._node_id, old, after, None if replaced is None else covering(replaced)
        )
        return after

    def write_each(
        self, old: bytes, new: Sequence[tuple[str, bytes]], context: Context | None, *rest: Any, **named: Any
    ) -> bytes:
        after = super().write_each(old, new, context, *rest, **named)
        self._witness.dots_issued(self._name, self._node_id, old, after, context, len(new))
        return after


class WitnessedStore(Store):
    """A store that tells the witness of each record that it stores or drops."""

    witness: Witness
    name: str
    wall_ms: Callable[[], int]  # later than all clocks of the history
    owns: Callable[[int], bool]  # whether this node owns a slot: only what owners drop tells something about the others

    def put(self, slot: int, row_key: bytes, base: bytes | None, record: bytes) -> None:
        # These states replace each other without siblings: those of 0.4.0 that need conversion, and votes on steps.
        if is_register(record) or row_key.startswith(HINTS.prefix):
            super().put(slot, row_key, base, record)
            return
        if self.owns(slot):
            old = self.find(slot, row_key) or b""
            if not record:
                self.witness.record_dropped(row_key, old, self.wall_ms())
            elif old:
                self.witness.record_replaced(row_key, old, record, self.wall_ms())
        self.witness.record_stored(self.name, row_key, record)
        super().put(slot, row_key, base, record)

    def remove_many(self, slots: Sequence[int], row_keys: Sequence[bytes], present: Sequence[bytes]) -> None:
        for slot, row_key, old in zip(slots, row_keys, present, strict=True):
            if self.owns(slot):
                self.witness.record_dropped(row_key, old, self.wall_ms())
            self.witness.record_stored(self.name, row_key, b"")
        super().remove_many(slots, row_keys, present)

    def replace_many(
        self, slots: Sequence[int], row_keys: Sequence[bytes], bases: Sequence[bytes], records: Sequence[bytes]
    ) -> list[int]:
        return self._report(row_keys, records, super().replace_many(slots, row_keys, bases, records))

    def ingested_records(self) -> dict[bytes, bytes]:
        """Returns the records that were loaded in bulk and are not flushed yet, by row key."""
        records: dict[bytes, bytes] = {}
        for slot in sorted(self._ingested.slots):
            for keys, values in self._ingested.columns_of(slot):
                records.update(zip(row_keys_in(keys), values, strict=True))
        return records

    def _report(self, row_keys: Sequence[bytes], records: Sequence[bytes], refused: list[int]) -> list[int]:
        for ordinal, row_key in enumerate(row_keys):
            if ordinal not in refused and not is_register(records[ordinal]):
                self.witness.record_stored(self.name, row_key, records[ordinal])
        return refused


class WitnessedNode(Node):
    """A node that records which tombstone each DEL wrote, since a DEL has no value that would identify its version."""

    store: WitnessedStore
    witness: Witness
    deletes: deque[Operation] | None = None  # of the connection whose commands the node gets at present

    def _serve_home(self) -> None:
        super()._serve_home()
        self.routes.run = partial(self._run, self.routes.run)
        self.run = self.view(self.bucket).run

    def _run(self, run: Run, key: bytes, step: Step, level: Level, sink: Sink, index: int, bucket: Bucket) -> None:
        if step.name == "delete" and (delete := self._take_delete(key, level)) is not None:
            sink = DeleteSink(sink, delete, self.witness.keys[key])
        elif isinstance(step, GroupStep):  # Its DELs must not get the tombstones of later ones.
            for line in step.task.lines:
                if line[0] == b"DEL":
                    self._take_delete(line[1], level)
        run(key, step, level, sink, index, bucket)

    def _take_delete(self, key: bytes, level: Level) -> Operation | None:
        """Removes and returns the pending DEL of this key on the connection that is being served, or None if there is none.

        It prefers a DEL with the given level.
        """
        if self.deletes is None:
            return None
        open_ = [each for each in self.deletes if each.key == key and each.outcome == "open"]
        # Another one in the same pipeline may have been refused, because its level needs more owners than there are.
        delete = min(open_, key=lambda each: each.level != level.name, default=None)
        if delete is not None:
            self.deletes.remove(delete)
        return delete


class DeleteSink(Sink):
    """Passes the result of a DEL on to another sink, and records the dot of the DEL's tombstone in its operation.

    The record may also have tombstones of other deletes. Only the tombstone of this DEL has seen exactly the state that it
    read.
    """

    def __init__(self, sink: Sink, delete: Operation, versions: KeyVersions) -> None:
        self._sink = sink
        self._delete = delete
        self._versions = versions

    def updated(self, index: int, before: bytes, after: bytes) -> None:
        if after != before:
            seen = dict(record.decode(before).vector)
            for sibling in record.decode(after).siblings:
                version = self._versions.by_dot.get((sibling.actor, sibling.counter))
                if sibling.tombstone and version is not None and version.seen == seen:
                    self._delete.dot = version.dot
        self._sink.updated(index, before, after)

    def failed(self, index: int, error: Failure) -> None:
        self._sink.failed(index, error)

    def fallback_counted(self, index: int) -> None:
        self._sink.fallback_counted(index)
