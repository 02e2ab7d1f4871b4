"""The table of all decoders of bytes from a disk or a wire, for checks/fuzzing/fuzz.py.

To add one, write a function that returns a `Decoder`, and name the modules that it covers. tests/checks/test_fuzz.py fails if a
module decodes bytes and is not named here. TLS and the framing of HTTP are left to OpenSSL and aiohttp.
"""

from __future__ import annotations

import base64
import io
import random
import re
import tempfile
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, get_args

import hiredis
import msgspec
import zstandard
from harness.registers import logged_change
from msgspec import inspect
from sim.disk import TornDisk
from sim.engine import Medium, ModelEngine
from xxhash import xxh3_64_digest, xxh32_digest, xxh32_intdigest

from checks.fuzzing import rdb_samples
from ringwise.admin import incremental
from ringwise.admin.autoscaling.provider import Drain, decode_drain
from ringwise.admin.supervision.dev_layout import ClusterState, Layout
from ringwise.admin.transfer.entry import Collector, TransferError
from ringwise.admin.transfer.json_lines import FileSource
from ringwise.admin.transfer.rdb_source import RdbSource
from ringwise.client import connection
from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.cluster.copies import parse_copies
from ringwise.core.cluster.document import BucketRules, Document, Member, TopologyDamaged, TopologyTooNew, epoch_of
from ringwise.core.cluster.document_changes import first_document, form, join
from ringwise.core.cluster.lineage import DiskMark, Lineage
from ringwise.core.cluster.paxos import Paxos, PaxosStateDamaged
from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.cluster.topology import Topology
from ringwise.core.config import NodeConfig
from ringwise.core.consistency import Level
from ringwise.core.data import record as records
from ringwise.core.data.ballots import ballot_of
from ringwise.core.data.causal_context import Context, Progress
from ringwise.core.data.collections import (
    collection_excerpts,
    collection_sync,
    deltas,
    indexed_collection,
    reconciliation,
)
from ringwise.core.data.collections.collection_supplement import merge_supplement, supplement
from ringwise.core.data.collections.head import Generation, encode_head
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.collections.pages import NUMBER_BYTES, as_lists
from ringwise.core.data.keys import ENGINE_SHIFT, ENGINES, BucketIncarnation, pages_of, split_storage_key, storage_key
from ringwise.core.data.merging import logged, reading, register, versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.outline import encode_outline, whole_size_of
from ringwise.core.data.merging.register import is_register
from ringwise.core.data.merging.validation import check_record
from ringwise.core.data.rdb.primitives import RdbError
from ringwise.core.data.record import Delta, Record, Sibling
from ringwise.core.data.row_batch import BatchMaker, RowBatch
from ringwise.core.data.strings import large_string, pages, patches
from ringwise.core.data.types import stream_rows
from ringwise.core.data.types.counter import number_of
from ringwise.core.data.types.hyperloglog import as_redis_dense
from ringwise.core.data.types.or_map import entry_of, score_bytes
from ringwise.core.data.types.sorted_set import score_of
from ringwise.core.errors import BadContext, Failure, NotANumber, NumberOverflow, RecordDamaged, UnknownLevel
from ringwise.core.glob import matcher
from ringwise.core.gossip import packets
from ringwise.core.hybrid_clock import HybridClock
from ringwise.core.keyspace import named_slots
from ringwise.core.local import eviction_marks, step_rows
from ringwise.core.operations import saved_merge, saved_values, stream_groups, streams
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.core.peers import messages
from ringwise.core.peers.chunks import decode_chunk, encode_chunk
from ringwise.core.peers.kept_replies import TICKET, Ticket, ticket_in
from ringwise.core.repair.hash_responder import unpack_slots
from ringwise.core.transactions.orders import LINE_2, LOCK, Order, Terms, decode_order
from ringwise.core.transfer import restore
from ringwise.core.transfer.task_notes import TaskNote, decode_notes
from ringwise.core.undo import order as undo_order
from ringwise.runtime import last_backups
from ringwise.runtime.datagram_encryption import DatagramCipher
from ringwise.runtime.peer_authentication import NotAMember, PasswordAuthenticator
from ringwise.runtime.settings import StartError
from ringwise.server.commands.admin import backup as backup_commands
from ringwise.server.commands.keys.serialized import decode_payload
from ringwise.server.commands.table import TABLE, forwarded_commands
from ringwise.server.execute.group_step import GroupStep, Task
from ringwise.server.http import conditions, login, parse, values
from ringwise.server.http.bodies import GetBatch, PutBatch
from ringwise.server.http.message import JSON, Refusal, Request
from ringwise.server.scripting.lua.values import Values
from ringwise.storage import identity
from ringwise.storage.backups import backup, flushed
from ringwise.storage.backups.catalog import State
from ringwise.storage.backups.snapshot_files import SnapshotFile
from ringwise.storage.disk_mark_file import DiskMarkFile
from ringwise.storage.engine import read_each
from ringwise.storage.engines import btree, compression, engines, sstable
from ringwise.storage.errors import StorageError
from ringwise.storage.log import entries
from ringwise.storage.log.commitlog import CommitLog
from ringwise.storage.memtable import cold_reads
from ringwise.storage.pages.reader import row_of_page
from ringwise.storage.store import Store
from ringwise.storage.summaries import rows as summary_rows
from ringwise.storage.summaries.expiry_index import PARKED, KeyExpiryIndex
from ringwise.storage.summaries.summaries import Summaries
from ringwise.wire.frame import FrameDamaged, FrameReader, frame
from ringwise.wire.resp import PureParser, RequestParser


@dataclass(frozen=True)
class Decoder:
    samples: Sequence[bytes]  # valid inputs
    decode: Callable[[bytes], Any]
    errors: tuple[type[Exception], ...] = ()  # with which it refuses an input
    has_checksum: bool = False  # so a mutation is refused, or gives the value of a sample
    repair: Callable[[bytes], bytes] | None = None  # makes the checksum of a mutation right
    is_right: Callable[[bytes, Any], bool] = lambda _data, _value: True  # judges each value
    is_file: bool = False  # of an engine, which refuses any file whose bytes have moved
    cost: int = 1  # it gets so many times fewer inputs


class Dropped(Exception):
    """For decoders that refuse an input without an exception, or wait for more bytes."""


DECODERS: dict[str, Callable[[], Decoder]] = {}
MODULES: set[str] = set()  # in src/ringwise


def covers(*modules: str) -> Callable[[Callable[[], Decoder]], Callable[[], Decoder]]:
    MODULES.update(modules)
    return lambda build: DECODERS.setdefault(build.__name__, build)


# -- valid inputs

ACTOR, OTHER_ACTOR = b"a" * 16, b"b" * 16
RKEY = BucketIncarnation(0, 1).row_key(b"key")
BALLOT = ballot_of(7, b"p" * 10)
MEMBERS = [Member(f"n{i}", bytes([i]) * 6, "127.0.0.1", 9379 + i, 7379 + i, 8379 + i) for i in (1, 2, 3)]
SEGMENT = "commit-0000000001.log"
# The parts of a message are decoded while the node handles it. These errors close the link (runtime/peers.py).
IN_MESSAGE = records.UNDECODABLE


def _version(counter: int, value: bytes, content_type: str = "") -> Sibling:
    return Sibling(ACTOR, counter, 1_000 + counter, 0, 0, content_type, False, value)


def _state(content_type: str, *parts: bytes) -> Record:
    siblings = [_version(counter, value, content_type) for counter, value in enumerate(parts, 1)]
    return Record([(ACTOR, len(parts)), (OTHER_ACTOR, 2)], [], siblings)


def _collection() -> indexed_collection.IndexedCollection:
    collection = indexed_collection.index_state(_state("\0s", b"ann", b"bob", b"eve" * 2_000))
    assert collection is not None
    return collection


DELTA = deltas.encode_delta(Delta([b"ann"], [(ACTOR, 1)], [_version(4, b"joe", "\0s")]))
STATES = [
    records.encode(_state("", b"value")),
    records.encode(_state("text/plain", b"one", b"two")),
    records.encode(_state("\0s", b"ann", b"bob")),
    records.encode(_state("\0h", entry_of(b"field", b"value"))),
    records.encode(_state("\0z", entry_of(b"ann", score_bytes(1.5)))),
]
RECORDS = [*STATES, register.Register(BALLOT, BALLOT, STATES[0]).encode()]
CHUNKS = [encode_chunk([7], [RKEY], [b""], [each]) for each in RECORDS]


def _example(kind: inspect.Type) -> Any:
    """A value of a type. So a new message gets its sample without a change here."""
    match kind:
        case inspect.StructType() | inspect.NamedTupleType():
            return kind.cls(**{each.name: _example(each.type) for each in kind.fields})
        case inspect.ListType(item_type=inspect.UnionType() as union):
            return [_example(each) for each in union.types]
        case inspect.ListType() | inspect.SetType() | inspect.VarTupleType():
            return [_example(kind.item_type)]
        case inspect.DictType():
            return {_example(kind.key_type): _example(kind.value_type)}
        case inspect.TupleType():
            return tuple(map(_example, kind.item_types))
        case inspect.UnionType():
            return _example(kind.types[0])
        case inspect.EnumType():
            return next(iter(kind.cls))
        case inspect.BytesType():
            return b"b" * (kind.min_length or 6)
    simple = {"IntType": 3, "FloatType": 1.5, "StrType": "text", "BoolType": True, "NoneType": None}
    return simple[type(kind).__name__]


def _examples(union: Any) -> list[Any]:
    return [_example(inspect.type_info(each)) for each in get_args(union)]


def _present(value: Any) -> Any:
    if not value:
        raise Dropped
    return value


def _text(data: bytes) -> str:
    """As aiohttp gives paths and headers."""
    return data.decode("utf-8", "surrogateescape")


def _repair_checksum(data: bytes) -> bytes:
    return records.with_checksum(data[8:])


def _repair_record(data: bytes) -> bytes:
    if is_register(data):
        content = register.decode(data)
        return content._replace(state=_repair_checksum(content.state)).encode()
    if data[8:9] == bytes([records.ROWS]):
        return data[:9] + xxh3_64_digest(data[:8] + data[17:]) + data[17:]
    return _repair_checksum(data)


def _disk_with(name: str, data: bytes) -> TornDisk:
    disk = TornDisk(random.Random(0))
    disk.replace(name, data)
    return disk


class _IdleWorker:
    def submit(self, work: object, done: object) -> None:
        """A start needs no result of a worker."""


# -- files


@covers("storage/log/entries.py", "storage/log/commitlog.py")
def log_segment() -> Decoder:
    segment = b""
    for each in CHUNKS:
        segment += entries.header(each, len(segment), len(segment)) + each

    def decode(data: bytes) -> list[bytes]:
        chunks: list[bytes] = []
        CommitLog(_disk_with(SEGMENT, data), _IdleWorker(), 0, chunks.append, print, 1 << 20)
        return chunks

    def is_right(data: bytes, chunks: list[bytes]) -> bool:
        """A damaged end looks like a torn one. But damage before an intact last entry must not pass."""
        is_end_intact = len(data) == len(segment) and data.endswith(segment[-entries.HEADER_BYTES - len(CHUNKS[-1]) :])
        return chunks == (CHUNKS if is_end_intact else CHUNKS[: len(chunks)])

    return Decoder([segment], decode, (StorageError,), is_right=is_right)


@covers("storage/log/replay.py")
def log_replay() -> Decoder:
    def entry(payload: bytes) -> bytes:
        return entries.header(payload, 0, 0) + payload

    def decode(data: bytes) -> Any:
        return _present(Store(_disk_with(SEGMENT, data), ModelEngine(Medium()), _IdleWorker()).find(7, RKEY))

    with_delta = encode_chunk([7, 7], [RKEY, RKEY], [b"", STATES[2][:8] + b"\1"], [STATES[2], DELTA])
    samples = [entry(each) for each in (*CHUNKS, with_delta)]
    errors = (StorageError, Dropped)
    return Decoder(samples, decode, errors, True, lambda data: entry(data[entries.HEADER_BYTES :]), cost=20)


@covers("storage/identity.py")
def identity_file() -> Decoder:
    disk, draw = TornDisk(random.Random(0)), random.Random(0).randbytes
    original = identity.open_identity(disk, "n1", draw)
    original.begin(100, draw)
    original.joined(b"c" * 16, "n1")
    original.stopped(700, original.incarnation, 9)

    def decode(data: bytes) -> object:
        node = identity.open_identity(_disk_with("identity", data), "", draw)
        return node.node, node.name, node.cluster, node.incarnation, node.next_epoch

    def repair(data: bytes) -> bytes:
        return identity.with_checksum(data.rpartition(b",")[0] + b"}")

    return Decoder([disk.read("identity")], decode, (StorageError,), True, repair, lambda _, node: len(node[0]) == 6)


@covers("storage/disk_mark_file.py")
def disk_mark_file() -> Decoder:
    disk = TornDisk(random.Random(0))
    DiskMarkFile(disk).save(Lineage((DiskMark(b"run", 7),), 3, {MEMBERS[1].id: DiskMark(b"other", 9)}))

    def decode(data: bytes) -> Lineage:
        return DiskMarkFile(_disk_with("marks", data)).lineage

    def repair(data: bytes) -> bytes:
        body = data[12:]
        return xxh3_64_digest(body) + len(body).to_bytes(4, "big") + body

    return Decoder([disk.read("marks").rstrip(b"\0")], decode, (StorageError,), True, repair)


@covers("core/keyspace/named_slots.py")
def named_slots_file() -> Decoder:
    def repair(data: bytes) -> bytes:
        return xxh3_64_digest(data[8:]) + data[8:]

    sample = named_slots.encode_file(0b1011, [(1_700_000_000_000, 1 << 100)])
    return Decoder([sample], named_slots.decode_file, (ValueError,), True, repair)


@covers("core/cluster/paxos.py")
def topology_file() -> Decoder:
    def load(data: bytes | None) -> Paxos:
        return Paxos(MEMBERS[0].id, Topology(), random.Random(0), data)

    paxos = load(None)
    paxos.create_cluster(MEMBERS[0], b"c" * 16, 3)
    errors = (PaxosStateDamaged, TopologyDamaged, TopologyTooNew)
    return Decoder([paxos.state()], lambda data: load(data).state(), errors, True, _repair_checksum, cost=4)


@covers("core/data/keys.py")
def stored_key() -> Decoder:
    samples = [storage_key(7, RKEY)]
    return Decoder(samples, split_storage_key, (RecordDamaged,), is_right=lambda data, row: storage_key(*row) == data)


@covers("admin/supervision/dev_layout.py")
def dev_layout() -> Decoder:
    def decode(data: bytes) -> object:
        with tempfile.TemporaryDirectory() as directory:
            Path(directory, "dev.json").write_bytes(data)
            return Layout.open(Path(directory), None, None)

    return Decoder(
        [msgspec.json.encode(ClusterState(1, 3, 7379, datacenters={1: "eu"}))], decode, (StartError,), cost=4
    )


@covers("admin/autoscaling/provider.py")
def drain_note() -> Decoder:
    sample = msgspec.json.encode(Drain("n4", "cluster", 9))
    return Decoder([sample], lambda data: decode_drain(_text(data), "the note"), (StartError,))


@covers("storage/summaries/rows.py", "storage/summaries/expiry_index.py")
def summary_row() -> Decoder:
    """The bytes as the head, the summary of a slot, marks, and a row of the expiry index. A store opens, and reads them."""
    keys = [b"\xfet\0\0\0", b"\xfes\0\0\0" + bytes(8), b"\xfed\0\0\0" + bytes(13), b"\xfex\0\0\0" + bytes(8)]
    keys += [b"\xfey\0\0\0" + bytes(8), PARKED + bytes(13)]

    def decode(data: bytes) -> object:
        medium, taken = Medium(), list[list[bytes]]()
        medium.summaries = dict.fromkeys(keys, data)
        engine = ModelEngine(medium)
        summaries = Summaries(KeyExpiryIndex(engine, _Inline()), KeyExpiryIndex(engine, _Inline(), PARKED), list, float)
        head = summary_rows.load(engine, summaries)
        summaries.expiry_index.take(1, 1, taken.append)
        return head, taken, [bucket.leaves_of(0) for bucket in summaries.buckets.values()]

    samples = [summary_rows.Head(0, 5, b"\1\0\1", 7, 1 << 40), [b"a row key", b"another one"]]
    return Decoder([*map(msgspec.msgpack.encode, samples), bytes(range(100))], decode, ())


@covers("storage/engines/sstable.py")
def sstable_index() -> Decoder:
    """A block of an index: plain, by LZ4 with a copy, and by Zstandard."""

    def decode(data: bytes) -> object:
        index = sstable._decode_index(data)
        return index.extent(index.find(b"b"))

    block = b"\0\1a\0\x09" + b"\0\1c\x0e\0" + bytes(4) + b"\5\0\0\0" + b"\2\0\0\0"
    lz4 = b"\xa0" + block[:10] + b"\1\0" + b"\x80" + block[14:]
    stored = {0: block, 4: b"\x16" + lz4, 7: b"\x16" + zstandard.compress(block)}
    return Decoder([body + bytes([method, 0, 0, 0, 0]) for method, body in stored.items()], decode, sstable._UNREADABLE)


class _Inline:
    def submit(self, work: Callable[[], object], done: Callable[[object], None]) -> None:
        try:
            result = work()
        except Exception as error:  # a worker hands it on
            result = error
        done(result)


@covers("storage/engines/btree.py")
def btree_entry() -> Decoder:
    key, value = btree.encode_entry(storage_key(7, RKEY) + b"long" * 125, STATES[0])

    def repair(data: bytes) -> bytes:
        of_key = xxh32_intdigest(key)
        return xxh32_digest(key) + xxh32_digest(data[8:], of_key) + data[8:]

    return Decoder([value], partial(btree.decode_entry, key), (RecordDamaged,), True, repair)


@covers("storage/engines/engines.py")
def btree_journal() -> Decoder:
    run, end = engines.encode_journal([[(storage_key(7, RKEY), each) for each in STATES]])

    def repair(data: bytes) -> bytes:
        payload = data[entries.HEADER_BYTES : -len(end)]
        return entries.header(payload, 0, 0) + payload + end

    return Decoder([run + end], lambda data: list(engines.decode_journal(data, "x")), (StorageError,), True, repair)


@covers("storage/engines/compression.py", "storage/engines/memory.py")
def compressed_record() -> Decoder:
    texts = [b'{"name": "user %d", "mail": "someone@example.org", "roles": ["reader"]}' % i * 2 for i in range(1_000)]
    compressor = compression.Compressor(_present(compression.train(texts)))
    samples = [compressor.compress(each) for each in (b"short", texts[7], b"".join(texts[:30]))]
    return Decoder(samples, compressor.decompress, (StorageError,))


def _engine_file(pattern: str, incarnation: int) -> Decoder:
    """A whole file of RocksDB or LMDB. A key may be unreadable, but it is never absent and never has another record."""
    bucket, draw = BucketIncarnation(0, incarnation), random.Random(0).randbytes
    rows = {storage_key(slot, bucket.row_key(b"key")): draw(40) for slot in range(120)}
    with tempfile.TemporaryDirectory() as original:
        with closing(engines.Engines(Path(original))) as engine:
            writer = engine.flush()
            writer.add(list(rows.items()))
            writer.finish(100, 1)
        files = {file.relative_to(original): file.read_bytes() for file in Path(original).rglob("*") if file.is_file()}
    (name,) = (name for name in files if name.match(pattern))

    def read(directory: Path) -> bool:
        with closing(engines.Engines(directory, read_only=True)) as engine:
            _present(engine.log_offset)  # the manifest has lost the flush: the commit log has it, or shows the gap
            pairs = zip(read_each(engine, list(rows)), rows.values(), strict=True)
            return (
                all(record in (None, right) for record, right in pairs) and dict(engine.scan(b"", b"\x80", 999)) == rows
            )

    def decode(data: bytes) -> bool:
        with tempfile.TemporaryDirectory() as directory:
            for file, content in {**files, name: data}.items():
                Path(directory, file).parent.mkdir(exist_ok=True)
                Path(directory, file).write_bytes(content)
            return read(Path(directory))

    return Decoder(
        [files[name]],
        decode,
        (StorageError, Dropped),
        is_right=lambda _, is_same: is_same,
        is_file=True,
        cost=20,
    )


@covers("storage/engines/lsm.py")
def sstable_file() -> Decoder:
    return _engine_file("*.sst", 1)


@covers("storage/engines/lsm.py", "storage/integrity/manifest.py")
def manifest_file() -> Decoder:
    return _engine_file("MANIFEST-*", 1)


@covers("storage/engines/btree.py")
def verified_btree_file() -> Decoder:
    """As `ringwise check` opens it. A known limit: a running node does not verify the structure of LMDB's pages, so some of
    these files would end it, or hide a key (docs/operate/disk-faults.md)."""
    return _engine_file("data.mdb", ENGINES.index("btree") << ENGINE_SHIFT | 1)


@covers("storage/backups/backup.py")
def backup_manifest() -> Decoder:
    def decode(data: bytes) -> object:
        with tempfile.TemporaryDirectory() as directory:
            Path(directory, backup.MANIFEST).write_bytes(data)
            return backup.Snapshot(Path(directory)).manifest

    manifest = backup.Manifest("name", MEMBERS[0].id, first_document(b"c" * 16, MEMBERS[0]).encode(), 1, 2)
    sample = records.with_checksum(msgspec.msgpack.encode(manifest))
    return Decoder([sample], decode, (StorageError, TopologyTooNew), True, _repair_checksum, cost=10)


def _store_with(data: bytes) -> Any:
    return SimpleNamespace(url="s3://vault", read=lambda _key: data)


@covers("admin/incremental.py")
def incremental_file_list() -> Decoder:
    snapshots = {backup.snapshot_name("n1", MEMBERS[0].id): [SnapshotFile("lsm/1.sst", 9, "d" * 32)]}
    sample = records.with_checksum(msgspec.msgpack.encode(incremental.FileList(snapshots, {"d" * 32: "name"})))
    return Decoder(
        [sample], lambda data: incremental.read_list(_store_with(data), "name"), (StorageError,), True, _repair_checksum
    )


@covers("admin/incremental.py")
def incremental_summary() -> Decoder:
    sample = msgspec.json.encode(incremental.Summary(State.COMPLETE, 1, 2, ["n1"]))
    return Decoder([sample], lambda data: incremental.read_summary(_store_with(data), "key"), (StorageError,))


@covers("storage/backups/flushed.py")
def flush_note() -> Decoder:
    note = flushed.FlushNote(MEMBERS[0].id, 1, 2, 3, "", [flushed.FlushedBucket(b"prefix", "0", False, 3, 4, 5)], b"")

    def decode(data: bytes) -> object:
        with tempfile.TemporaryDirectory() as directory:
            Path(directory, note.file_name).write_bytes(data)
            found = [each for each, _ in flushed.load_notes(Path(directory), note.node)]
        _present(bool(found))
        return found

    return Decoder([records.with_checksum(msgspec.msgpack.encode(note))], decode, (Dropped,), True, cost=4)


@covers("runtime/last_backups.py")
def times_of_last_backups() -> Decoder:
    def decode(data: bytes) -> object:
        with tempfile.TemporaryDirectory() as directory:
            Path(directory, last_backups.FILE).write_bytes(data)
            return last_backups.read_last_backups(Path(directory))

    return Decoder([b'{"good_ms":1,"complete_ms":2}'], decode, cost=4)


@covers("core/transfer/restore.py")
def restored_batch() -> Decoder:
    def decode(data: bytes) -> object:
        return restore.check_encoded_batch(records.with_checksum(data))

    key = storage_key(slot_of_row(RKEY), RKEY)
    batches = [BatchMaker(iter([[(key, record)]])).next_batch(10, 1 << 20) for record in (*RECORDS, _collection())]
    return Decoder(list(map(msgspec.msgpack.encode, batches)), decode, records.UNDECODABLE)


@covers("core/transfer/task_notes.py")
def task_notes() -> Decoder:
    def decode(data: bytes) -> object:
        return decode_notes(records.with_checksum(data))

    return Decoder([msgspec.msgpack.encode([TaskNote(b"task", 5, 1 << 63)])], decode, (RecordDamaged,))


@covers("core/data/merging/validation.py")
def restored_record() -> Decoder:
    def decode(data: bytes) -> object:
        return restore.check_batch(RowBatch([storage_key(slot_of_row(RKEY), RKEY)], [data]))

    return Decoder([*RECORDS, DELTA], decode, (RecordDamaged,), True, _repair_record)


@covers("core/operations/saved_merge.py")
def saved_part() -> Decoder:
    """As RW.MERGE takes it. A part that it accepts must leave a record that nodes can store, also when it is merged again."""

    def decode(data: bytes) -> object:
        part = saved_merge.decode_part(data)
        _present(
            saved_merge.is_valid(part) and all(each[1].isprintable() for each in part.siblings) and not part.sessions
        )
        working_copy = WorkingCopy(b"", 1, 1, DotSource(b"n" * 6, b"i" * 4), HybridClock(500), Bucket(BucketRules()))
        verdicts = [saved_merge.merge_part(working_copy, 1 << 20, data) for _ in range(2)]
        if working_copy.record:
            check_record(records.encoded(working_copy.record))
        return verdicts

    entry = stream_rows.ENTRIES + stream_rows.make_id(5, 1) + b"tag..tag\0" + stream_rows.pack_fields([b"f", b"v"])
    group = stream_rows.Group(b"g", 1, [stream_rows.Cursor(stream_rows.make_id(5, 1), stream_rows.NO_EPOCH, [], [])])
    members = {
        "\0s": [saved_values.Member(b"ann")],
        "\0h": [saved_values.Member(b"f", b"v", 9, [7]), saved_values.Member(b"n", b"12", 0, [7, 8], True)],
        "\0z": [saved_values.Member(b"ann", score_bytes(1.5), 0, [7], True)],
        "\0l": [saved_values.Member(b"\x80" + bytes(15) + b"\1", b"job")],
        "\0x": [saved_values.Member(b"", row) for row in (entry, stream_rows.Head(added=1).value(), group.value())],
    }
    parts = [saved_values.SavedPart(role, 9, each) for role, each in members.items()]
    parts.append(saved_values.SavedPart("", 0, [saved_values.Member(b"", b"12", 0, [7], True)], [(b"12", "", 0, 0)]))
    errors = Dropped, NumberOverflow, msgspec.MsgspecError, UnicodeDecodeError, RecursionError
    return Decoder(list(map(msgspec.msgpack.encode, parts)), decode, errors, cost=2)


@covers("core/undo/order.py")
def order_of_an_undo() -> Decoder:
    order = undo_order.Order(7, b"document", RKEY[:6], [MEMBERS[0].id], [1, 2], 64, RKEY[:6], undo_order.Mode.MERGE)
    return Decoder([msgspec.msgpack.encode(order)], backup_commands._order_in, (Failure,))


@covers("core/data/types/stream_rows.py")
def stream_row() -> Decoder:
    """As RW.XLOAD takes it. All readers must be able to use a row that it accepts."""
    entry = stream_rows.make_id(5, 1)

    def decode(data: bytes) -> object:
        _present(stream_rows.is_valid(data))
        working_copy = WorkingCopy(b"", 1, 1, DotSource(b"n" * 6, b"i" * 4), HybridClock(500), Bucket(BucketRules()))
        streams.stream_load(working_copy, 1 << 20, [*samples, data])
        delivered = [
            stream_groups.group_read(working_copy, 1 << 20, b"g", b"c", at, 0, True)
            for at in (entry, stream_groups.NEW)
        ]
        (copied := Collector("stream")).add(streams.copied_rows(streams.stream_of(working_copy)))
        check_record(records.encoded(working_copy.record))
        return delivered, copied.members, stream_rows.described(data), reading.siblings(working_copy.record, 1)

    samples = [
        stream_rows.ENTRIES + entry + b"tag..tag\0" + stream_rows.pack_fields([b"field", b"value"]),
        stream_rows.Head(entry, 1).value(),
        stream_rows.Group(b"g", 1, [stream_rows.Cursor(entry, stream_rows.NO_EPOCH, [(ACTOR, 2)], [])]).value(),
        stream_rows.Consumer(b"c", 7).value(b"g"),
        stream_rows.Pending(entry, b"c", 7, 1).value(b"g"),
    ]
    return Decoder(samples, decode, (Dropped,), cost=2)


@covers("admin/transfer/json_lines.py")
def export_line() -> Decoder:
    def decode(data: bytes) -> object:
        with closing(FileSource()) as source:
            source.load([data])
            return [list(source.read("0", keys)) for keys in source.pages("0")]

    samples = [
        b'{"bucket":"0","key":"k","type":"string","value":"a","siblings":[{"value":"b"}],"expires_at_ms":4102444800000}',
        b'{"bucket":"0","key":{"base64":"/wA="},"type":"zset","value":[["ann",1.5],["ben","inf"]]}',
        b'{"key":"k","type":"stream","value":{"entries":[["1-0",["f","v"]]],"last_id":"2-0","entries_added":2,'
        b'"groups":[{"name":"g","last_id":"1-0","entries_read":1,"consumers":["c"],"pending":[["1-0","c",1]]}]}}',
        b'{"key":"k","type":"hash","part":1,"more":false,"value":[["f","v"]],"fields_expire_at_ms":[["f",4102444800000]]}',
        b'{"bucket":"sessions","rules":{"policy":"lww","ttl":3600}}',
    ]
    return Decoder(samples, decode, (TransferError,), cost=2)


@covers("core/data/rdb/primitives.py")
def rdb_file() -> Decoder:
    def decode(data: bytes) -> object:
        with closing(RdbSource(1000)) as source:
            source.load(io.BytesIO(data))
            pages = [source.read(bucket, keys) for bucket in source.buckets() for keys in source.pages(bucket)]
            return [(entry.key, entry.fingerprint()) for page in pages for entry in page]

    return Decoder(rdb_samples.FILES, decode, (TransferError,), repair=rdb_samples.repaired)


@covers("core/data/rdb/primitives.py")
def restore_payload() -> Decoder:
    view = SimpleNamespace(node=SimpleNamespace(config=NodeConfig()), wall_ms=1)

    def decode(data: bytes) -> object:
        return decode_payload(view, data)

    return Decoder(rdb_samples.PAYLOADS, decode, (RdbError, Failure), has_checksum=True, repair=rdb_samples.repaired)


@covers("core/data/types/hyperloglog.py")
def redis_hyperloglog() -> Decoder:
    sparse = b"HYLL\1" + bytes(11) + b"\x84\x00\x7f\xfd"
    samples = [sparse, _present(as_redis_dense(sparse))]
    return Decoder(samples, lambda data: _present(as_redis_dense(data)), (Dropped,), cost=4)


# -- records, on disks and between nodes


@covers("core/data/record.py", "core/data/merging/register.py")
def record() -> Decoder:
    def is_right(data: bytes, state: Record) -> bool:
        return data[8] > records.GENERAL or records.encode(state) == data

    errors = (RecordDamaged, Dropped)
    return Decoder(RECORDS, lambda data: records.decode(_present(data)), errors, True, _repair_record, is_right)


@covers("core/data/collections/indexed_collection.py", "core/data/types/or_map.py")
def large_collection() -> Decoder:
    def decode(data: bytes) -> bytes:
        return records.encoded(_present(cold_reads.checked(data)))

    scores = _state("\0z", *(entry_of(name, score_bytes(1.5)) for name in (b"ann", b"bob" * 2_000, b"eve")))
    return Decoder([_collection().encoded(), records.encode(scores)], decode, (Dropped,), True, _repair_record)


@covers("core/data/collections/deltas.py")
def delta() -> Decoder:
    def decode(data: bytes) -> bytes:
        deltas.decode_delta(data)
        return records.encoded(versions.merge(_collection(), data))

    return Decoder([DELTA], decode, IN_MESSAGE, True, _repair_checksum)


@covers("core/data/strings/large_string.py")
def paged_string() -> Decoder:
    def decode(data: bytes) -> bytes:
        state = records.decode(_present(data))
        assert records.decode(_present(cold_reads.checked(data))) == state
        return records.encode(state)

    def repair(data: bytes) -> bytes:
        head, value = records.split_paged(data.ljust(9))
        return records.paged_checksum(head, len(value), pages.hash_of(value)) + data[8:]

    return Decoder([_large_string().encoded()], decode, (RecordDamaged, Dropped), True, repair)


@covers("core/data/strings/patches.py")
def string_patch() -> Decoder:
    """Bases have no checksum of their own. But a patch leads to the state that it names, or to none."""
    before = _large_string()
    edits = [(3, b"abc"), (pages.PAGE_BYTES - 1, b"xy"), (9_000, b"")]
    revision = large_string.revised(None, [(before[:8], edits)], 0)
    after = large_string.create(before.head, before.pages.edited(edits), revision)

    def decode(data: bytes) -> bytes:
        return records.encoded(_present(patches.applied(before, data)))

    sample = _present(patches.since(before[:8], after))
    return Decoder([sample], decode, (RecordDamaged, Dropped), is_right=lambda _, state: state == after.encoded())


def _large_string() -> large_string.LargeString:
    return large_string.create(records.encode(_state("", b"")), pages.Pages.of(b"value" * 20))


@covers("core/data/collections/collection_excerpts.py")
def excerpt() -> Decoder:
    sample = collection_excerpts.excerpt(_collection(), [b"ann"])
    return Decoder(
        [sample], partial(collection_excerpts.delta_from_excerpt, STATES[2]), IN_MESSAGE, repair=_repair_checksum
    )


@covers("core/data/collections/collection_supplement.py")
def collection_supplement() -> Decoder:
    def decode(data: bytes) -> bytes:
        """As core/transfer/catch_up.py does it."""
        _present(records.is_intact(data))
        return records.encoded(merge_supplement(STATES[2], data))

    sample = supplement(_collection(), Progress({ACTOR: 1}))
    return Decoder([sample], decode, (*IN_MESSAGE, Dropped), True, _repair_checksum)


@covers("core/data/collections/reconciliation.py")
def ranges_question() -> Decoder:
    def decode(data: bytes) -> bytes:
        return reconciliation.answer(_collection(), _present(reconciliation.ranges_in(data)))

    ranges = reconciliation.Reconciliation(b"")
    ranges.take(decode(ranges.question()))
    return Decoder([ranges.question()], decode, (*IN_MESSAGE, Dropped))


@covers("core/data/collections/head.py", "core/data/collections/rows.py")
def collection_head() -> Decoder:
    def decode(data: bytes) -> bytes:
        record = ModelEngine(Medium()).pages.opened(RKEY, data)
        return records.encoded(_present(records.is_intact(record) and record))

    return Decoder([encode_head(_collection(), _collection().trees, None)], decode, (Dropped,), True)


@covers("core/data/collections/pages.py")
def collection_page() -> Decoder:
    head, generation, reference = storage_key(0, RKEY), Generation(bytes(16)), bytes(14)
    key = pages_of(head) + generation.name + reference[:NUMBER_BYTES]

    def decode(data: bytes) -> object:
        (medium := Medium()).write([(key, data)])
        return as_lists(ModelEngine(medium).pages.snapshot(head, generation, []).load(reference))

    return Decoder([row_of_page(key, _collection().rows.root)], decode, (PageUnreadable,), True)


@covers("core/data/collections/collection_sync.py")
def collection_question() -> Decoder:
    samples = [collection_sync.question(_collection(), names) for names in (None, [b"ann"])]
    samples.append(collection_sync.FOR_PAGES)
    return Decoder(samples, partial(collection_sync.answer, versions.merge(_collection(), DELTA)), IN_MESSAGE)


@covers("core/data/collections/collection_sync.py")
def collection_stub() -> Decoder:
    def decode(data: bytes) -> object:
        return (
            collection_sync.summary(data),
            collection_sync.has_all(STATES[2], data),
            collection_sync.placement_in(data),
        )

    return Decoder([collection_sync.stub(_collection())], decode, IN_MESSAGE)


@covers("core/data/merging/register.py")
def register_change() -> Decoder:
    state = _collection()
    before, after = (register.Register(BALLOT, BALLOT, each).encode() for each in (state, versions.merge(state, DELTA)))

    def decode(data: bytes) -> bytes:
        return records.encoded(_present(logged.changed_register(before, data)))

    sample = logged_change(before, after)
    at = len(sample) - len(DELTA)
    return Decoder([sample], decode, (*IN_MESSAGE, Dropped), True, lambda data: data[:at] + _repair_checksum(data[at:]))


# -- between nodes


@covers("wire/frame.py", "core/peers/messages.py")
def peer_frame() -> Decoder:
    def decode(data: bytes) -> Any:
        reader, half = FrameReader(messages.decode), len(data) // 2
        return _present(reader.feed(data[:half]) + reader.feed(data[half:]))[0]

    samples = list(map(messages.encode, _examples(messages.ANY_MESSAGE)))
    return Decoder(samples, decode, (FrameDamaged, Dropped), True, lambda data: frame(data[8:]))


@covers("core/local/step_rows.py")
def vote_on_a_step() -> Decoder:
    row = step_rows.encode_row(step_rows.StoredStep(7, 0, 2, 3, BALLOT, CHUNKS[0]))
    return Decoder([row], step_rows.decode_row, IN_MESSAGE)


@covers("core/local/eviction_marks.py")
def marks_of_evictions() -> Decoder:
    return Decoder([eviction_marks.encode_marks({bytes(6): 1 << 56})], eviction_marks.decode_marks, IN_MESSAGE)


@covers("core/peers/chunks.py")
def chunk() -> Decoder:
    return Decoder(CHUNKS, decode_chunk, IN_MESSAGE, is_right=lambda _, rows: len(rows.slots) == len(rows.records))


@covers("core/data/merging/outline.py")
def collection_outline() -> Decoder:
    return Decoder([encode_outline(records.unpack(STATES[2]), 1 << 30)], whole_size_of, IN_MESSAGE)


@covers("core/peers/kept_replies.py")
def reply_ticket() -> Decoder:
    return Decoder([TICKET + msgspec.msgpack.encode(Ticket(MEMBERS[0].id, b"1.2", 99))], ticket_in, IN_MESSAGE)


@covers("server/execute/queries.py")
def forwarded_query() -> Decoder:
    def decode(data: bytes) -> object:
        return forwarded_commands(None, [data, 2, 1]).name

    return Decoder([msgspec.msgpack.encode([b"XINFO", b"GROUPS", b"k"])], decode, IN_MESSAGE)


@covers("server/execute/key_step.py")
def forwarded_step() -> Decoder:
    def decode(data: bytes) -> object:
        return forwarded_commands(SimpleNamespace(bucket=None), [data]).parts()

    sent = [msgspec.msgpack.encode((2, 1, [b"INCR", b"k"], others)) for others in (None, {b"other": b"record"})]
    return Decoder(sent, decode, IN_MESSAGE)


@covers("server/execute/group_step.py", "server/execute/steps.py")
def forwarded_group_step() -> Decoder:
    def decode(data: bytes) -> object:
        return forwarded_commands(None, [data, 0]).parts()

    task = Task(b"{k}a", True, 3, 1, [[b"INCR", b"{k}a"], [b"APPEND", b"{k}b", b"more"]], {b"{k}a": b"+watch"}, False)
    return Decoder([GroupStep.of(None, TABLE, task).arguments()[0]], decode, IN_MESSAGE)


@covers("core/transactions/orders.py")
def order_for_a_part() -> Decoder:
    terms = Terms(b"prefix", b"strong", {b"node": 1}, False, 0, 1)
    order = Order([b"k"], [(b"k", (LINE_2, (b"INCR", b"k")), 7)], LOCK, b"decision", terms=terms)
    return Decoder([msgspec.msgpack.encode(order)], decode_order, IN_MESSAGE)


@covers("core/cluster/document.py")
def topology_document() -> Decoder:
    document = first_document(b"c" * 16, MEMBERS[0])
    for member in MEMBERS[1:]:
        document = _present(join(document, member))

    def decode(data: bytes) -> None:
        epoch_of(data)
        topology = Topology()
        topology.me = MEMBERS[0].id
        topology.install(Document.decode(data))

    return Decoder([_present(form(document)).encode()], decode, (TopologyDamaged, TopologyTooNew), cost=4)


@covers("core/gossip/packets.py")
def gossip_packet() -> Decoder:
    return Decoder(list(map(packets.encode, _examples(packets.Packet))), packets.decode, (packets.BadPacket,))


@covers("runtime/datagram_encryption.py")
def encrypted_datagram() -> Decoder:
    sender = DatagramCipher(b"node01")

    def decode(data: bytes) -> Any:
        receiver = DatagramCipher(b"node02")
        receiver.add_sender(b"node01", sender.key)
        return _present(receiver.decrypt(data))

    return Decoder([sender.encrypt(b"a packet", b"node02")], decode, (Dropped,), True)


@covers("runtime/peer_authentication.py")
def password_proof() -> Decoder:
    def acceptor() -> PasswordAuthenticator:
        authenticator = PasswordAuthenticator([b"key"], dials=False)
        authenticator._nonce = bytes(32)
        return authenticator

    def decode(data: bytes) -> Any:
        authenticator = acceptor()
        authenticator.receive(data)
        return _present(authenticator.authenticated)

    dialer = PasswordAuthenticator([b"key"], dials=True)
    dialer.receive(b"RINGWISE" + bytes(32))
    proof = dialer.data_to_send()
    errors = (NotAMember, Dropped)
    return Decoder([proof], decode, errors, is_right=lambda data, _: data[:40] == proof[:40] and proof[-32:] in data)


@covers("core/repair/hash_responder.py")
def slot_bitmap() -> Decoder:
    decode = partial(unpack_slots, first=100, last=164)
    return Decoder([b"\x55" * 8], decode, is_right=lambda data, wanted: len(wanted) == (ALL_SLOTS if data else 0))


# -- between clients and nodes


@covers("wire/resp.py")
def redis_request() -> Decoder:
    def decode(data: bytes) -> object:
        parser, at = RequestParser(), len(data) // (1 + len(data) % 3)
        return parser.feed(data[:at]) + (parser.feed(data[at:]) if data[at:] else []), parser.error

    def is_right(data: bytes, value: object) -> bool:
        plain = PureParser(RequestParser().limits)
        return value == (plain.feed(data), plain.error)

    get, put = b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n", b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$4\r\na\r\nb\r\n"
    return Decoder([get, get * 4, put + get, b"SET k \"a\\x41\" 'b'\r\n" + get], decode, is_right=is_right)


@covers("client/connection.py")
def redis_reply() -> Decoder:
    def decode(data: bytes) -> Any:
        if re.search(rb"[*>~|][0-9]{6}", data):
            raise Dropped  # a known limit: the client trusts its nodes, and hiredis allocates the length that they claim
        reader = connection.ConnectionState()
        reader._begin(1)
        return _present(reader._feed(data))

    samples = [b"+OK\r\n", b"-ERR no\r\n", b"*3\r\n$1\r\na\r\n:12\r\n*1\r\n$-1\r\n", b"%1\r\n+a\r\n,1.5\r\n"]
    return Decoder(samples, decode, (hiredis.HiredisError, ConnectionAbortedError, Dropped))


@covers("core/data/causal_context.py")
def context_token() -> Decoder:
    def token(raw: bytes) -> bytes:
        return base64.urlsafe_b64encode(raw).rstrip(b"=")

    return Decoder(
        [base64.urlsafe_b64decode(Context([(ACTOR, 3)], [(OTHER_ACTOR, 5)], 1_000).token() + b"==")],
        lambda raw: Context.parse(token(raw)),
        (BadContext,),
        True,
        lambda raw: raw[:1] + xxh32_digest(raw[5:]) + raw[5:],
        lambda raw, context: context.token() == token(raw),
    )


@covers("core/consistency.py")
def consistency_level() -> Decoder:
    return Decoder([b"quorum", b"r=2,w=1", b"r=one,w=all"], Level.parse, (UnknownLevel,))


@covers("core/cluster/copies.py")
def number_of_copies() -> Decoder:
    return Decoder([b"3", b"eu=3,us=2", b'{"eu": 3}'], lambda data: parse_copies(_text(data)), (ValueError,))


@covers("core/data/types/counter.py")
def number() -> Decoder:
    return Decoder([b"-12", b"3.25", b"1e10"], number_of, (NotANumber,))


@covers("core/data/types/sorted_set.py")
def score() -> Decoder:
    return Decoder([b"-1.5e3", b"0x1.8p1", b"+inf"], lambda data: _present(score_of(data) is not None), (Dropped,))


def _read_for_script(read: Callable[[Values], Any]) -> list[Any]:
    """A mistake in the text is a token, too, so nothing may be raised."""
    lua_values = Values(lambda: None)
    tokens = list(read(lua_values))
    with suppress(StopIteration):
        while True:
            tokens += lua_values.next_tokens()
    return tokens


@covers("server/scripting/lua/values.py", "server/scripting/lua/readers.py")
def script_json() -> Decoder:
    samples = [b'{"a": [1, -0, 2.5e3, true, null], "b": "\\ud83d\\ude00\\n"}', b'["\xff", 0x10, {}]']
    return Decoder(samples, lambda data: _read_for_script(lambda each: each.read_json(data, 1000, True)))


@covers("server/scripting/lua/values.py", "server/scripting/lua/readers.py")
def script_msgpack() -> Decoder:
    samples = [b"\x82\xa1a\x93\x01\xc3\xc0\x02\xcb" + bytes(8), b"\xdc\x00\x02\xd0\xff\xd9\x01\xff\x07"]
    return Decoder(samples, lambda data: _read_for_script(lambda each: each.read_msgpack(data, 0, float("inf"))))


@covers("core/glob.py")
def key_pattern() -> Decoder:
    return Decoder([b"user:*:[a-f]?", b"*a*a*[^\\]x]\\*b"], lambda data: matcher(data)(b"a" * 200), cost=10)


@covers("server/http/values.py")
def http_put() -> Decoder:
    config = NodeConfig()

    def decode(data: bytes) -> object:
        return values.write_of(Request("PUT", "/", {}, {"Content-Type": JSON}, body=data), b"", config, 0)

    with_context = b'{"value_base64": "YQ==", "context": "%b"}' % Context([(ACTOR, 3)]).token()
    samples = [
        b'{"value": "text", "ttl": 1.5, "flags": 3}',
        b'{"value": {"a": [1]}, "content_type": "a/b"}',
        with_context,
    ]
    return Decoder(samples, decode, (Refusal,))


@covers("server/http/values.py")
def http_batch() -> Decoder:
    samples = [b'{"items": [{"key": "a", "value": 1}]}', b'{"keys": ["a", "b"]}']
    return Decoder(samples, lambda data: values.decoded(data, PutBatch if b"items" in data else GetBatch), (Refusal,))


@covers("server/http/parse.py")
def http_query() -> Decoder:
    config = NodeConfig()

    def decode(data: bytes) -> object:
        return values.write_of(Request("PUT", "/", parse.query_of(_text(data)), {}), b"", config, 0)

    return Decoder([b"ttl=1.5e1&flags=%33&raw=true"], decode, (Refusal,))


@covers("server/http/parse.py", "server/http/login.py")
def http_header() -> Decoder:
    def decode(data: bytes) -> object:
        name, _, text = _text(data).partition(": ")
        return parse.accepts(text, JSON), conditions.matches(text, '"a"'), login.credentials_of({name: text})

    samples = [b"Authorization: Basic YTpi", b"Authorization: Bearer a", b"Accept: */*;q=0.5", b'If-Match: W/"a", "b"']
    return Decoder(samples, decode, (Refusal,))
