"""The results of calls. Values and contexts are bytes."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum


class Unread(Enum):
    """The default of `seen`, which None cannot be: that is the reply for a missing key."""

    UNREAD = "unread"

    def __repr__(self) -> str:
        return self.name


UNREAD = Unread.UNREAD


@dataclass(frozen=True, slots=True)
class Sibling:
    """One of the versions of a key that live side by side."""

    value: bytes
    version: str
    stamp: int  #: A timestamp of the hybrid clock, which is only good for comparing.
    ttl: float | None  #: The seconds left to live, or None for ever.
    content_type: str
    flags: int


@dataclass(frozen=True, slots=True)
class Reply:
    """A key as a read shows it. The first of the `siblings` is the one that GET shows, which is usually the newest, and
    properties such as `value` are its own. The others follow from the newest to the oldest.
    """

    siblings: tuple[Sibling, ...]
    context: bytes  #: A token of what was seen. A put with it replaces exactly these siblings.
    clock: str = ""  #: The context in readable form, such as "n1:2 n3:1". It is empty if `resolve` has just merged.

    @property
    def value(self) -> bytes:
        """Returns the value of the first sibling."""
        return self.siblings[0].value

    @property
    def text(self) -> str:
        """Returns the value of the first sibling, decoded as UTF-8."""
        return self.value.decode()

    @property
    def version(self) -> str:
        """Returns the version of the first sibling."""
        return self.siblings[0].version

    @property
    def ttl(self) -> float | None:
        """Returns the seconds to live of the first sibling."""
        return self.siblings[0].ttl

    @property
    def content_type(self) -> str:
        """Returns the content type of the first sibling."""
        return self.siblings[0].content_type

    @property
    def flags(self) -> int:
        """Returns the flags of the first sibling."""
        return self.siblings[0].flags

    @property
    def conflict(self) -> bool:
        """Returns whether the key has several siblings."""
        return len(self.siblings) > 1


@dataclass(frozen=True, slots=True)
class Written:
    """The state of a key after a write.

    If `siblings` is above 1, or above 0 after a delete, there is a version that the writer has not seen. `context` is None
    then, since it would cover that version too, so read before the next put. `overtaken` says that the key had been written
    or deleted after the context of this put was read, and that the put was applied all the same.
    """

    version: str | None
    siblings: int
    context: bytes | None
    overtaken: bool = False
