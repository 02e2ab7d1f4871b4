"""The interface of a provider, which starts and stops the nodes for the autoscaler."""

from __future__ import annotations

from typing import NamedTuple, Protocol

import msgspec

from ringwise.runtime.settings import StartError
from ringwise.wire.frame import MALFORMED


class Drain(msgspec.Struct, frozen=True):
    """The note that the autoscaler lets a node leave. The provider stores it, so it outlives the autoscaler."""

    node: str
    cluster: str
    epoch: int  # of a topology in which the node is still a member
    members: tuple[str, ...] = ()  # These are the node's members, if it runs `--processes`.


def decode_drain(text: str, place: str) -> Drain | None:
    """None for an empty text. Raises StartError, which names the `place` of the text."""
    try:
        return msgspec.json.decode(text, type=Drain) if text else None
    except MALFORMED as error:
        raise StartError(f"{place} is damaged, so delete it: {error}") from error


class Inventory(NamedTuple):
    """What a provider runs."""

    nodes: list[str]  # their names as members, or the first labels of their hosts; the last one is drained first
    drain: Drain | None


class Provider(Protocol):
    """All methods raise StartError. `inventory` is called before each of the others."""

    def inventory(self) -> Inventory: ...

    def add(self, count: int) -> None:
        """Starts empty nodes, which join the cluster. Deletes the note of a drain."""

    def note_drain(self, drain: Drain) -> None:
        """Stores the note, in the place of an earlier one."""

    def release(self, node: str) -> None:
        """Stops a node that has left, deletes its disk, and deletes the note last. It may be repeated after a crash."""
