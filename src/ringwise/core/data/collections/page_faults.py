"""How work on a collection ends if it cannot have a stored page: not at once (B4), or not at all (S4)."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar

from ringwise.core.errors import Busy, Failure, RecordDamaged

may_wait: ContextVar[bool] = ContextVar("may_wait", default=True)


def without_waiting[*Ts, T](work: Callable[[*Ts], T], *arguments: *Ts) -> T:
    """Calls `work` with the arguments, and returns its result. Raises PageCold if the work would have to wait for the disk."""
    # hot path
    token = may_wait.set(False)
    try:
        return work(*arguments)
    finally:
        may_wait.reset(token)


class PageCold(BaseException):
    """Aborts work that needs a page from the disk, but cannot wait. A worker calls `read`, and the work then begins again."""

    def __init__(self, read: Callable[[], object]) -> None:
        self.read = read


class PageUnreadable(Exception):
    """A stored page cannot be read. The store has noted the fault already, so the caller only has to give up or begin again.

    The class does not derive from `Failure`, because a script or a MULTI would go on after a `Failure`.
    """

    def __init__(self, reason: str, head_key: bytes, is_lasting: bool) -> None:
        super().__init__(reason)
        self.head_key = head_key  # the storage key of the collection
        self.is_lasting = is_lasting  # else the disk may still give the right bytes

    @property
    def failure(self) -> Failure:
        """Returns the error that a client gets for this fault."""
        return RecordDamaged(str(self))


class Unpurged(PageUnreadable):
    """The pages are intact, but the collection cannot be read in bounded memory until the node has dropped its deleted or
    expired members (S10).
    """

    def __init__(self, head_key: bytes, has_members: Callable[[], bool]) -> None:
        message = (
            "the members that a concurrent write or an expiry has ended are being removed; try again. "
            "Except after a DEL, this needs all owners of the key"
        )
        super().__init__(message, head_key, False)
        self.has_members = has_members  # False if a sample shows none

    @property
    def failure(self) -> Failure:
        return Busy(str(self))
