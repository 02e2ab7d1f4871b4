"""Reads a backup: the copies in its snapshots become one record for each key (S8).

The tables of contents (integrity/contents.py) tell where a bucket has rows, and which snapshots have the same ones. Of equal
copies of a section, one is read, and stands for all. So damage is found only in what the result depends on.

A *section* is the rows of one bucket in one slot. A *run* is a short, sorted list of rows. A *source* of runs is a node's
snapshot, or a list of *unsettled* writes, which have not reached the records of their keys yet (`Unsettled`).
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, closing
from functools import partial, reduce
from itertools import chain, groupby
from operator import add, itemgetter, xor
from typing import NamedTuple, TypeAlias, cast

from xxhash import xxh3_64_intdigest

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.cluster.document import NodeId
from ringwise.core.cluster.quorum import Replicas
from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.cluster.topology import Topology
from ringwise.core.consensus.intents import intent_in
from ringwise.core.consistency import LOCAL
from ringwise.core.data.collections.collection_sync import is_stub
from ringwise.core.data.collections.head import is_head
from ringwise.core.data.collections.indexed_collection import indexed_if_large
from ringwise.core.data.keys import (
    BUCKET_BYTES,
    HINTS,
    behind_pages,
    is_memory_row,
    is_page,
    key_of,
    rows_in,
    split_storage_key,
    storage_key,
)
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.linearizable import (
    is_evictable,
    is_linearizable,
    needs_settling,
    refuses,
)
from ringwise.core.data.merging.versions import seen_dots
from ringwise.core.data.plain_records import are_simple, have_own_checksums
from ringwise.core.data.record import ROWS_BODY_AT, is_intact
from ringwise.core.data.row_batch import Run
from ringwise.core.errors import RecordDamaged
from ringwise.core.local.eviction_marks import MARKS, NO_MARK, decode_marks
from ringwise.core.local.late_writes import LATE, written_row
from ringwise.core.local.step_rows import STEPS, StoredStep, as_late_write, steps_in, with_change
from ringwise.core.operations.decision import is_commit
from ringwise.core.operations.linearizable_flag import merge_saved
from ringwise.core.peers.chunks import decode_chunk
from ringwise.storage.backups.backup import Backup, prefixes_of
from ringwise.storage.backups.joined_copies import joined
from ringwise.storage.bulk.wanted_rows import RUN_ROWS
from ringwise.storage.engine import Engine
from ringwise.storage.errors import BackupUnusable, StorageError
from ringwise.storage.integrity.contents import SECTION_BYTES, key_ranges
from ringwise.storage.integrity.verification import StoredRow

EVERY_SLOT = range(ALL_SLOTS)
SLOTS_AT_ONCE = 512  # The tables of contents of so many slots are decoded at a time.
# The late writes and the pending changes are sources of rows, as the snapshots are. These are their names.
_LATE = b""
_PENDING = b"?"

_PREFIX = slice(2, SECTION_BYTES)  # of a storage key
_key_in = itemgetter(0)
_record_in = itemgetter(1)
_digests_in = itemgetter(slice(ROWS_BODY_AT))

Hint: TypeAlias = tuple[NodeId, bytes, bytes]  # the node that has a row among its hints, the key, and the record
OpenEngine: TypeAlias = Callable[[NodeId], AbstractContextManager[Engine]]


class Section(NamedTuple):
    """One copy of a section: its hash, and the nodes that have it."""

    hash: int
    nodes: list[NodeId]  # All these have an equal copy.


class Unsettled(NamedTuple):
    """The writes that the snapshots keep among their hints, because they have not reached the records of their keys yet.

    A *late* write is an ordinary one that a node acknowledged without knowing that its key is linearizable. A *pending* change
    was accepted in Paxos, but may not be applied. Both lists are sorted by storage key.
    """

    late: list[StoredRow]  # of linearizable keys (V10)
    pending: list[StoredRow]  # the changes that the next leaseholder of each group would finish (R12)
    marks: Mapping[bytes, int] = {}  # by bucket prefix: no evicted record has a greater stamp (S7)


def records_in(backup: Backup, buckets: Container[bytes] | None = None) -> Iterator[tuple[int, bytes, bytes]]:
    """Yields (slot, row key, merged record) for each key in the buckets with these prefixes, by default in all buckets.

    A large collection reads its pages from the backup's files, so it is usable only until the iteration ends.
    """
    with closing(BackupReader(backup)) as reader:
        yield from reader.records(reader.unsettled(), EVERY_SLOT, buckets)


def sources_of(
    backup: Backup, slots: Sequence[int], buckets: Container[bytes], avoided: Container[NodeId] = ()
) -> dict[NodeId, dict[bytes, Section]]:
    """Returns the sections of these ascending slots that are to be read from each node's snapshot, each distinct copy once.

    An `avoided` snapshot is chosen only if no other has an equal copy.
    """
    ranges = _ranges_of(slots)
    equal: defaultdict[tuple[bytes, int], list[NodeId]] = defaultdict(list)  # by section and hash
    for node in sorted(backup.snapshots, key=avoided.__contains__):
        for each in ranges:
            for entry in backup.snapshots[node].sections(each).items():
                if entry[0][_PREFIX] in buckets:
                    equal[entry].append(node)
    sources: dict[NodeId, dict[bytes, Section]] = {}
    for (section, hashed), nodes in equal.items():
        sources.setdefault(nodes[0], {})[section] = Section(hashed, nodes)
    return sources


def unsettled_in(backup: Backup, hints: Iterable[Hint], record_of: Callable[[Unsettled, bytes], bytes]) -> Unsettled:
    """Returns the late writes and the pending Paxos changes that a backup keeps among its `hints`.

    The changes of a two-phase commit count only if it has committed. The function looks that up with `record_of`, which
    returns a row key's merged record, or b"".
    """
    topology = Topology()
    topology.install(backup.document)
    late: list[StoredRow] = []
    lanes: defaultdict[tuple[bytes, str], list[StoredStep]] = defaultdict(list)
    marks_of: dict[NodeId, dict[bytes, int]] = {node: {} for node in backup.snapshots}
    for node, key, state in hints:
        if key == MARKS:
            marks_of[node] = decode_marks(state)
        if key.startswith(LATE):
            row_key = written_row(key)
            slot = slot_of_row(row_key)
            late.append((storage_key(slot, row_key), slot, row_key, state))
        for lane, step in steps_in(key[len(STEPS) :], state) if key.startswith(STEPS) else ():
            if topology.stores(node, step.slot):
                lanes[lane, topology.datacenter_of[node] if step.scope == LOCAL else ""].append(step)
    late.sort()
    newest = (max(steps, key=lambda step: (step.ballot, not step.changes)) for steps in lanes.values())
    changes = [step.changes for step in newest if step.changes]
    live = prefixes_of(backup.document)
    marks = {prefix: max(own.get(prefix, NO_MARK) for own in marks_of.values()) for prefix in live}
    without_intents = Unsettled(late, _pending_rows(changes, ()), marks)
    commits = _commits(changes, live, partial(record_of, without_intents))
    return Unsettled(late, _pending_rows(changes, commits), marks)


def _commits(changes: list[bytes], live: Collection[bytes], record_of: Callable[[bytes], bytes]) -> set[bytes]:
    """Returns which two-phase commits among the pending `changes` have committed, each as the row key of its decision (R17)."""
    commits = set()
    for intent in dict.fromkeys(filter(None, map(intent_in, changes))):
        decision = record_of(intent.row_key)
        if decision and is_commit(decision):
            commits.add(intent.row_key)
        elif intent.placement:
            actor, key = intent.placement  # It does not name its bucket.
            placed = filter(None, (record_of(prefix + len(key).to_bytes(2) + key) for prefix in live))
            if any(seen_dots(record).has_actor(actor) for record in placed):
                commits.add(intent.row_key)
    return commits


class BackupReader:
    """Merges the snapshots of a backup, and keeps their engines open. Methods raise StorageError, PageUnreadable and OSError."""

    def __init__(self, backup: Backup, open_engine: OpenEngine | None = None) -> None:
        """A snapshot of release 0.5.0 or earlier lacks a table of contents, and is read whole now to compute one.

        `open_engine` opens a node's snapshot when it is first needed. By default, it is opened with all its files.
        """
        self._backup = backup
        self._snapshots = backup.snapshots
        self._open_engine = open_engine or (lambda node: closing(backup.snapshots[node].open()))
        self._live = prefixes_of(backup.document)
        self._has_caches = any(map(is_memory_row, self._live))
        self._topology = Topology()
        self._topology.install(backup.document)
        self._engines: dict[NodeId, Engine] = {}
        self._opened = ExitStack()
        self._damage: dict[NodeId, str] = {}
        for each in self._snapshots.values():
            if each.manifest.contents is None:
                each.verify(lambda _: None)

    def close(self) -> None:
        """Closes the engines. A later read opens them again."""
        self._engines = {}
        self._opened.close()

    def take_damage(self) -> dict[NodeId, str]:
        """Returns a description of the damage that reads have found since the last call, by the node of each damaged snapshot."""
        damage = self._damage
        self._damage = {}
        for node, engine in self._engines.items():
            if engine.pages.faults:
                engine.pages.faults.clear()
                damage[node] = f"{self._snapshots[node].path} is damaged: a page of a collection cannot be read"
        return damage

    def unsettled(self) -> Unsettled:
        """Reads the hints of all snapshots, and returns the unsettled writes among them."""
        hints = (hint for node in self._snapshots for slots in _divided(EVERY_SLOT) for hint in self.hints(node, slots))
        return unsettled_in(self._backup, hints, self.record_of)

    def hints(self, node: NodeId, slots: range) -> Iterator[Hint]:
        """Yields (node, key, record) for each hint that the snapshot of `node` has in these slots."""
        hashes = self._snapshots[node].sections(slots)
        sections = {each: Section(hashed, [node]) for each, hashed in hashes.items() if each.endswith(HINTS.prefix)}
        for key, record in chain.from_iterable(self._checked_runs(node, sections) if sections else ()):
            yield node, key_of(split_storage_key(key)[1]), record

    def record_of(self, unsettled: Unsettled, row_key: bytes) -> bytes:
        """Returns the merged record of one key, or b"" if the backup has none."""
        slot = slot_of_row(row_key)
        section = self.records(unsettled, range(slot, slot + 1), self._live & {row_key[:BUCKET_BYTES]})
        found = [record for _, each, record in section if each == row_key]
        return found[0] if found else b""

    def records(
        self,
        unsettled: Unsettled,
        slots: Sequence[int],
        buckets: Container[bytes] | None = None,
        avoided: Container[NodeId] = (),
    ) -> Iterator[tuple[int, bytes, bytes]]:
        """Yields (slot, row key, merged record) for each key in these slots. The arguments are those of `runs`."""
        for key, record in chain.from_iterable(self.runs(unsettled, slots, buckets, avoided)):
            yield *split_storage_key(key), record

    def runs(
        self,
        unsettled: Unsettled,
        slots: Sequence[int],
        buckets: Container[bytes] | None = None,
        avoided: Container[NodeId] = (),
    ) -> Iterator[Run]:
        """Yields short sorted lists with the merged record of each key in these ascending slots, with the `unsettled` writes.

        `buckets` has the wanted prefixes, by default all. An `avoided` snapshot is read only where no other has an equal copy.
        """
        wanted = self._live if buckets is None else buckets
        for some in _divided(slots):
            sources = sources_of(self._backup, some, wanted, avoided)
            copies = {node: self._checked_runs(node, sections) for node, sections in sources.items()}
            copies[_LATE] = iter([_run_of(unsettled.late, some, wanted)])
            copies[_PENDING] = iter([_run_of(unsettled.pending, some, wanted)])
            for runs in _side_by_side(copies):
                yield self._merged_run(runs, sources, unsettled.marks)

    def _checked_runs(self, node: NodeId, sections: Mapping[bytes, Section]) -> Iterator[Run]:
        """Yields the rows that the snapshot of `node` has in these sections, and checks them against the sections' hashes.

        It notes damage for `take_damage`, and raises BackupUnusable. Missing rows are noticed only after the last run.
        """
        snapshot = self._snapshots[node]
        slots = range(int.from_bytes(min(sections)[:2]), int.from_bytes(max(sections)[:2]) + 1)
        missing = reduce(xor, (each.hash for each in sections.values()))
        try:
            if node not in self._engines:
                self._engines[node] = self._opened.enter_context(self._open_engine(node))
            for start, end in key_ranges(snapshot.sections(slots), sections):
                for run in _runs_between(self._engines[node], start, end):
                    missing ^= _hash_of(run)
                    yield run
            if missing:
                raise RecordDamaged("its records are not those that were saved")
        except (StorageError, RecordDamaged) as error:
            self._damage[node] = f"{snapshot.path} is damaged: {error}"
            raise BackupUnusable(self._damage[node]) from error

    def _merged_run(
        self, runs: Mapping[NodeId, Run], sources: Mapping[NodeId, Mapping[bytes, Section]], marks: Mapping[bytes, int]
    ) -> Run:
        """Returns one sorted run with the merged record of each key in `runs`, which has each source's rows of one key range."""
        rows = list(chain.from_iterable(runs.values()))
        records = dict(rows)
        to_merge = {key for source in (_LATE, _PENDING) for key, _ in runs.get(source, ())}
        if len(records) < len(rows):
            to_merge.update([key for key, record in rows if records[key] != record])
        if self._has_caches or not are_simple(list(records.values())):
            to_merge.update([key for key, record in records.items() if _depends_on_owners(key, record)])
        if len(runs) == 1 and not to_merge:
            return rows
        found: dict[bytes, list[tuple[NodeId, bytes]]] = {key: [] for key in to_merge}
        for source, run in runs.items() if to_merge else ():
            for key, record in run:
                if key in found:
                    found[key].append((source, record))
        for key, copies in found.items():
            records[key] = self._merged_row(key, copies, sources, marks.get(key[_PREFIX], NO_MARK))
        return sorted(filter(_record_in, records.items()), key=_key_in)

    def _merged_row(
        self,
        key: bytes,
        found: list[tuple[NodeId, bytes]],
        sources: Mapping[NodeId, Mapping[bytes, Section]],
        mark: int,
    ) -> bytes:
        """Merges the (source, stored row) pairs in `found` into one key's record. Returns b"" if the key is to be left out."""
        copies = {}
        for source, stored in found:
            if source not in (_LATE, _PENDING):
                record = self._engines[source].pages.opened(key, stored)
                copies.update(dict.fromkeys(sources[source][key[:SECTION_BYTES]].nodes, record))
        late = [record for source, record in found if source == _LATE]
        changes = [record for source, record in found if source == _PENDING]
        return self._merged(*split_storage_key(key), dict(sorted(copies.items())), late, changes, mark)

    def _merged(
        self,
        slot: int,
        row_key: bytes,
        copies: Mapping[NodeId, bytes],
        late: list[bytes],
        changes: list[bytes],
        mark: int,
    ) -> bytes:
        """Returns a key's record, merged from the nodes' `copies`, its `late` writes and its pending `changes`.

        In a `memory` bucket, it returns b"" if a newer value may have been evicted (S7). That is so if no copy is
        linearizable, a majority of the owners in some data centre lacks the key, and no copy is newer than `mark`, the
        greatest stamp that the bucket has evicted.
        """
        topology = self._topology
        is_cached = is_memory_row(row_key) and all(map(is_evictable, copies.values()))
        is_rare = is_cached and topology.may_be_alone(slot, self._snapshots.keys() - copies.keys())
        if is_rare and mark and max(map(versions.max_stamp, copies.values()), default=0) <= mark:
            return b""  # S7: the others may have evicted a later write
        merge = partial(merge_copies, copies, topology.sets[topology.owner_set[slot]], self._snapshots)
        record = merge(late) if copies or late else b""
        if changes and all(refuses(record, change) for change in changes):
            return merge([*late, *map(as_late_write, changes)])
        return reduce(with_change, changes, indexed_if_large(record)) if changes else record


def _runs_between(engine: Engine, start: bytes, end: bytes) -> Iterator[Run]:
    """Yields the engine's rows with start <= key < end, without pages, in short sorted lists. Raises ReadFailed."""
    limit = RUN_ROWS
    while start < end and (run := engine.scan(start, end, limit)):
        start = max(start, run[-1][0]) + b"\0"
        limit = min(RUN_ROWS, 2 * limit)
        if is_page(run[-1][0]):
            start = max(start, behind_pages(run[-1][0]))
            limit = 1  # More pages may follow, which would be read in vain.
        yield [row for row in run if not is_page(row[0])]


def _depends_on_owners(key: bytes, stored: bytes) -> bool:
    """Returns whether the merge of a row depends on which nodes have it, even if all copies are equal.

    That is so for a key of a `memory` bucket, which other nodes may have evicted (S7). It is also so for a Paxos acceptor's
    state, whose copies have to be counted (V10), and for a head, whose pages are in its own node's snapshot.
    """
    return is_memory_row(key[_PREFIX]) or needs_settling(stored) or is_head(stored)


def _hash_of(run: Run) -> int:
    """Returns the XOR of the rows' hashes, as a table of contents has it. Raises RecordDamaged if a record fails its checksum."""
    records = list(map(_record_in, run))
    row_keys = list(map(_record_in, rows_in(list(map(_key_in, run)))))
    if not (are_simple(records) and have_own_checksums(records)):
        for row_key, record in zip(row_keys, records, strict=True):
            if not (record and is_intact(record)):
                raise RecordDamaged(f"the record of key {key_of(row_key)!r} fails its checksum")
    return reduce(xor, map(xxh3_64_intdigest, map(add, row_keys, map(_digests_in, records))), 0)


def _side_by_side(sources: Mapping[NodeId, Iterator[Run]]) -> Iterator[dict[NodeId, Run]]:
    """Yields, for one range of keys after another, the rows that each sorted source has in it, if it has any."""
    heads: dict[NodeId, Run] = {source: [] for source in sources}
    while True:
        heads = {
            source: run for source, left in heads.items() if (run := left or next(filter(len, sources[source]), []))
        }
        if not heads:
            return
        last_key = min(run[-1][0] for run in heads.values())
        ends = {source: bisect_right(run, last_key, key=_key_in) for source, run in heads.items()}
        yield {source: heads[source][:end] for source, end in ends.items() if end}
        heads = {source: heads[source][end:] for source, end in ends.items()}


def _divided[S: Sequence[int]](slots: S) -> Iterator[S]:
    return (cast("S", slots[at : at + SLOTS_AT_ONCE]) for at in range(0, len(slots), SLOTS_AT_ONCE))


def _ranges_of(slots: Sequence[int]) -> list[range]:
    """Returns the fewest ranges that cover exactly these slots. The slots must ascend."""
    runs = (list(run) for _, run in groupby(enumerate(slots), lambda each: each[1] - each[0]))
    return [range(run[0][1], run[-1][1] + 1) for run in runs]


def _run_of(rows: list[StoredRow], slots: Sequence[int], buckets: Container[bytes]) -> Run:
    """Returns the (storage key, record) pairs of those `rows` that are in these slots and buckets."""
    wanted = set(slots)
    return [
        (key, record) for key, slot, row_key, record in rows if slot in wanted and row_key[:BUCKET_BYTES] in buckets
    ]


def _pending_rows(changes: list[bytes], commits: Container[bytes]) -> list[StoredRow]:
    """Returns the rows that the pending `changes` would write, sorted by storage key.

    A transaction's changes are left out unless the row key of its decision is in `commits` (R17).
    """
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
    """Merges the nodes' copies of a key and its `late` writes (V10) into one record that has every acknowledged write.

    `replicas` has the key's owners at the time of the backup, and `present` has the nodes with a snapshot.
    """
    if not any(map(is_linearizable, copies.values())):
        return joined((*copies.values(), *late))
    owners = replicas.writers if replicas.gives_up else replicas.owners
    voters = [node for node in owners if node in present and node != replicas.filling]
    votes = [copies.get(node, b"") for node in voters]
    return merge_saved(copies.values(), late, votes, len(owners), joined)
