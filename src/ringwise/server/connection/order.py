"""The order of the commands of a connection: they begin as they came, and run side by side.

A command waits only if it could overtake an earlier one:

* B1: it writes a key with an unanswered read, which it could pass by way of a third node.
* V5: one of its keys has an unanswered SET, which an earlier write may hide until then. Only a plain SET need not wait.
* B2: one of its keys has an unfinished step or plan, or an earlier command holds back all others.
* It is a *barrier*, such as WAIT or PUBLISH, and waits until everything before it is answered.
* It hands work over, or deletes a key, and certain earlier writes are unanswered (waves.py).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Protocol

from ringwise.core.cluster.hash_tags import HASHTAG, tag_of
from ringwise.wire.resp import Request

ALL_KEYS = b""  # In `Order.updating`, this holds back all commands. No real key is empty.


class Batch(Protocol):
    replies: list[bytes | None]  # empty once they are sent


class Row(Protocol):
    """Has what the ordering needs to know of a command's row in the command table (execute/call.py)."""

    name: str
    barrier: bool
    only_reads: bool
    is_script: bool

    def keys_of(self, arguments: Request) -> list[bytes]: ...


class Order:
    """The keys that a connection is reading, setting and updating. A plain GET or SET uses the fields directly."""

    __slots__ = ("reading", "setting", "updating")

    def __init__(self) -> None:
        self.reading: dict[bytes, Batch] = {}  # by key: the last batch that reads it
        self.setting: dict[bytes, tuple[Batch, int]] = {}  # by key: the reply slot of its last SET
        self.updating: set[bytes] = set()  # keys of unfinished steps and plans

    def admits(self, command: Row, line: Request, batch: Batch, is_first: bool) -> bool:
        """Returns whether a command may begin now. If it is a read, this also notes that `batch` is reading its keys. The
        caller has already checked `follows_update`. `is_first` says that all earlier commands are answered.
        """
        if command.barrier and not is_first:
            return False
        if command.only_reads:
            for key in command.keys_of(line):
                self.reading[key] = batch
            return True
        return not (self.reading and self.follows_read(command, line))

    def follows_read(self, command: Row, line: Request) -> bool:
        """Returns whether an earlier read of one of the command's keys has an unsent reply. A MULTI or a script may use any
        key, so every such read counts for them.
        """
        keys = self.reading if command.is_script or command.name == "multi" else command.keys_of(line)
        return any(batch.replies for batch in map(self.reading.get, keys) if batch is not None)

    def is_setting(self, keys: Iterable[bytes]) -> bool:
        """Returns whether any of these keys has an unanswered SET."""
        slots = filter(None, map(self.setting.get, keys))
        return any(batch.replies and batch.replies[index] is None for batch, index in slots)

    def follows_update(self, command: Row | None, line: Request) -> bool:
        """Returns whether a command has to wait for an unfinished update. A script may also use keys of its group that it has not
        declared (R12), so hash tags make scripts and other commands wait for each other.
        """
        updating = self.updating
        if command is None or ALL_KEYS in updating or not updating:
            return ALL_KEYS in updating
        keys = command.keys_of(line)
        if command.name == "multi" or (command.is_script and (not keys or HASHTAG in b"".join([*keys, *updating]))):
            return True
        for key in keys:  # noqa: SIM110 - faster than `any`
            if key in updating or (HASHTAG in key and tag_of(key) in updating):
                return True
        return False

    def forget_sent(self) -> None:
        """Forgets the reads and SETs whose replies have been sent."""
        for key in [key for key, batch in self.reading.items() if not batch.replies]:
            del self.reading[key]
        for key in [key for key, (batch, _) in self.setting.items() if not batch.replies]:
            del self.setting[key]
