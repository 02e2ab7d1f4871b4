"""Backup and restore (S8), without files: what snapshots contain, how copies merge, and what a new cluster accepts."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import permutations

import msgspec
import pytest
from sim.nodes import member_of
from tests.core.consensus.registers import fast_ballot_of
from tests.core.nodes import Cluster, Heard
from tests.core.outages import isolate, rejoin
from tests.core.roles import parts
from tests.core.tombstones.deletions import ROW, cluster_of, first_of, gone, held, idle, set_and_delete, until

from ringwise.core.cluster.bucket_rules import Settings, create, flush_all
from ringwise.core.cluster.bucket_slots import OWN_NUMBERS, slot_of_row
from ringwise.core.cluster.document import BucketRules, Document, Library
from ringwise.core.cluster.document_changes import ChangeRefused, first_document, form, join
from ringwise.core.cluster.paxos import Change
from ringwise.core.cluster.quorum import Replicas
from ringwise.core.cluster.restoring import SavedBuckets, begin_restore, end_restore
from ringwise.core.cluster.ring import SLOTS
from ringwise.core.consistency import QUORUM
from ringwise.core.data.ballots import ballot_of
from ringwise.core.data.keys import KEY_AT, BucketIncarnation, storage_key
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.register import Register
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import COUNTER_AT, FORM_AT, with_checksum
from ringwise.core.data.row_batch import RowBatch
from ringwise.core.data.types.or_map import pack_field
from ringwise.core.errors import Failure
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.transfer.restore import encode_batch
from ringwise.core.transfer.task_notes import TaskNote
from ringwise.storage.backups.backup import slots_at_risk
from ringwise.storage.backups.reader import merge_copies

DOTS = DotSource(b"source", b"run1")
OLD = DOTS.put(b"", b"old", 1)
NEW = DOTS.put(OLD, b"new", 2)
OTHER = DotSource(b"second", b"run1").put(OLD, b"other", 3)
SAVED = SavedBuckets([BucketRules()], 0, [])
NEW_CLUSTER = first_document(bytes(16), member_of(1))


def test_a_node_keeps_a_tombstone_until_its_snapshot() -> None:
    """Else the old value in the earlier snapshot of another node would come back."""
    cluster = cluster_of()
    late = next(node for node in cluster.nodes if node is not first_of(cluster))
    late.keep_records(True)
    early_snapshot = set_and_delete(cluster)
    idle(cluster)
    assert reading.value_of(versions.merge(early_snapshot, held(cluster)[cluster.nodes.index(late)]), 0) is None
    late.keep_records(False)
    until(cluster, partial(gone, cluster))


def test_a_fallback_node_keeps_its_copy_until_its_snapshot() -> None:
    """The owner may have made its snapshot before the handover."""
    cluster = cluster_of(4)
    (a, b, _), (fallback,) = parts(cluster)
    isolate(cluster, b)
    a.put(b"k", b"v", QUORUM, Heard(), 0)
    cluster.run()
    rejoin(cluster, b)
    for _ in range(100):  # until the handover is under way
        cluster.now_ms += 20
        cluster.begin(fallback)
        fallback.hints._timer.run()
        fallback.end_turn()
        if fallback.hints.bytes:
            break
    fallback.keep_records(True)
    idle(cluster, 20)
    assert fallback.hints.handed_over and all(held(cluster))
    fallback.keep_records(False)
    until(cluster, lambda: not held(cluster)[cluster.nodes.index(fallback)])


def accepted(state: bytes, stamp: int, promised: int = 0, *, fast: bool = False) -> bytes:
    ballot = (fast_ballot_of if fast else ballot_of)(stamp, bytes(10))
    return Register(ballot_of(promised or stamp, bytes(10)), ballot, state, OLD if fast else b"").encode()


FAST = accepted(NEW, 5, fast=True)


@pytest.mark.parametrize(
    ("copies", "expected"),
    [
        ([OLD, NEW, b""], NEW),
        ([OLD, NEW, OTHER], versions.merge(NEW, OTHER)),
        ([accepted(OLD, 5, promised=9), accepted(NEW, 6), OLD], accepted(NEW, 6)),
        ([FAST, FAST, FAST], FAST),
        ([FAST, FAST, None], FAST),  # None: this owner has no snapshot
        ([FAST, OTHER, OTHER], OTHER),
        ([FAST, b"", b""], OLD),
        ([FAST, FAST, FAST, FAST, accepted(OTHER, 6, fast=True)], FAST),
    ],
    ids=["newer", "siblings", "promise", "fast", "fast-unknown", "fast-lost", "fast-alone", "two-fast"],
)
def test_copies_merge_to_what_was_acknowledged(copies: list[bytes | None], expected: bytes) -> None:
    owners = tuple(bytes([number]) for number in range(len(copies)))
    for order in permutations(copies):
        present = {node: copy for node, copy in zip(owners, order, strict=True) if copy is not None}
        stored = {node: copy for node, copy in present.items() if copy}
        assert merge_copies(stored, Replicas(owners, owners), present) == expected


def test_a_majority_of_one_data_centre_may_be_alone_with_a_write() -> None:
    members = [member_of(number, "eu" if number < 3 else "us") for number in range(6)]
    document = first_document(bytes(16), members[0])
    for member in members[1:]:
        document = join(document, member) or document
    ids = [member.id for member in members]
    assert slots_at_risk(document, ids[1:5]) == 0
    assert slots_at_risk(document, ids[2:]) == SLOTS
    # A member that is being refilled may lack a write that it has acknowledged together with the absent one.
    assert slots_at_risk(document.successor(bootstrapping=[ids[1]]), ids[1:]) == SLOTS


def test_buckets_keep_their_numbers_and_get_an_n_that_fits() -> None:
    buckets = [
        BucketRules(n={"eu": 5}, incarnation=7),
        BucketRules(OWN_NUMBERS + 1, "two", n=2),
        BucketRules(OWN_NUMBERS + 512, "home", n={"eu": 5}),
    ]
    document = begin_restore(NEW_CLUSTER, "b", SavedBuckets(buckets, 4, [2, 1]), 1)
    assert document is not None and Document.decode(document.encode()) == document
    assert document.buckets == [msgspec.structs.replace(each, n=n) for each, n in zip(buckets, (3, 2, 3), strict=True)]
    assert len(document.owners()) == SLOTS + 512 and all(document.owners())
    assert begin_restore(document, "b", SAVED, 1) is None
    with pytest.raises(ChangeRefused, match="a part of backup b"):
        begin_restore(document, "c", SAVED, 1)


def test_the_setting_of_key_events_is_taken_over() -> None:
    with_events = NEW_CLUSTER.successor(key_events="xE")
    assert begin_restore(NEW_CLUSTER, "b", SavedBuckets.of(with_events), 1).key_events == "xE"
    assert begin_restore(with_events, "b", SAVED, 1).key_events == "xE"


def test_libraries_are_taken_over_and_replace_none() -> None:
    saved = NEW_CLUSTER.successor(libraries=[Library(b"counters", b"code", [(b"add", b"", [b"no-writes"])])])
    sent = msgspec.msgpack.decode(msgspec.msgpack.encode(SavedBuckets.of(saved)), type=SavedBuckets)
    assert begin_restore(NEW_CLUSTER, "b", sent, 1).libraries == saved.libraries
    with pytest.raises(ChangeRefused, match="start a new one"):
        begin_restore(saved, "b", SAVED, 1)
    with pytest.raises(ChangeRefused, match="at most"):
        begin_restore(NEW_CLUSTER, "b", msgspec.structs.replace(sent, libraries=saved.libraries * 10_000), 1)


@pytest.mark.parametrize("change", [form, flush_all, partial(create, name="a", settings=Settings())])
def test_only_a_new_cluster_is_restored(change: Change) -> None:
    with pytest.raises(ChangeRefused, match="start a new one"):
        begin_restore(change(NEW_CLUSTER) or NEW_CLUSTER, "b", SAVED, 1)


@pytest.mark.parametrize(
    "rules",
    [
        BucketRules(0),
        BucketRules(-1),
        BucketRules(16, "a"),
        BucketRules(OWN_NUMBERS, "a"),
        BucketRules(1, incarnation=1 << 32),
        BucketRules(1, w="nonsense"),
    ],
)
def test_impossible_buckets_are_refused(rules: BucketRules) -> None:
    with pytest.raises(ChangeRefused):
        begin_restore(NEW_CLUSTER, "b", SavedBuckets([BucketRules(), rules], 0, []), 1)


def decide(cluster: Cluster, change: Change) -> Document | Failure:
    results: list[Document | Failure] = []
    cluster.nodes[0].topology_requests.change_buckets(change, results.append)
    until(cluster, lambda: bool(results))
    return results[0]


def restoring() -> Cluster:
    cluster = Cluster(3, formed=False)
    assert isinstance(decide(cluster, partial(begin_restore, backup="b", saved=SAVED, members_expected=3)), Document)
    return cluster


def answer_to(cluster: Cluster, request: Callable[..., None]) -> Failure | None:
    results: list[Failure | None] = []
    request(results.append)
    until(cluster, lambda: bool(results))
    return results[0]


def send(cluster: Cluster, data: bytes, offset: int = 0) -> Failure | None:
    return answer_to(
        cluster, partial(cluster.nodes[0].transfer.restore.take_piece, "b", b"stream", offset, len(data), data)
    )


def batch_of(*rows: tuple[bytes, bytes], slot: int | None = None) -> bytes:
    row_keys = [row_key.ljust(KEY_AT, b"\0") for row_key, _ in rows]
    keys = [storage_key(slot_of_row(row_key) if slot is None else slot, row_key) for row_key in row_keys]
    ordered = sorted(zip(keys, (record for _, record in rows), strict=True))
    return encode_batch(RowBatch([key for key, _ in ordered], [record for _, record in ordered]))


def load(cluster: Cluster, *rows: tuple[bytes, bytes]) -> Failure | None:
    return send(cluster, batch_of(*rows))


def test_a_stream_takes_no_batch_that_is_damaged_misplaced_or_out_of_turn() -> None:
    cluster = restoring()
    batch = batch_of((ROW, OLD))
    assert "checksum" in str(send(cluster, batch[:-1] + b"?"))
    assert "wrong slot" in str(send(cluster, batch_of((ROW, OLD), slot=slot_of_row(ROW) + 1)))
    assert "lacks earlier batches" in str(send(cluster, batch, offset=1))
    assert not cluster.stores[0].records
    assert send(cluster, batch) is None and send(cluster, batch_of((ROW, NEW)), len(batch)) is None
    assert cluster.stores[0].records == {ROW: NEW}
    end_early = partial(cluster.nodes[0].transfer.restore.end_task, "b", b"stream", len(batch), TaskNote(b"task", 1, 1))
    assert "lacks earlier batches" in str(answer_to(cluster, end_early))


def test_nothing_else_changes_the_cluster_until_the_restore_ends() -> None:
    cluster, heard = restoring(), Heard()
    node = cluster.nodes[0]
    ahead = stamp_at(cluster.wall_ms + 20_000)
    assert load(cluster, (ROW, accepted(NEW, ahead))) is None
    assert node.clock.last >= ahead
    node.put(b"a", b"v", QUORUM, heard, 0)
    cluster.run()
    assert "not finished" in str(heard.outcomes[0][1])
    assert "not finished" in str(decide(cluster, flush_all))
    assert "not finished" in str(decide(cluster, partial(join, member=member_of(9))))
    assert [each.name for each in node.conditions.all()] == ["restoring"]
    decide(cluster, partial(end_restore, backup="b"))
    node.put(b"a", b"v", QUORUM, heard, 1)
    cluster.run()
    assert heard.outcomes[1][0] == "stored" and not node.conditions.all()
    assert "only while" in str(load(cluster, (ROW, OLD)))


def test_a_batch_with_a_malformed_row_is_refused_as_a_whole() -> None:
    cluster = restoring()
    versions_of_types = [
        ("\0c", bytes(9) + b"no number"),
        ("\0z", pack_field(b"member", b"\0short")),
        ("\0h", b"\xff"),
        ("\0p", b"\1\xff\xff\1"),
        ("\0?", pack_field(b"")),
    ]
    records = [
        b"",
        NEW[:-1],
        with_checksum(NEW[FORM_AT:COUNTER_AT] + bytes(4)),
        with_checksum(NEW[FORM_AT:COUNTER_AT] + b"\1"),
        *(with_checksum(bytes([form]) + b"\x90") for form in range(12)),
        accepted(accepted(NEW, 1), 2),
        accepted(NEW, 1 << 62),
        DOTS.put(b"", b"from the future", 1 << 62),
        *(DOTS.write(b"", Write(value, content_type=role), 1) for role, value in versions_of_types),
    ]
    row_keys = [b"", ROW + b"x", BucketIncarnation(0, 2).row_key(b"k"), BucketIncarnation(0xFFFF, 1).row_key(b"k")]
    for row in [*((ROW, record) for record in records), *((row_key, NEW) for row_key in row_keys)]:
        assert load(cluster, (BucketIncarnation(0, 1).row_key(b"good"), OLD), row) is not None, row
        assert not cluster.stores[0].records
