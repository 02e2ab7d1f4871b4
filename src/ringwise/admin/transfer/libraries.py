"""Libraries of functions. They are imported like the keys of one more bucket: the name is the key, and the code its value.

So the importer's rules and its journal hold for them, too.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from sys import maxsize
from typing import Any

from ringwise.admin.node_client import DECISION_TIMEOUT_S, NodeClient, NodeError
from ringwise.admin.transfer.entry import Entry, Limits, Rules, Unwritten, Version

LABEL = "(libraries)"  # their bucket in the journal; no real bucket can have this name
LIMITS = Limits(maxsize, maxsize, maxsize)  # the cluster checks the size of all libraries together
LIST = (b"FUNCTION", b"LIST", b"WITHCODE")


def libraries_in(reply: Any) -> list[tuple[bytes, bytes]]:
    """Returns the name and the code of each library in a reply to FUNCTION LIST WITHCODE, in RESP2 or RESP3."""
    maps = [each if isinstance(each, dict) else dict(zip(each[::2], each[1::2], strict=True)) for each in reply]
    return [(each[b"library_name"], each[b"library_code"]) for each in maps]


class LibrarySource:
    """The `Source` for pairs of name and code. A name may repeat, since each primary of a Redis Cluster has its own libraries. If
    the codes differ, that library is refused.
    """

    def __init__(self, libraries: Iterable[tuple[bytes, bytes]]) -> None:
        self._entries: dict[bytes, Entry] = {}
        for name, code in sorted(set(libraries)):
            if name in self._entries:
                self._entries[name] = Entry(name, refusal="the primaries have different code; load the same on all")
            else:
                self._entries[name] = Entry(name, [Version("string", code)])

    def buckets(self) -> dict[str, Rules]:
        return {LABEL: {}}

    def count(self) -> int:
        return len(self._entries)

    def pages(self, bucket: str) -> Iterator[list[bytes]]:
        yield list(self._entries)

    def read(self, bucket: str, keys: list[bytes]) -> Iterator[Entry]:
        return (self._entries.get(name, Entry(name)) for name in keys)

    def missing(self, bucket: str, keys: list[bytes]) -> list[bytes]:
        return [name for name in keys if name not in self._entries]


class ClusterLibraries:
    """The cluster's libraries of functions as the `Target` of an import. All methods raise CallError."""

    label = LABEL
    incarnation = ""

    def __init__(self, node: NodeClient) -> None:
        self._node = node

    def all(self) -> list[tuple[bytes, bytes]]:
        """Returns the name and the code of each library in the cluster."""
        return libraries_in(self._node.call(*LIST, timeout_s=DECISION_TIMEOUT_S))

    def pages(self) -> Iterator[list[bytes]]:
        return LibrarySource(self.all()).pages(LABEL)

    def read(self, keys: list[bytes]) -> Iterator[Entry]:
        return LibrarySource(self.all() if keys else ()).read(LABEL, keys)

    def write(self, changes: list[tuple[Entry, Entry]], *, overwrites: bool) -> dict[bytes, Unwritten]:
        """Loads, replaces or deletes libraries, and returns the reason for each refused change. It retries refused changes as
        long as others succeed, because a function may have moved to another library.
        """
        while True:
            refusals = {new.key: Unwritten(reason) for old, new in changes if (reason := self._write(old, new))}
            if len(refusals) == len(changes):
                return refusals
            changes = [(old, new) for old, new in changes if new.key in refusals]

    def _write(self, old: Entry, new: Entry) -> str:
        """Loads or replaces a library, or deletes it if `new` has no versions. Returns why the cluster refuses that, or ""."""
        load = [b"LOAD", b"REPLACE"] if old.versions else [b"LOAD"]
        words: list[Any] = [*load, new.versions[0].value] if new.versions else [b"DELETE", new.key]
        try:
            self._node.call("FUNCTION", *words, timeout_s=DECISION_TIMEOUT_S)
        except NodeError as error:
            if not error.reason.startswith("ERR "):
                raise
            return error.reason.removeprefix("ERR ")
        return ""
