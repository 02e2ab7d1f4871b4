"""The files in which a node keeps flushed and dropped buckets, so that `ringwise undo` can bring them back (S13).

    flushed/57.note                  the rows of this flush are *held*: they are still in the store, which does not purge them
            k3j9x2/41.note           these flushes are *saved*
                   42.note
                   42.pin            an undo of this flush is unfinished
                   snapshot/ …       the engines with their rows, as in a backup

Invariant: the store has all rows of a note that lies outside of a directory. So a note is moved or removed, durably, before
its rows are purged. A note that a power cut loses only makes this node count as one without a copy.
"""

from __future__ import annotations

import shutil
from collections import Counter
from collections.abc import Collection, Container, Generator, Iterator
from contextlib import closing
from pathlib import Path

import msgspec

from ringwise.core.cluster.document import NodeId
from ringwise.core.cluster.ring import ALL_SLOTS, slot_of
from ringwise.core.data.keys import BUCKET_BYTES, HINTS, is_btree_row, key_of, split_storage_key
from ringwise.core.data.record import CHECKSUM_BYTES, with_checksum
from ringwise.core.local.late_writes import LATE, written_row
from ringwise.core.local.step_rows import STEPS
from ringwise.storage.backups.snapshot_writer import SnapshotWriter, await_writer
from ringwise.storage.engine import Pairs
from ringwise.storage.engines.engines import Engines
from ringwise.storage.errors import ReadFailed
from ringwise.storage.memtable.purge import range_of

DIRECTORY = "flushed"
SNAPSHOT = "snapshot"
NOTES_MAX = 32
NEWEST_KEPT = 8  # However small they are, so many of the latest flushes stay.
SLOTS_AT_ONCE = 256
ROWS_AT_ONCE = 512
ROW_BYTES = 2048  # To copy a row takes as long as to copy so many of its bytes.
BTREE_BYTES_MAX = 16 * 1024 * 1024  # Rows for a B-tree wait in memory until their flush ends.
_NOTE = ".note"
_BUCKET = slice(2, 2 + BUCKET_BYTES)


class FlushedBucket(msgspec.Struct, frozen=True):
    """The former content of a bucket that was emptied or dropped. The counts are estimates of what this node had of it."""

    prefix: bytes
    label: str
    is_dropped: bool
    copies: int
    keys: int | None  # It is None if the node had not counted them yet.
    size_bytes: int


class FlushNote(msgspec.Struct, frozen=True):
    """Lists the buckets that one change of a node's topology has emptied or dropped. The change may span several epochs."""

    node: NodeId
    before: int
    epoch: int
    wall_ms: int
    level: str  # This is the node's default, or empty.
    buckets: list[FlushedBucket]
    document: bytes  # It is that of the epoch `before`, with the rules and the owners of these buckets.

    @property
    def size_bytes(self) -> int:
        return sum(each.size_bytes for each in self.buckets)

    @property
    def prefixes(self) -> set[bytes]:
        return {each.prefix for each in self.buckets}

    @property
    def file_name(self) -> str:
        return f"{self.epoch}{_NOTE}"

    @property
    def pin_name(self) -> str:
        """Returns the name of the empty file that lies beside the note while an undo of its flush is unfinished."""
        return f"{self.epoch}.pin"


def write_note(directory: Path, note: FlushNote) -> None:
    """Writes a note into its file in the directory, without a sync. Raises OSError."""
    (directory / note.file_name).write_bytes(with_checksum(msgspec.msgpack.encode(note)))


def load_notes(directory: Path, node: NodeId) -> list[tuple[FlushNote, Path]]:
    """Returns this node's notes in and below `directory`, oldest first, each with the directory that has it. Raises OSError.

    It deletes damaged notes, those of other nodes, and subdirectories without a note once their writers have ended.
    """
    found = []
    for path in [*directory.glob(f"*{_NOTE}"), *directory.glob(f"*/*{_NOTE}")]:
        data = path.read_bytes()
        is_whole = with_checksum(data[CHECKSUM_BYTES:]) == data
        if is_whole and (note := msgspec.msgpack.decode(data[CHECKSUM_BYTES:], type=FlushNote)).node == node:
            found.append((note, path.parent))
        else:
            path.unlink()
    for unused in {*filter(Path.is_dir, directory.glob("*"))}.difference(place for _, place in found):
        await_writer(unused / SNAPSHOT)
        shutil.rmtree(unused)
    return sorted(found, key=lambda each: each[0].epoch)


def least_needed(notes: list[FlushNote], pinned: Container[int] = ()) -> FlushNote:
    """Returns the note to discard first: in general, the note with the fewest saved bytes. `notes` must ascend by epoch.

    A note's size counts half for each other note of the same buckets, so a test suite that often empties a bucket displaces
    only its own notes. The last NEWEST_KEPT notes are never chosen, and those with a `pinned` epoch only as a last resort.
    """
    names = [tuple([each.label for each in note.buckets]) for note in notes]
    counts = Counter(names)
    weights = [(1 + note.size_bytes) / 2 ** counts[name] for note, name in zip(notes, names, strict=True)]
    return notes[min(range(len(notes) - NEWEST_KEPT), key=lambda at: (notes[at].epoch in pinned, weights[at]))]


def vote_rows(engine: Engines) -> Pairs:
    """Returns the rows with this node's Paxos votes on steps (R12). Raises ReadFailed.

    Call it in a job of `Store.checkpoint`. A vote can move between rows, so a flush during the scan could hide it.
    """
    slot = slot_of(STEPS).to_bytes(2)
    pages = _pages(engine, *(slot + each for each in range_of(HINTS.prefix)))
    return [row for page in pages for row in page if _hint_key(row[0]).startswith(STEPS)]


def copy_rows(engine: Engines, prefixes: Collection[bytes], votes: Pairs, snapshot: Path) -> Generator[None]:
    """Writes these buckets, their late writes (core/local/late_writes.py) and the `votes` into the directory `snapshot`.

    It yields now and then, so that the caller can pause. Raises StorageError, RecordDamaged and OSError.
    """
    with closing(SnapshotWriter(snapshot)) as copy:
        btree_bytes = 0
        for rows in _rows_of(engine, prefixes):
            copy.add(rows)
            btree_bytes += sum(len(key) + len(row) for key, row in rows if is_btree_row(key[_BUCKET]))
            if btree_bytes > BTREE_BYTES_MAX:
                copy.end_flush(engine.stamp)
                btree_bytes = 0
            yield
        copy.end_flush(engine.stamp)
        if votes:
            copy.add(votes)
            copy.end_flush(engine.stamp)
        copy.finish()


def _rows_of(engine: Engines, prefixes: Collection[bytes]) -> Iterator[Pairs]:
    """Yields the rows and the late writes of these buckets, in ascending lists that may be empty. Raises ReadFailed."""
    wanted = [range_of(each) for each in sorted({*prefixes, HINTS.prefix})]
    run = Pairs()
    read = 0
    for first in range(0, ALL_SLOTS, SLOTS_AT_ONCE):
        if engine.damage.lost:  # S4: a search would pass over such a range, and the copy would seem whole.
            raise ReadFailed("a damaged range of the engine has not been refilled yet")
        for start, end in engine.occupied(wanted, first, min(ALL_SLOTS, first + SLOTS_AT_ONCE)):
            for page in _pages(engine, start, end):
                is_of_hints = start[_BUCKET] == HINTS.prefix
                run += [row for row in page if _is_late_write(row[0], prefixes)] if is_of_hints else page
                if (read := read + sum([ROW_BYTES + len(row) for _, row in page])) >= ROWS_AT_ONCE * ROW_BYTES:
                    yield run
                    run = []
                    read = 0
        yield run
        run = []
        read = 0


def _pages(engine: Engines, start: bytes, end: bytes) -> Iterator[Pairs]:
    while page := engine.scan(start, end, ROWS_AT_ONCE):
        yield page
        start = page[-1][0] + b"\0"


def _hint_key(stored: bytes) -> bytes:
    return key_of(split_storage_key(stored)[1])


def _is_late_write(stored: bytes, prefixes: Collection[bytes]) -> bool:
    return (key := _hint_key(stored)).startswith(LATE) and written_row(key)[:BUCKET_BYTES] in prefixes
