"""The identity of a data directory, and the proof that nothing in it was lost (V2, T3).

A node *is* its directory: six random bytes, drawn when the directory was empty. The dots of its writes also have an
*incarnation*: four random bytes, drawn again at each start that is not *proven complete*. So if the end of the log is lost,
no later write gets the dot of a lost one.

A start is proven complete if three things are true: a clean stop has noted the end of the commit log, the log ends there, and
the file with this note is the one that the stop wrote, by its inode and time of change. The note is removed, durably, before
the first write of a run. So there is none after a crash, after a failed sync, or in a directory that was restored from a
copy, whether the copy was made while the node ran or after a clean stop. A snapshot of a whole file system restores the same
inode. Peers refuse it if they have stored a later disk mark of its member (T9), but a member that reaches no majority makes none.
So the operator voids the note, with `ringwise recover --snapshot` or by removing the file `original`.

After a clean stop, key epochs go on, and a new incarnation begins with 1. So they need not be stored meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Annotated, NamedTuple

import msgspec
from xxhash import xxh3_64_hexdigest

from ringwise.core.data.record import UNDECODABLE
from ringwise.storage.disk import Disk
from ringwise.storage.errors import DataLost, ForeignDirectory, LogMissing, UnknownFormat
from ringwise.storage.log.commitlog import check_segments, segments_of

FORMAT = 2  # 1 had collections in the general form of records
NODE_BYTES = 6
INCARNATION_BYTES = 4

TOPOLOGY_FILE = "topology"
NAMED_SLOTS_FILE = "slots"  # core/keyspace/named_slots.py
TASK_NOTES_FILE = "restored"  # core/transfer/task_notes.py
_FILE = "identity"
_ORIGINAL = "original"  # the fingerprint of the identity file that a clean stop wrote
_CHECKSUM = b',"checksum":"%b"}'  # the last field
_Hex = Annotated[str, msgspec.Meta(pattern=r"\A([0-9a-f]{2})*\Z")]
# Earlier versions wrote only these fields, and no checksum.
_UNCHECKED_FIELDS = {"format", "node", "name", "cluster", "incarnation", "next_epoch", "clean", "former"}


class _Format(msgspec.Struct):
    format: int


class _Content(_Format):
    """The content of the identity file. It is JSON, so that an operator can read it."""

    node: Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{12}\Z")]
    name: str
    cluster: _Hex = ""
    incarnation: _Hex = ""
    next_epoch: int = 1
    clean: int | None = None  # the end of the commit log at a clean stop
    former: bool = False  # The node is no member of its cluster any more.
    durable: int = 0  # the end of the commit log at the last start


class Summary(NamedTuple):
    name: str
    is_member: bool  # of a cluster, as far as the node knows
    is_former: bool  # the node has left, or was removed or replaced


def summary_of(directory: Path) -> Summary:
    """Returns the node's name and membership from a directory's identity file, even while the node runs.

    Without a readable file, the name is empty, and the node is neither a member nor a former member.
    """
    try:
        content = msgspec.json.decode((directory / _FILE).read_bytes(), type=_Content)
    except (OSError, *UNDECODABLE):  # a node that starts there says what is wrong
        return Summary("", False, False)
    return Summary(content.name, bool(content.cluster) and not content.former, content.former)


class Identity:
    """The identity file of a data directory. Call `begin` before the process's first write, and `stopped` after its last sync."""

    def __init__(self, disk: Disk, content: _Content) -> None:
        self._disk = disk
        self._content = content

    @property
    def node(self) -> bytes:
        return bytes.fromhex(self._content.node)

    @property
    def name(self) -> str:
        """Returns the node's name, or "" if it has none yet. A node that joins without a name gets one from the cluster."""
        return self._content.name

    @property
    def cluster(self) -> bytes:
        """Returns the id of the node's cluster, or b"" until the node has founded or joined a cluster."""
        return bytes.fromhex(self._content.cluster)

    @property
    def incarnation(self) -> bytes:
        return bytes.fromhex(self._content.incarnation)

    @property
    def next_epoch(self) -> int:
        return self._content.next_epoch

    def check_log(self) -> None:
        """Raises LogMissing if the node has run before, and lacks the newest files of its log. Call it before the log opens."""
        if self._content.incarnation:
            check_segments(self._disk)

    def check_log_end(self, log_end: int) -> None:
        """Raises LogMissing if the log, which now ends at `log_end`, is shorter than at the last start or clean stop."""
        content = self._content
        if content.clean is not None and log_end < content.clean:
            raise LogMissing(f"the commit log ends at position {log_end}; at the last stop that was {content.clean}")
        if log_end < content.durable:
            raise LogMissing(f"the commit log ends at position {log_end}; at the last start that was {content.durable}")

    def begin(self, log_end: int, rng_bytes: Callable[[int], bytes]) -> bool:
        """Records a start with a log that ends at `log_end`. Raises LogMissing if the log has become shorter.

        Returns whether the start is proven complete. If it is not, the node gets a new incarnation.
        """
        content = self._content
        self.check_log_end(log_end)
        content.durable = log_end
        complete = content.clean == log_end and self._is_original()
        if not complete:
            content.incarnation = rng_bytes(INCARNATION_BYTES).hex()
            content.next_epoch = 1
        content.clean = None
        self.save()
        return complete

    def forget_log(self) -> None:
        """Makes the next start accept a shorter log, and draw a new incarnation (T8)."""
        self._content.clean = None
        self._content.durable = 0
        self.save()

    def forget_stop(self) -> None:
        """Makes the next start draw a new incarnation. Call it if the directory was set back to an earlier state."""
        if _ORIGINAL in self._disk.names():
            self._disk.replace(_ORIGINAL, b"")

    def joined(self, cluster: bytes, name: str) -> None:
        """Stores the node's cluster and its name there. The directory can never belong to another cluster afterwards."""
        assert self.cluster in (b"", cluster)
        self._content.cluster = cluster.hex()
        self._content.name = name
        self.save()

    def end_membership(self) -> None:
        """Notes that the node has left its cluster, or was removed or replaced, so that it is not started again."""
        self._content.former = True
        self.save()

    def stopped(self, log_end: int, incarnation: bytes, next_epoch: int) -> None:
        """Records a clean stop: the log is durable up to `log_end`, and no write follows.

        It also stores `incarnation` and `next_epoch`, with which the next start goes on making unique dots (V2).
        """
        self._content.clean = log_end
        self._content.incarnation = incarnation.hex()
        self._content.next_epoch = next_epoch
        self.save()
        self._disk.replace(_ORIGINAL, self._disk.fingerprint(_FILE))

    def save(self) -> None:
        self._disk.replace(_FILE, with_checksum(msgspec.json.encode(self._content)))

    def _is_original(self) -> bool:
        """Returns whether the identity file is the very file that the last clean stop wrote, and not a copy."""
        return _ORIGINAL in self._disk.names() and self._disk.read(_ORIGINAL) == self._disk.fingerprint(_FILE)


def with_checksum(fields: bytes) -> bytes:
    """Adds a checksum as the last field of a JSON object. Without it, a flipped bit could give another node's identity."""
    return fields[:-1] + _CHECKSUM % xxh3_64_hexdigest(fields).encode()


def open_identity(disk: Disk, name: str, rng_bytes: Callable[[int], bytes]) -> Identity:
    """Returns the directory's identity as `read_identity` does, but creates a new identity in an empty directory.

    Without an identity file, it raises DataLost if there is a commit log, and ForeignDirectory if there are other files.
    """
    names = disk.names()
    if _FILE not in names:
        if segments_of(disk):
            raise DataLost(f"the file {_FILE} is missing")
        if names:
            raise ForeignDirectory(
                f"the data directory holds {names[0]}, but no identity of a node: it belongs to another program"
            )
        identity = Identity(disk, _Content(FORMAT, rng_bytes(NODE_BYTES).hex(), name))
        identity.save()
        return identity
    return read_identity(disk, name)


def read_identity(disk: Disk, name: str = "") -> Identity:
    """Returns the stored identity, and writes nothing. `name` is the expected name of the node, and "" accepts any.

    Raises ForeignDirectory if the file is from another node or program, OSError if it is missing, DataLost if it is damaged, and
    UnknownFormat.
    """
    data = disk.read(_FILE)
    try:
        written = msgspec.json.decode(data, type=_Format).format
        if written != FORMAT:
            raise UnknownFormat("the data directory", written, FORMAT)
        content = msgspec.json.decode(data, type=_Content)
        is_unchecked = msgspec.json.decode(data).keys() <= _UNCHECKED_FIELDS
    except UNDECODABLE as error:
        if segments_of(disk):
            raise DataLost(f"the file {_FILE} is damaged ({error})") from error
        raise ForeignDirectory(f"the file {_FILE} of the data directory is not from Ringwise: {error}") from error
    if not is_unchecked and data != with_checksum(data.rpartition(b",")[0] + b"}"):
        raise DataLost(f"the file {_FILE} is damaged (its checksum does not match)")
    if name and content.name not in ("", name):
        raise ForeignDirectory(f"the data directory belongs to node {content.name}, not to {name}")
    return Identity(disk, content)
