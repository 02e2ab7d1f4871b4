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
    epoch: int  # the epoch of a topology in which the node is still a member
    members: tuple[str, ...] = ()  # These are the node's members, if it runs `--processes`.


def decode_drain(text: str, place: str) -> Drain | None:
    """Decodes a drain's note, or returns None for an empty text. Raises StartError, naming its `place`, if it is damaged."""
    try:
        return msgspec.json.decode(text, type=Drain) if text else None
    except MALFORMED as error:
        raise StartError(f"{place} is damaged, so delete it: {error}") from error


class Inventory(NamedTuple):
    """What a provider runs."""

    nodes: list[str]  # their names as members, or the first labels of their hosts; the last one is drained first
    drain: Drain | None


class Provider(Protocol):
    """Starts and stops nodes. All methods raise StartError if they fail. `inventory` is called before each of the others."""

    def inventory(self) -> Inventory: ...

    def add(self, count: int) -> None:
        """Starts `count` empty nodes, which join the cluster, and deletes the note of any drain."""

    def note_drain(self, drain: Drain) -> None:
        """Stores the note that a node is being drained, and so replaces any earlier note."""

    def release(self, node: str) -> None:
        """Stops a node that has left, and deletes its disk and then the note of its drain. It may be repeated after a crash."""
