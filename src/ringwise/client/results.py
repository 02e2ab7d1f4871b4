"""The results of calls. Values and contexts are bytes."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Sibling:
    """One of the versions of a key that live side by side."""

    value: bytes
    version: str
    stamp: int  # of the coordinator's hybrid clock; only good for comparing
    ttl: float | None  # seconds left; None: for ever
    content_type: str
    flags: int


@dataclass(frozen=True, slots=True)
class Reply:
    """A key as a read shows it. `siblings` are ordered newest first, and properties such as `value` are those of the newest
    sibling.
    """

    siblings: tuple[Sibling, ...]
    context: bytes  # what was seen: a put with it replaces exactly these siblings
    clock: str = ""  # the context in readable form, such as "n1:2 n3:1"; empty if `resolve` has just merged

    @property
    def value(self) -> bytes:
        return self.siblings[0].value

    @property
    def text(self) -> str:
        """Returns the value of the newest sibling, decoded as UTF-8."""
        return self.value.decode()

    @property
    def version(self) -> str:
        return self.siblings[0].version

    @property
    def ttl(self) -> float | None:
        return self.siblings[0].ttl

    @property
    def content_type(self) -> str:
        return self.siblings[0].content_type

    @property
    def flags(self) -> int:
        return self.siblings[0].flags

    @property
    def conflict(self) -> bool:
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
