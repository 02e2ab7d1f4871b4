"""Reads a backup: the copies in its snapshots become one record for each key (S8).

The tables of contents (integrity/contents.py) tell where a bucket has rows, and which snapshots have the same ones. Of equal
copies of a section, one is read, and stands for all. So damage is found only in what the result depends on.
"""

from __future__ import annotations

import heapq
from collections import defaultdict
from collections.abc import Collection, Container, Iterable, Iterator, Mapping
from contextlib import ExitStack, closing
from functools import partial, reduce
from itertools import chain, groupby
from operator import itemgetter
from typing import NamedTuple, TypeAlias

from ringwise.core.cluster.document import NodeId
from ringwise.core.cluster.quorum import Replicas
from ringwise.core.cluster.ring import ALL_SLOTS, slot_of_row
from ringwise.core.cluster.topology import Topology
from ringwise.core.consensus.intents import intent_in
from ringwise.core.consistency import LOCAL
from ringwise.core.data.collections.collection_sync import is_stub
from ringwise.core.data.collections.indexed_collection import indexed_if_large
from ringwise.core.data.keys import BUCKET_BYTES, HINTS, is_memory_row, key_of, storage_key
from ringwise.core.data.merging import conversion, versions
from ringwise.core.data.merging.linearizable import (
    has_linearizable_flag,
    is_linearizable,
    is_set_aside,
    needs_conversion,
    refuses,
)
from ringwise.core.data.merging.versions import seen_dots
from ringwise.core.data.record import encoded, state_of
from ringwise.core.local.late_writes import LATE, written_row
from ringwise.core.local.step_rows import STEPS, StoredStep, as_late_write, steps_in, with_change
from ringwise.core.operations.decision import is_commit
from ringwise.core.operations.late import with_late
from ringwise.core.peers.chunks import decode_chunk
from ringwise.storage.backups.backup import Backup, prefixes_of
from ringwise.storage.backups.joined_copies import joined
from ringwise.storage.errors import StorageError
from ringwise.storage.integrity.contents import SECTION_BYTES, bucket_of
from ringwise.storage.integrity.verification import StoredRow

EVERY_SLOT = range(ALL_SLOTS)
SLOTS_AT_ONCE = 512  # whose tables of contents are decoded
_LATE, _PENDING = b"", b"?"  # in the place of the node that has a copy

_Copy: TypeAlias = tuple[bytes, int, bytes, NodeId, bytes]  # storage key, slot, row key, node, record


class Unsettled(NamedTuple):
    """The writes that wait among the hints, as rows of their keys, in ascending order."""

    late: list[StoredRow]  # of linearizable keys (V10)
    pending: list[StoredRow]  # the changes that the next leaseholder of each group would finish (R12)


def records_in(backup: Backup, buckets: Container[bytes] | None = None) -> Iterator[tuple[int, bytes, bytes]]:
    """`BackupReader.records` of all slots. A large collection can be read until the iteration ends."""
    with closing(BackupReader(backup)) as reader:
        yield from reader.records(reader.unsettled(), EVERY_SLOT, buckets)


class BackupReader:
    """Keeps the engines of the snapshots open. Its methods raise StorageError, PageUnreadable and OSError."""

    def __init__(self, backup: Backup) -> None:
        self._snapshots = backup.snapshots
        self._live = prefixes_of(backup.document)
        self._topology = Topology()
        self._topology.install(backup.document)
        self._damage: dict[NodeId, str] = {}
        for each in self._snapshots.values():
            if each.manifest.contents is None:
                each.verify(lambda _: None)
        with ExitStack() as stack:
            self._engines = {node: stack.enter_context(closing(each.open())) for node, each in self._snapshots.items()}
            self._opened = stack.pop_all()

    def close(self) -> None:
        self._opened.close()

    def take_damage(self) -> dict[NodeId, str]:
        """What was found in each snapshot since the last call."""
        damage = self._damage
        self._damage = {}
        for node, engine in self._engines.items():
            if engine.pages.faults:
                engine.pages.faults.clear()
                damage[node] = f"{self._snapshots[node].path} is damaged: a page of a collection cannot be read"
        return damage

    def unsettled(self) -> Unsettled:
        """Reads the hints of all snapshots."""
        late: list[StoredRow] = []
        lanes: defaultdict[tuple[bytes, str], list[StoredStep]] = defaultdict(list)
        for node, key, state in self._hints():
            if key.startswith(LATE):
                slot = slot_of_row(row_key := written_row(key))
                late.append((storage_key(slot, row_key), slot, row_key, encoded(state)))
            for lane, step in steps_in(key[len(STEPS) :], state) if key.startswith(STEPS) else ():
                if self._topology.stores(node, step.slot):
                    lanes[lane, self._topology.datacenter_of[node] if step.scope == LOCAL else ""].append(step)
        late.sort()
        newest = (max(steps, key=lambda step: (step.ballot, not step.changes)) for steps in lanes.values())
        changes = [step.changes for step in newest if step.changes]
        commits = self._commits(changes, Unsettled(late, _pending_rows(changes, ())))
        return Unsettled(late, _pending_rows(changes, commits))

    def records(
        self,
        unsettled: Unsettled,
        slots: range,
        buckets: Container[bytes] | None = None,
        avoided: Container[NodeId] = (),
    ) -> Iterator[tuple[int, bytes, bytes]]:
        """(slot, row key, record) of each key in the buckets with these prefixes, by slot; by default, in all live ones.

        An `avoided` snapshot is read only where no other one equals it.
        """
        nodes = sorted(self._snapshots, key=avoided.__contains__)
        wanted = self._live if buckets is None else buckets
        return chain.from_iterable(self._records(unsettled, some, wanted, nodes) for some in _divided(slots))

    def _hints(self) -> Iterator[tuple[NodeId, bytes, bytes]]:
        for node, snapshot in self._snapshots.items():
            for sections in map(snapshot.sections, _divided(EVERY_SLOT)):
                wanted = {each for each in sections if each.endswith(HINTS.prefix)}
                for _, _, row, _, state in self._copies(node, sections, wanted):
                    yield node, key_of(row), state

    def _commits(self, changes: list[bytes], without_intents: Unsettled) -> set[bytes]:
        """R17: the row keys of the decisions whose intents take effect. Few backups have an intent."""
        commits = set()
        for intent in dict.fromkeys(filter(None, map(intent_in, changes))):
            if any(map(is_commit, self._records_of(without_intents, [intent.row_key]))):
                commits.add(intent.row_key)
            elif intent.placement:
                actor, key = intent.placement  # it does not name its bucket
                row_keys = [prefix + len(key).to_bytes(2) + key for prefix in self._live]
                if any(seen_dots(record).has_actor(actor) for record in self._records_of(without_intents, row_keys)):
                    commits.add(intent.row_key)
        return commits

    def _records_of(self, unsettled: Unsettled, row_keys: Iterable[bytes]) -> Iterator[bytes]:
        for wanted in row_keys:
            slot = slot_of_row(wanted)
            section = self.records(unsettled, range(slot, slot + 1), self._live & {wanted[:BUCKET_BYTES]})
            yield from [record for _, row_key, record in section if row_key == wanted]

    def _records(
        self, unsettled: Unsettled, slots: range, buckets: Container[bytes], nodes: list[NodeId]
    ) -> Iterator[tuple[int, bytes, bytes]]:
        sections = {node: self._snapshots[node].sections(slots) for node in nodes}
        equal: defaultdict[tuple[bytes, int], list[NodeId]] = defaultdict(list)  # by section and hash
        for node in nodes:
            for entry in sections[node].items():
                if bucket_of(entry[0]) in buckets:
                    equal[entry].append(node)
        stands_for: defaultdict[NodeId, dict[bytes, list[NodeId]]] = defaultdict(dict)  # by the node that is read
        for (section, _), group in equal.items():
            stands_for[group[0]][section] = group
        sources = [self._copies(node, sections[node], wanted) for node, wanted in stands_for.items()]
        sources += (
            _as_copies(_LATE, unsettled.late, slots, buckets),
            _as_copies(_PENDING, unsettled.pending, slots, buckets),
        )
        for key, rows in groupby(heapq.merge(*sources), itemgetter(0)):
            found = list(rows)
            _, slot, row_key, _, record = found[0]
            if not _needs_no_merge(found):
                copies = {
                    each: copy
                    for *_, node, copy in found
                    if node not in (_LATE, _PENDING)
                    for each in stands_for[node][key[:SECTION_BYTES]]
                }
                late, changes = ([copy for *_, node, copy in found if node == source] for source in (_LATE, _PENDING))
                record = self._merged(slot, row_key, dict(sorted(copies.items())), late, changes)
            if record:
                yield slot, row_key, record

    def _copies(self, node: NodeId, sections: Mapping[bytes, int], wanted: Container[bytes]) -> Iterator[_Copy]:
        try:
            for key, slot, row_key, record in self._snapshots[node].rows_of(self._engines[node], sections, wanted):
                yield key, slot, row_key, node, record
        except StorageError as error:
            self._damage[node] = str(error)
            raise

    def _merged(
        self, slot: int, row_key: bytes, copies: Mapping[NodeId, bytes], late: list[bytes], changes: list[bytes]
    ) -> bytes:
        topology = self._topology
        accepted = map(is_linearizable, map(conversion.without_promise, copies.values()))
        is_cached = is_memory_row(row_key) and not any(accepted)
        if is_cached and topology.may_be_alone(slot, self._snapshots.keys() - copies.keys()):
            return b""  # S7: the others may have evicted a later write
        merge = partial(merge_copies, copies, topology.sets[topology.owner_set[slot]], self._snapshots)
        record = merge(late) if copies or late else b""
        if changes and all(refuses(record, change) for change in changes):
            return merge([*late, *map(as_late_write, changes)])
        return reduce(with_change, changes, indexed_if_large(record)) if changes else record


def _needs_no_merge(found: list[_Copy]) -> bool:
    """Whether all are the same ordinary record, for which it does not matter which nodes have it."""
    # hot path
    _, _, row_key, _, first = found[0]
    for _, _, _, node, record in found:
        if node in (_LATE, _PENDING) or type(record) is not bytes or record != first:
            return False
    return not (is_memory_row(row_key) or is_linearizable(first))


def _divided(slots: range) -> Iterator[range]:
    return (slots[at : at + SLOTS_AT_ONCE] for at in range(0, len(slots), SLOTS_AT_ONCE))


def _as_copies(source: bytes, rows: list[StoredRow], slots: range, buckets: Container[bytes]) -> Iterator[_Copy]:
    for key, slot, row_key, record in rows:
        if slot in slots and row_key[:BUCKET_BYTES] in buckets:
            yield key, slot, row_key, source, record


def _pending_rows(changes: list[bytes], commits: Container[bytes]) -> list[StoredRow]:
    due = (each for each in changes if (intent := intent_in(each)) is None or intent.row_key in commits)
    return sorted(
        (storage_key(slot, row_key), slot, row_key, change)
        for chunk in map(decode_chunk, due)
        if not any(map(is_stub, chunk.records))  # V11: no snapshot has a copy that is only staged
        for slot, row_key, change in zip(chunk.slots, chunk.row_keys, chunk.records, strict=True)
        if change
    )


def merge_copies(
    copies: Mapping[NodeId, bytes], replicas: Replicas, present: Collection[NodeId], late: Collection[bytes] = ()
) -> bytes:
    """The record that has every acknowledged write in the copies of a key, and in its `late` writes (V10).

    `present`: the nodes that have a snapshot.
    """
    if not any(map(is_linearizable, copies.values())):
        return joined((*copies.values(), *late))
    ordinary = [*map(conversion.ordinary_state, copies.values()), *late]
    if any(map(has_linearizable_flag, copies.values())):
        state = joined([each for each in copies.values() if not (needs_conversion(each) or is_set_aside(each))])
        unmarked = [each for each in ordinary if each and not has_linearizable_flag(each)]
        return reduce(with_late, sorted(unmarked, key=versions.max_stamp), state)
    owners = replicas.writers if replicas.gives_up else replicas.owners
    voters = [node for node in owners if node in present and node != replicas.filling]
    votes = [copies.get(node, b"") for node in voters]
    if (agreed := conversion.lasting(copies.values(), votes, len(owners))) is None:
        return joined(ordinary)
    state = reduce(with_late, sorted(filter(None, ordinary), key=versions.max_stamp), state_of(agreed))
    return conversion.with_state(agreed, state)
