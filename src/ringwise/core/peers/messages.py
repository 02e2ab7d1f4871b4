"""The messages between nodes (B1). Any of them may be lost, doubled or late.

A request has an `id` that is unique for its sender and run, and its answers repeat the id. An answer names results by their
ordinal in the request. An empty list of ordinals means all, so the usual answer to a frame with a thousand writes has a few
bytes.

Records travel in chunks (chunks.py). A field `refused` has codes of refusals.py, or 0.

Nodes of this version and of the one before talk to each other (T6). So a message gets new fields only at its end, and with
a default. A new type of message is sent only if all members can read the format that came with it.
"""

from __future__ import annotations

from functools import reduce
from operator import or_
from typing import Any, NamedTuple, TypeAlias

import msgspec

from ringwise.core.cluster.lineage import DiskMark, Lineage
from ringwise.core.cluster.paxos_messages import PaxosMessage
from ringwise.core.data.ballots import NO_BALLOT
from ringwise.core.data.collections.amending import Amendment
from ringwise.core.data.collections.building import CollectionChunk
from ringwise.core.data.merging.versions import Write as WriteSpec
from ringwise.core.data.record import bytes_header, encoded
from ringwise.core.data.row_batch import RowBatch
from ringwise.wire.frame import LargeFrame, frame

NodeId: TypeAlias = bytes
DIGEST_BYTES = 8  # the digest of a state is the checksum of its record
PROTOCOL_VERSION = 5  # nodes with different ones do not talk to each other, so it stays as it is (T6)

# The *span* of a write says which owners have to acknowledge it. A narrower write can miss more earlier writes (V5).
WIDE, ONE_DATACENTER, FEW_OWNERS = SPANS = range(3)


class _Message(msgspec.Struct, array_like=True, frozen=True):
    """The base class of the messages between nodes. Each subclass with a tag travels in a frame of its own."""


class _Request(_Message, frozen=True):
    id: int
    epoch: int  # of the sender's topology document (T5)


class Answer(_Message, frozen=True):
    id: int  # of the request


# -- links


class Origin(msgspec.Struct, array_like=True, frozen=True):
    """The part of a Hello that tells a member from a copy of it (T9)."""

    process: bytes  # It is drawn at each start.
    lineage: Lineage
    linked: dict[NodeId, bytes]  # The sender has links to these processes of other members.
    duplicates: list[bytes]  # The linked process of their member has answered since these have said Hello.
    # Healing can refill the members that are down, so an outdated one may set its data aside (T10).
    heals: bool = False
    # The sender's document has these, so a refused directory can say where the other one ran.
    addresses: dict[NodeId, tuple[str, int]] = {}


class Hello(_Message, frozen=True, tag=1):
    """The first frame of each side of a link."""

    version: int
    cluster: bytes  # empty while the sender has not yet joined
    node: NodeId
    name: str
    generation: int  # the wall clock when it started, in ms
    epoch: int
    host: str
    peer_port: int
    stamp: int = 0  # the sender's greatest: a node that comes back may have missed a quiescence (V8)
    datagram_key: bytes = b""  # with which the sender encrypts its datagrams; empty: it does not
    format: int = 3  # the newest of topology documents that the sender can read (T6); release 0.1.0 does not tell it
    origin: Origin | None = None  # Releases before 0.8.0 do not tell it.
    wants_proof: bool = False  # The sender admits no new node without the proof of a password (P1).


class PasswordProofs(_Message, frozen=True, tag=183):
    """Proves inside TLS which passwords the sender knows (P1). The link handles it, before and after the Hello."""

    nonce: bytes
    proofs: list[bytes]


class TellDiskMark(_Message, frozen=True, tag=180):
    """Tells the last disk mark of the sender, and asks for a DiskMarkReply (T9)."""

    number: int
    disk_mark: DiskMark
    is_awaited: bool  # The receiver stores it at once, and then answers again.


class DiskMarkReply(_Message, frozen=True, tag=181):
    number: int
    stored: int  # This is the counter of the asker's last disk mark on the disk of the sender.
    save_ms: int  # The last save of the sender's disk marks has taken so long.


class KnownDiskMarks(_Message, frozen=True, tag=182):
    """Gives a node that is being admitted the last disk mark of each member."""

    known: dict[NodeId, DiskMark]
    linked: dict[NodeId, bytes]  # It has the same meaning as in `Origin`.


# -- writes and reads


class _Spanned(_Request, frozen=True, kw_only=True):
    span: int = WIDE  # As a keyword, it follows the fields of every subclass.


class Write(_Spanned, frozen=True, tag=2):
    """Asks the receiver to merge these states of keys into its own. `stamp` is at least that of every version inside."""

    stamp: int
    chunk: bytes
    owner: NodeId = b""  # the receiver is a fallback for this owner, and keeps a hint with each key (R2)


class Sets(Write, frozen=True, tag=113):
    """A `Write` whose records all come from plain SETs that wait for a majority."""


class SyncedWrite(Write, frozen=True, tag=114):
    """A write of linearizable keys, which the receiver acknowledges when it is on the disk (R7)."""


class SpareWrite(Write, frozen=True, tag=115):
    """A write of linearizable keys, sent to an owner that is not needed for the majority. That owner answers before the write
    is on its disk, so its answer does not count as a vote.
    """


class WriteReply(Answer, frozen=True, tag=3):
    """Answers a `Write` with the ordinals that the replica has merged and logged, and synced if the sync mode says so.

    `higher` has (ordinal, the greatest stamp of the key) for each key whose newest version is not that of the write (V5).
    """

    ordinals: list[int]
    higher: list[tuple[int, int]]
    refused: list[tuple[int, int]]
    term: int = 0  # as in Granted, when it stored them; 0 if nothing was leased there
    contested: list[int] = []  # ordinals of `higher` whose key is leased there, or whose write is replaced
    leaseholders: list[NodeId] = []  # of their keys; b"": the write is replaced, or a step that has read it is proposed
    hidden: list[tuple[int, bytes]] = []  # (ordinal, a SET that came while its key was leased, and does not show)
    pending: list[int] = []  # This is as in a ReadReply, and only for plain SETs.


class RelayWrite(Write, frozen=True, tag=28):
    """A write from another data centre, which the receiver also passes on to other owners in its own (R10)."""

    count: int = 0  # of the records
    others: list[NodeId] = []
    are_sets: bool = False  # The owners take the records as they take `Sets`.


class RelayReply(Answer, frozen=True, tag=29):
    """An owner's answer to a write that a relay has passed on. `reply` is None if the relay cannot reach that owner."""

    owner: NodeId
    reply: WriteReply | None


class Read(_Request, frozen=True, tag=4):
    """Asks for the records of some keys. It has the digests of the sender's copies, so only differing records come back."""

    synced: bool  # answer only with durable states: in sync mode `batch` (R3), and of linearizable keys (R7)
    slots: list[int]
    row_keys: list[bytes]
    digests: list[bytes]
    background: bool = False  # no client waits for it


class FallbackRead(Read, frozen=True, tag=127):
    """A read that a fallback node is to answer in the place of owners that are down (R2)."""

    absent: tuple[NodeId, ...] = ()  # the owners that the asking node does not reach


class ReadReply(Answer, frozen=True, tag=5):
    """Answers a `Read` with the ordinals that were read, and the records that differ from the digests in the request."""

    ordinals: list[int]
    differing: list[tuple[int, bytes]]
    refused: list[tuple[int, int]]
    hinted: list[NodeId] = []  # for a single key with an empty digest: the owners for which it has a hint (R4)
    pending: list[int] = []  # A transaction may have changed the keys at these ordinals (R21).


# -- forwarding


class ForwardedWrite(msgspec.Struct, array_like=True, frozen=True, tag=1):
    """A write for an owner to coordinate, because only an owner can give it a dot (V2)."""

    key: bytes
    level: bytes
    stamp: int  # of the sender, when it took the write
    write: WriteSpec
    blind: bool  # a plain SET: replaces all versions that its coordinator has
    again: bool = False  # unused; it keeps the positions of the later fields
    bucket: int = 0


class ForwardedUpdate(msgspec.Struct, array_like=True, frozen=True, tag=2):
    """A read-modify-write for an owner to coordinate."""

    key: bytes
    level: bytes
    operation: str
    arguments: list[bytes | int]
    stamp: int = 0  # of the receiving node, when the client sent it
    again: bool = False  # as in ForwardedWrite
    bucket: int = 0
    kind: str = ""  # for its key events (core/events/kinds.py)


class Forward(_Request, frozen=True, tag=6):
    """Operations for an owner of all their keys to coordinate (R1)."""

    operations: list[ForwardedWrite | ForwardedUpdate]
    wall_ms: int = 0  # the sender's clock: compared with other frames of the link, it shows how late this one is
    stamp: int = 0  # the sender's greatest stamp then (V8)
    round: int = 1  # rises when the receiver has refused one as LATE
    is_resent: bool = False  # it was sent in an earlier round, too
    wait_ms: int = 0  # The sender waits for at least so long after `wall_ms`.
    abandoned: list[int] = []  # The clients of the operations at these ordinals may have given up (R22).


class StillWaiting(_Message, frozen=True, tag=210):
    """Tells the receiver of an unanswered `Forward` how much longer the sender will wait, and which of the operations their
    clients may have given up (R22).
    """

    id: int
    wall_ms: int
    wait_ms: int
    abandoned: list[int]


class Outcome(msgspec.Struct, array_like=True, frozen=True):
    """The result of a forwarded operation: the states before and after it, or the code and the text of an error."""

    ordinal: int
    before: bytes
    after: bytes
    code: str
    text: str
    sloppy: bool = False  # a fallback counted (R2)
    unused: bytes = b""  # keeps the position of the next field (T6)
    reply: bytes = b""  # of a step of commands, in the place of the states
    cause: int = 0  # An error has one (errors.py).


class ForwardReply(Answer, frozen=True, tag=7):
    """Carries the outcomes of some operations of a `Forward`. One `Forward` may get several such answers."""

    outcomes: list[Outcome]
    refused: int  # 0, or why all of it was refused
    round: int = 0  # of the Forward, if that was LATE


class GetPiece(_Message, frozen=True, tag=80):
    """Asks for the next piece of a long reply that the receiver keeps (kept_replies.py)."""

    id: int
    name: bytes
    number: int


class Piece(Answer, frozen=True, tag=81):
    """One piece of a long reply. Its data is empty after the last piece, and if `code` and `text` tell of an error."""

    data: bytes
    code: str
    text: str


# -- listing keys


class Scan(_Request, frozen=True, tag=8):
    """Asks an owner for the names of about `limit` keys of a bucket, with start <= position < end."""

    bucket: bytes  # number and incarnation
    start: int
    end: int
    limit: int
    judge: bool = False  # with a verdict on each
    pattern: bytes = b"*"
    # The owner may skip any other slot that has only dead records. With None, it may skip no slot.
    unskipped: list[int] | None = None


class ScanReply(Answer, frozen=True, tag=9):
    """Answers a `Scan` with all key names that the owner has below the position `end`. These include deleted keys, and keys
    of slots that it no longer owns.
    """

    end: int
    keys: list[bytes]
    refused: int  # 0, or why there is no answer
    verdicts: list[bytes] = []  # one for each key (core/keyspace/verdicts.py), or none
    skipped: dict[int, int] = {}  # The Merkle root of each skipped slot stands for its dead records.
    pending: int = 0  # A transaction may have changed so many keys at the end of `keys` (R21).


# -- anti-entropy and bulk rows


class GetHashes(_Request, frozen=True, tag=10):
    """Asks for hashes of the Merkle trees over the slots that both nodes own (R5). Both nodes need the same epoch."""

    level: int
    numbers: list[int]  # groups at level SLOTS, slots at level LEAVES; start, end and `part_bits` at level PARTS


ROOT = 0
GROUPS = 1
SLOTS = 2
LEAVES = 3
PARTS = 4  # of a range within one slot, each of 2 ** `part_bits` positions. The reply may have only the first ones


class HashesReply(Answer, frozen=True, tag=11):
    """Answers `GetHashes` with the hashes in the order of the request. A hash is None if the two nodes do not share its slot,
    or if the slot's tree is not ready.
    """

    hashes: list[int | None]
    refused: int  # 0, or why there is no answer


class GetRoots(_Request, frozen=True, tag=240):
    """Asks an owner for its Merkle roots of slots that the sender has left (core/rebalancing/slot_proofs.py)."""

    slots: list[int]


class RootsReply(Answer, frozen=True, tag=241):
    """Answers `GetRoots` with two Merkle roots for each slot: the present one, and the one from when the asker left the slot.
    An unknown root is 0.
    """

    present: list[int]
    handover: list[int]  # The owner had these when the asker left.
    refused: int


class GetDigests(_Request, frozen=True, tag=12):
    """Asks for about `limit` rows of all buckets with start <= position < end, with their digests.

    `slots` has a bit for each slot of the range, 1 if it is wanted (core/repair/hash_responder.py); empty: all are.
    """

    start: int
    end: int
    limit: int
    slots: bytes = b""
    caches: bool = False  # only the rows of `memory` buckets (S7)
    records: bool = False  # also the records, as far as they are small (T4)
    bytes_max: int = 0  # of these records; 0: as much as a frame has
    roots: bool = False  # no rows, but the roots of the slots


class DigestsReply(Answer, frozen=True, tag=13):
    """Answers `GetDigests` with the row keys that the replica has below the position `end`, in no order. `digests` has the
    digests of their records, concatenated.
    """

    end: int
    row_keys: list[bytes]
    digests: bytes
    refused: int
    records: list[bytes] = []  # if they were asked for: one for each row; b"" for one that has to be read by itself
    requests: int = -1  # grows while the sender serves clients
    roots: list[int] = []  # if they were asked for, and can be told

    @property
    def whole(self) -> bool:
        """Returns whether the reply has a digest for every row key."""
        return len(self.digests) == DIGEST_BYTES * len(self.row_keys)

    def by_row(self) -> dict[bytes, bytes]:
        at = range(0, len(self.digests), DIGEST_BYTES)
        return {row_key: self.digests[i : i + DIGEST_BYTES] for row_key, i in zip(self.row_keys, at, strict=True)}


class GetRows(_Request, frozen=True, tag=260):
    """Asks for the next batch of the rows of some slots, from a storage key on (core/repair/row_sender.py)."""

    slots: list[int]
    start: bytes
    ticket: int  # It is that of the last answer, or 0.
    rows_max: int
    bytes_max: int


class RowsReply(Answer, frozen=True, tag=261):
    refused: int
    batch: RowBatch
    ticket: int  # It is 0 after the last batch.
    requests: int  # It grows while the sender serves clients.


class GetKeptContents(_Request, frozen=True, tag=300):
    """Asks for a piece of the table of contents of a snapshot, which was kept to undo a flush (core/undo/kept_rows.py)."""

    flush: int
    offset: int


class KeptContents(Answer, frozen=True, tag=301):
    refused: int
    piece: bytes  # It is empty behind the end of the table.


class GetKeptRows(_Request, frozen=True, tag=302):
    """Asks for the next rows, from a storage key on, of some sections of a snapshot that was kept to undo a flush."""

    flush: int
    sections: list[bytes]
    start: bytes


class KeptRows(Answer, frozen=True, tag=303):
    refused: int
    batch: RowBatch  # It has the pages of large collections as rows, under the storage keys that they have in the snapshot.
    next_start: bytes  # It is empty after the last row.


# -- gossip and clocks


class Gossip(_Message, frozen=True, tag=14):
    """A packet of the membership protocol (R6) that must arrive, or is too long for a datagram."""

    packet: bytes


class Time(_Message, frozen=True, tag=23):
    """Asks a peer for its wall clock if `wall_ms` is 0, and otherwise answers such a question (core/peers/clock_skew.py)."""

    sent_ms: float  # the monotonic clock of the asking node
    wall_ms: int = 0
    own_ms: int = 0  # the wall clock of the asking node
    # Only in answers:
    machine_ms: int = 0  # the clock of the machine, which differs from `wall_ms` while the node does not believe it
    floor: int = 0  # the node refuses frames with a lower stamp (V8)
    slow_clocks: list[tuple[int, int]] = []  # as in `TurnClock`


# -- pub/sub


class KeyEvent(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Accompanies a published key event, with what the subscriber's node needs to deliver the event only once (R13)."""

    primaries: list[NodeId]  # only these deliver it on their cluster ports
    expiry_ms: int = 0  # of an `expired`. With the key, it names the event
    may_repeat: bool = False  # another owner may have published it before
    age_ms: int = 0  # since the expiry, if it comes late


class Published(msgspec.Struct, array_like=True, frozen=True, gc=False):
    channel: bytes
    payload: bytes
    sharded: bool
    at_ms: float  # the monotonic clock of the publisher's node
    event: KeyEvent | None = None


class FeedBatch(msgspec.Struct, array_like=True, frozen=True):
    number: int  # within the session
    asked: int  # how often the sender has asked for all changes so far
    answered: int  # the question of the receiver whose answer this batch completes, or 0
    changes: dict[bytes, int]  # by topic: how many subscribers the sender has
    messages: list[Published]
    epoch: int = 0  # The sender has a feed for each member of the topology document with this epoch.


class FeedFrame(_Message, frozen=True, tag=50):
    """Carries the sender's published messages and changes of subscriptions to a peer, and acknowledges those that the peer
    has sent (core/pubsub/feed.py).
    """

    session: int
    run: int  # when the sender started
    to_run: int  # when the receiver started; 0 if the sender has not heard it in this session
    received: int  # so many batches
    sent_ms: float  # the monotonic clock of the sender
    batch: FeedBatch | None


# -- scripts, clients and readiness


class ShareScripts(_Request, frozen=True, tag=70):
    """Gives the receiver the texts of scripts, asks for texts by their SHA-1, or flushes its cache (core/peers/scripts.py)."""

    flush: bool  # the receiver forgets all that it has
    loaded: list[bytes]
    wanted: list[bytes]


class ScriptsReply(Answer, frozen=True, tag=71):
    texts: list[bytes]


class Connections(msgspec.Struct, array_like=True, frozen=True):
    """A filter on client connections, with the `action` to take on those that match (server/commands/connection/clients.py)."""

    action: str
    ids: list[int] | None = None  # one of these
    addresses: list[str] = []
    local_addresses: list[str] = []
    types: list[str] = []
    age_ms: int | None = None  # at least
    only_named: bool = False
    for_admin: bool = False  # P3
    users: list[bytes] = []


class AskClients(_Request, frozen=True, tag=100):
    connections: Connections


class ClientsReply(Answer, frozen=True, tag=101):
    count: int
    lines: str  # as CLIENT LIST shows them


class Standing(msgspec.Struct, array_like=True, frozen=True):
    """How well a node serves (core/gossip/readiness.py)."""

    faults: int  # severe conditions
    slots: int  # of which it reaches a majority of the owners
    stage: int
    reaches: list[NodeId]


class ReadyProbe(_Message, frozen=True, tag=51):
    """Asks whether the receiver is ready to serve clients. The answer is a `ReadyProbe` with `ready` set (R15, R16)."""

    ready: bool | None = None
    standing: Standing | None = None  # in an answer


# -- tombstones


class CheckTombstones(_Request, frozen=True, tag=15):
    """Asks an owner which of these tombstones it has on disk in the same state, or has no record for (V8)."""

    row_keys: list[bytes]
    digests: bytes  # of their records, in one string
    members: list[bytes | None] = []  # for each row: None, or the removed member if the collection itself lives

    floor: int = 0  # after quiescence: earlier frames are refused, so that none brings an old copy after this check


class CheckReply(Answer, frozen=True, tag=16):
    """Answers `CheckTombstones` with the ordinals of the tombstones that this owner agrees to drop."""

    ordinals: list[int]
    refused: int  # 0, or why there is no answer


class Quiesce(_Request, frozen=True, tag=17):
    """Asks a member to answer when all its present operations have ended (V8)."""

    stamp: int  # the member gives greater stamps from now on


class QuiesceReply(Answer, frozen=True, tag=18):
    """Says that the operations which were under way when `Quiesce` came have ended."""


class QuiesceWithout(_Request, frozen=True, tag=140):
    """Asks a member to answer when its present operations have ended, as `Quiesce` does, while the `absent` members are down.
    The member need not deliver its hints for them first (V12).
    """

    absent: list[NodeId]


class LastContact(Answer, frozen=True, tag=141):
    """Answers `QuiesceWithout`: the member's operations have ended. It also says when the member last sent a frame to an
    absent member, by the stamp and the next actor that it had then.
    """

    stamp: int
    next_actor: bytes
    wall_ms: int  # No command that the member still runs judges expiry by an earlier time.


class DropTombstones(_Request, frozen=True, tag=19):
    """Asks an owner to remove these records, if they are still the same (V8)."""

    stamp: int  # of the quiescence: receivers refuse frames from before it
    row_keys: list[bytes]
    digests: bytes
    members: list[bytes | None] = []


class DropReply(Answer, frozen=True, tag=20):
    """Answers `DropTombstones`: the records are removed, unless `refused` says why not."""

    refused: int  # 0, or why none was removed


# -- large collections


class Fetch(_Request, frozen=True, tag=21):
    """Asks for the parts of a large collection that the asking node lacks, from byte `start` (core/transfer/catch_up.py)."""

    slot: int
    row_key: bytes
    asked: bytes  # describes what it has (core/data/collections/collection_sync.py)
    start: int


class FetchReply(Answer, frozen=True, tag=22):
    """Answers a `Fetch` with one page of the parts of a large collection that the asking node lacks."""

    size: int  # of all pages together
    page: bytes
    refused: int  # 0, or why there is none


class StageChunk(_Request, frozen=True, tag=85):
    """Carries the next chunk of a large copy to an owner of the key under which the copy will be stored (V11)."""

    slot: int
    row_key: bytes
    actor: bytes  # of its versions. It names the copy
    role: str
    number: int
    chunk: CollectionChunk


class AmendStaged(_Request, frozen=True, tag=230):
    """Carries the next chunk of a large copy that is built by changing an earlier copy. An owner that lacks the earlier copy
    refuses with LACKING.
    """

    slot: int
    row_key: bytes
    actor: bytes  # of its new versions. It names the copy
    earlier: bytes  # the actor that names the earlier copy
    number: int
    chunk: Amendment


class FindStaged(_Request, frozen=True, tag=86):
    """Asks whether an owner already has the large value that `stub` describes, as a record or as a staged body. If not, the
    owner refuses with LACKING.
    """

    slot: int
    row_key: bytes
    stub: bytes


class StagedReply(Answer, frozen=True, tag=87):
    refused: int


# -- leases and consensus


class AcquireLease(_Request, frozen=True, tag=30):
    """Asks an owner for the leases of some keys, after releasing others that the sender has acquired earlier (R11). Both are
    named by their row keys.
    """

    slots: dict[bytes, int]
    released: dict[bytes, bytes]  # the checksum of what the sender has written, or b""
    stamp: int = 0  # the sender's greatest, so that the next leaseholder's time is later
    ballot: bytes = b""  # to be promised with some of the grants (R12)
    compared: dict[bytes, bytes] = {}  # for each of these: the row key of the record that its steps will use
    withdrawn: dict[bytes, bytes] = {}  # ballots that were asked for in this way, and under which nothing is proposed
    synced: list[bytes] = []  # the names in `compared` whose steps are linearizable
    receipts: dict[bytes, bytes] = {}  # Some of these names get a promise only if this row key has no record (R19).


class Granted(_Message, frozen=True, tag=31):
    """Grants the leases of these keys to the sender of an AcquireLease. Later messages with this id grant the other keys."""

    id: int
    checksums: dict[bytes, bytes]  # by row key
    refused: int = 0  # why it does not wait for some
    stamp: int = 0  # the owner's greatest
    term: int = 0  # changes whenever one of its grants ends early, also by a restart
    promised: dict[bytes, bytes] = {}  # for each grant that brings a promise: the checksum of the compared record


class ConfirmLease(_Message, frozen=True, tag=90):
    """Asks an owner to renew the sender's lease of a key, and to confirm that no other update of the key can succeed without
    seeing the sender's write (R11).
    """

    id: int
    slot: int
    row_key: bytes
    written: bytes  # the checksum; b"": it only renews, and needs no answer


class ConfirmReply(Answer, frozen=True, tag=91):
    confirms: bool


class BarrierRequest(_Message, frozen=True, tag=111):
    """Asks an owner to answer when it has acknowledged its earlier writes in these slots, and to give later writes there
    greater stamps than `stamp` (R11).
    """

    id: int
    stamp: int
    slots: list[int]


class BarrierReply(_Message, frozen=True, tag=112):
    """Says that the sender has acknowledged its earlier writes in the slots of a `BarrierRequest`."""

    id: int


class Wanted(_Message, frozen=True, tag=92):
    """Tells a node that keeps the lease `name` that another node is waiting for this lease (R12)."""

    name: bytes


class _AboutStep(_Request, frozen=True):
    slot: int
    scope: int  # of the level (R10)
    name: bytes  # the row key under which the group is leased
    ballot: bytes
    keeps: bool  # the sender keeps its lease until it is wanted


class PrepareStep(_AboutStep, frozen=True, tag=93):
    """The Paxos prepare of a step (R12). It asks an owner to promise a ballot, and to say which of these records differ from
    its own. With NO_BALLOT, the owner only compares the records.
    """

    settled: bytes  # the greatest that the sender knows
    row_keys: list[bytes]
    checksums: list[bytes]
    only_reads: bool  # no changes will follow. An owner whose log has failed may answer, too
    is_synced: bool = False  # the steps are linearizable (R7)


class AcceptStep(_AboutStep, frozen=True, tag=94):
    """The Paxos accept of one or more steps (R12). It carries their changes as a chunk, or b"" if there are none."""

    stamp: int
    changes: bytes
    is_chosen: bool = False  # if the receiver accepts them. Then it also takes them as a Write with this id
    must_tell: bool = False  # the receiver may forget this ballot only when all owners have heard of it
    is_synced: bool = False  # the vote counts when it is on the disk


class AcceptSteps(_Request, frozen=True, tag=97):
    """The Paxos accept for several groups at once: the owner accepts one change for each group, or none at all.

    This owner's vote completes the majority, so it also applies the changes, as a `Write` with this id. If a change decides a
    two-phase commit, the changes of the committed intents may follow it in the chunk (R17).
    """

    stamp: int
    names: list[bytes]
    ballots: list[bytes]
    chunk: bytes
    is_synced: bool = False  # as in AcceptStep
    with_receipts: tuple[int, ...] = ()  # The receipts of the changes at these ordinals follow all changes (R19).


class StepVote(Answer, frozen=True, tag=95):
    refused: int = 0
    ballot: bytes = NO_BALLOT  # the last that it has accepted; with OUTBID, that it has promised
    changes: bytes = b""  # of that ballot, unless they are settled
    differing: list[int] = []  # ordinals of the compared records
    has_doubt: bool = False  # it has not heard how an earlier ballot has ended
    crossing: bytes = NO_BALLOT  # of an open step in the other lane, whose leaseholder is in the same data centre
    is_logged: bool = True
    # The row keys and the records of plain SETs that the accepted changes have not seen (R11).
    passed: tuple[tuple[bytes, bytes], ...] = ()


class StepQuestions(_Message, frozen=True, tag=98):
    """Carries several prepares and accepts of one turn together, such as those of a step across groups (R17). Each of them
    gets its own vote.
    """

    id: int
    questions: list[PrepareStep | AcceptStep]  # either all are synced, or none is


class BulkGroup(msgspec.Struct, array_like=True, gc=False):
    name: bytes
    slot: int
    row_keys: list[bytes]
    checksums: list[bytes]
    intent: bytes | None  # None: the group is only checked. b"": it gets only a promise


class LockGroups(_Request, frozen=True, tag=102):
    """Asks an owner to lock these groups and to accept their intents, either all at once or none (R17).

    The owner does not wait for a group. If any is in use, or its records differ from the sender's, the owner's `StepVote`
    names that group in `differing`.
    """

    stamp: int
    ballot: bytes  # which the sender has promised for them
    groups: list[BulkGroup]
    scope: int = 0
    is_synced: bool = False


class RenewGroups(_Message, frozen=True, tag=153):
    ballots: list[bytes]


class UnlockGroups(_Message, frozen=True, tag=103):
    ballot: bytes
    names: list[bytes]
    is_settled: bool  # a majority has stored their intents, or these will never commit
    may_lack: bool = True  # They have committed, and the receiver may not have stored them yet (R21).


class StepVotes(Answer, frozen=True, tag=99):
    votes: list[StepVote]


class SettledStep(NamedTuple):
    name: bytes
    slot: int
    scope: int
    ballot: bytes


class Settled(_Message, frozen=True, tag=96):
    """Tells an owner that a majority has the changes of these steps as ordinary records. If `id` is not 0, the owner logs
    that fact, and answers with a StepVote.
    """

    id: int
    steps: list[SettledStep]
    hands_over: bool = False  # the receiver is a new owner, and has to remember them (T4)


# -- blocked commands


class Line(NamedTuple):
    """The blocked commands of one node that wait for one key (core/updates/waiters.py)."""

    slot: int
    row_key: bytes
    role: str  # the content type of the collection
    ticket: int  # of the first: the stamp of its arrival
    length: int


class Awaiting(_Message, frozen=True, tag=60):
    """Tells an owner for which of its keys the sender has blocked commands, with one `Line` for each key."""

    lines: list[Line]
    digest: int = 0  # of all of them; it asks whether the receiver has the same
    question: int = 0  # if it has, this also asks for the streams that do not end where their lines wait


class Wake(_Message, frozen=True, tag=61):
    """Tells a node that the first blocked command of each `Line` may try again."""

    lines: list[Line]
    digest: int = 0  # of an Awaiting, if the sender has the same lines
    question: int = 0  # of that Awaiting
    moved: list[bytes] = []  # the row keys that answer it


# -- reports of a member about itself and its keys


class Silent(_Message, frozen=True, tag=120):
    """Tells the members that `node` answers none of the operations that the sender forwards to it (core/peers/silence.py)."""

    node: NodeId


class SlowDisk(_Message, frozen=True, tag=160):
    """The syncs of the sender are slow (core/local/slow_members.py)."""

    sync_ms: int


class NextMove(_Message, frozen=True, tag=121):
    """Tells the other new owners which phase of its slot moves the sender is ready for after the document of this epoch, so
    that one proposal can cover them all (core/rebalancing/scheduler.py).
    """

    epoch: int
    step: str


class BusySlots(_Message, frozen=True, tag=110):
    """The sender is running long steps in these slots (core/local/long_steps.py)."""

    slots: list[int]
    slowness: float = 1.0  # The sender prolongs its own timeouts by this factor (B3).


class KeyCounts(_Message, frozen=True, tag=75):
    """Asks an owner to count its keys, or carries the owner's counts back (core/keyspace/key_counts.py)."""

    buckets: dict[int, tuple[int, int, int]] | None = None  # None in a question, and empty in an answer
    id: int = 0
    epoch: int = 0
    # These three are unused, and keep the positions of the later fields (T6).
    down: list[bytes] = []
    numbers: list[int] = []
    counts: dict[int, tuple[int, int, int, int, int]] = {}
    sampled: list[int] = []  # in a question: the numbers of the buckets
    # In an answer: a `Report` of core/keyspace/census.py.
    sets: list[int] = []
    samples: dict[int, dict[int, tuple[tuple[int, int, int, int, int], int, int]]] = {}
    waits: bool = False  # The owner first lets its pending transactions end (R21).


class BackupStage(_Message, frozen=True, tag=76):
    """An obsolete message, which the receiver ignores. A node of 0.9.0 sends it if its snapshot begins too late, and a
    message of an unknown type would end the link (T6).
    """

    backup: str
    stage: int | None = None


# -- transactions


# An ORDER is for a participant (core/transactions/orders.py), and a WATCH is about the keys that match a pattern. RELEASE
# says that the transaction has committed.
ABORT, RELEASE, ALIVE, WATCH, ORDER = 4, 5, 6, 8, 9
WORKING = "WORKING"  # A reply with this code only says that the real one is still to come.


class ParticipantRequest(_Message, frozen=True, tag=122):
    """A request from the coordinator of a step across groups to the leaseholder of one of these groups (core/transactions/)."""

    id: int
    stamp: int
    kind: int
    decision: bytes  # its key
    began: int = 0  # This field, `key` and `level` are unused, and keep the positions of the others (T6).
    bucket: int = 0
    key: bytes = b""
    level: bytes = b""
    commands: bytes = b""


class ParticipantReply(Answer, frozen=True, tag=123):
    stamp: int
    code: str  # of an error, whose text is the data
    data: bytes


class GroupLock(msgspec.Struct, array_like=True):
    """The groups that a transaction locks at one owner, by their hashes (core/local/locked_groups.py)."""

    names: set[int]
    exclusive: set[int]  # The other names are shared with transactions that only read them.
    delays_sets: bool


class TakeLock(_Message, frozen=True, tag=150):
    """Asks an owner to lock some groups for a transaction (R20). If `lock` is None, it renews the transaction's lock."""

    id: int
    decision: bytes
    lock: GroupLock | None


class LockStands(_Message, frozen=True, tag=151):
    """Answers a `TakeLock`, and says whether the lock still waits in the owner's queue. If not, it is held, or it had lapsed
    before a renewal. For a queued lock, another message with the id 0 follows once the lock is held.
    """

    id: int
    decision: bytes
    is_queued: bool


class EndLock(_Message, frozen=True, tag=152):
    decision: bytes


# -- room, slots and healing


class BucketFull(_Message, frozen=True, tag=124):
    """Tells the members whether a bucket has reached its quota, by the sender's count (core/keyspace/quotas.py)."""

    bucket: int
    incarnation: bytes  # as row keys begin
    quota_mb: int
    is_full: bool


class EvictedUpto(_Message, frozen=True, tag=271):
    """Tells a peer, for each `memory` bucket, the greatest stamp that an evicted record may have had
    (core/local/eviction_marks.py).
    """

    epoch: int
    marks: dict[bytes, int]  # by the prefix of the bucket's row keys


class EvictedCopy(_Message, frozen=True, tag=304):
    """Names an outdated record that the sender has evicted. An owner with the same record evicts it, too (S7)."""

    slot: int
    row_key: bytes
    checksum: bytes


class DiskReport(_Message, frozen=True, tag=170):
    """Tells how full the sender's disk is (core/keyspace/full_disks.py)."""

    level: int
    volume: bytes  # It names the file system. Members that share one add up the two numbers.
    reserve_bytes: int
    stored_bytes: int
    can_free: bool = False  # The sender has flushed data there, which it erases when the room gets short (S13).


class NameSlots(_Message, frozen=True, tag=195):
    """Says that a client takes the receiver as the primary of these slots (core/keyspace/named_slots.py)."""

    slots: bytes  # It has a bit for each slot, the lowest first.


class Absence(_Message, frozen=True, tag=171):
    """Tells the first live member which members are down, while healing is on (core/rebalancing/healer.py)."""

    epoch: int
    absent: list[NodeId]
    absent_ms: float  # The sender has run for so long since exactly these were down.
    claims: dict[NodeId, bool]  # Empty nodes ask for the places of these. True means at the address of that member.
    room_bytes: int  # The disk of the sender has so much free space above its reserve.
    used_bytes: int  # This is what it stores and reserves.


# -- client tracking


ANY_BUCKET = -1


class Watch(_Message, frozen=True, tag=125):
    """Asks an owner to report the next change of these keys (core/tracking/). Without keys, it is answered at once."""

    session: int
    number: int  # from 1 on, in each session
    watch: int  # the number that the reports on these keys will have
    wall_ms: int
    row_keys: list[bytes]
    prefixes: dict[int, list[bytes]] | None = None  # by bucket. They replace the earlier ones


class KeyChange(NamedTuple):
    row_key: bytes
    watch: int
    # That of the new record, or empty if the key has expired or is no longer watched. For `OF_EXPIRY`, it is the time.
    checksum: bytes


class Changed(_Message, frozen=True, tag=126):
    session: int
    number: int  # from 1 on. 0: the owner has missed a `Watch` of this session
    received: int  # the number of the last `Watch`
    changes: list[KeyChange]


# -- encoding


def _tagged(base: type[_Message]) -> list[type[_Message]]:
    below = [each for subclass in base.__subclasses__() for each in _tagged(subclass)]
    return [base, *below] if base.__struct_config__.tag else below


Message: TypeAlias = _Message | PaxosMessage
ANY_MESSAGE: Any = reduce(or_, _tagged(_Message), PaxosMessage)  # the same as a union of all types, for decoders

_message_encoder = msgspec.msgpack.Encoder(enc_hook=encoded)
_message_decoder: msgspec.msgpack.Decoder[Message] = msgspec.msgpack.Decoder(ANY_MESSAGE)
_encode = _message_encoder.encode
decode = _message_decoder.decode  # for the body of a frame


def encode_large(write: Write) -> LargeFrame:
    """Encodes a write as several buffers, so that its large chunk is not copied."""
    body = _encode(msgspec.structs.replace(write, chunk=b""))
    tail = _encode(write.owner) + _encode(write.span)
    return LargeFrame(body[: -len(tail) - len(_encode(b""))], bytes_header(write.chunk), write.chunk, tail)


def encode(message: Message) -> bytes:
    """Encodes a message for sending to a peer, with its length and a checksum in front."""
    return frame(_encode(message))
