"""The errors of the client. All are `RingwiseError`; the class says whether a call may be repeated.

| class              | was the write applied? | what to do                                             |
| ------------------ | ---------------------- | ------------------------------------------------------ |
| `Refused`          | certainly not          | what the message says; sending it again is safe        |
| `ConnectionFailed` | certainly not          | see that a node is up; sending it again is safe        |
| `TimedOut`         | no (see `WriteTimedOut`) | ask again, or with a longer `timeout=`               |
| `UnknownOutcome`   | perhaps                | read before writing again, unless twice does no harm   |
| `WriteTimedOut`    | perhaps                | as `UnknownOutcome`; it is a `TimedOut` too            |
| `StillConflicting` | siblings stand         | others kept writing: merge again later                 |
| `LockTaken`        | no                     | wait longer for the lock, or do without                |
| `PartialFailure`   | see `.errors`          | for each, as above; `.results` holds what went well    |
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from ssl import SSLCertVerificationError


class RingwiseError(Exception):
    """Anything that went wrong with a request."""


class Refused(RingwiseError):
    """Certainly not applied by any node; safe to send again."""


class QuorumNotReached(Refused):
    """Too few owners of the key can be reached for this level."""


class Overloaded(Refused):
    """A queue of the node is full: try again after a pause."""


class NotReady(Refused):
    """The node is in no formed cluster yet, or takes no writes for now: `ringwise status` says why."""


class BadContext(Refused):
    """The context is not one that this cluster gave for this key."""


class ContextOvertaken(Refused):
    """`if_current`: the key was written or deleted after the context was read. Read it again, and decide anew."""


class InvalidRequest(Refused):
    """A limit, an option or a level that the node does not take; the message names it. Sending it again does not help."""


class NotAuthenticated(InvalidRequest):
    """The node wants a password, does not know this one, or wants a right that the user lacks."""


class QuotaReached(InvalidRequest):
    """The bucket or the disks are full. It takes reads and deletions, and other writes when it has room again."""


class NoSuchBucket(InvalidRequest):
    """There is no bucket of that name: it was never created, or has been dropped."""


class UnknownOutcome(RingwiseError):
    """The write may have been applied, and may still surface: read before writing again."""


class TimedOut(RingwiseError, TimeoutError):
    """No answer within `timeout` seconds; nothing was written, unless it is a `WriteTimedOut`."""


class WriteTimedOut(UnknownOutcome, TimedOut):
    """No answer to a write that had been sent: it may have been applied."""


class ConnectionFailed(RingwiseError, ConnectionError):
    """No node could be reached, or none answered a read; nothing was written."""


class StillConflicting(RingwiseError):
    """`resolve=` merged as often as it may, and each time somebody else had written meanwhile."""


class LockTaken(RingwiseError):
    """Somebody else has had the lock for as long as the caller wanted to wait."""


class PartialFailure(RingwiseError):
    """Some parts of a call failed. `errors` has their errors, and `results` has the results of the others.

    Both are by key for `get_many` and `put_many`, and by the command's position, from 0, for `transaction`.
    """

    def __init__(
        self, results: Mapping[object, object], errors: Mapping[object, RingwiseError], parts: str = "keys"
    ) -> None:
        first = next(iter(errors))
        super().__init__(
            f"{len(errors)} of {len(errors) + len(results)} {parts} failed, the first is {first!r}: {errors[first]}"
        )
        self.results = dict(results)
        self.errors = dict(errors)


_BY_CODE: dict[str, type[RingwiseError]] = {
    "NOQUORUM": QuorumNotReached,
    "TRYAGAIN": Overloaded,
    "CLUSTERDOWN": NotReady,
    "READONLYNODE": NotReady,
    "TOOLATE": NotReady,
    "MOVED": NotReady,  # the client was given a cluster port; it goes on with the ordinary ones
    "WRONGTYPE": InvalidRequest,
    "NOGROUP": InvalidRequest,
    "BUSYGROUP": InvalidRequest,
    "BUSYKEY": InvalidRequest,
    "CROSSSLOT": InvalidRequest,
    "EXECABORT": InvalidRequest,
    "NOSCRIPT": InvalidRequest,
    "NOTBUSY": InvalidRequest,
    "UNBLOCKED": Refused,
    "BADCONTEXT": BadContext,
    "OVERTAKEN": ContextOvertaken,
    "NOBUCKET": NoSuchBucket,
    "NOAUTH": NotAuthenticated,
    "NOPERM": NotAuthenticated,
    "WRONGPASS": NotAuthenticated,
    "OOM": QuotaReached,
    "CLOCKSKEW": Refused,
    "UNKNOWN": UnknownOutcome,
    "ERR": InvalidRequest,
    "NOPROTO": InvalidRequest,
}
_DISCARDED = "EXECABORT Transaction discarded because of: "  # another error reply follows
_NO_ROOM = "ERR max number of clients reached"


def of_reply(line: str, *, write: bool) -> RingwiseError:
    """Chooses the exception by the first word. An unknown code after a write gives UnknownOutcome: it may be applied."""
    if line == _NO_ROOM:
        return Overloaded(line)
    if line.startswith(_DISCARDED):
        return _BY_CODE.get(line.removeprefix(_DISCARDED).partition(" ")[0], InvalidRequest)(line)
    unknown = UnknownOutcome if write else RingwiseError
    return _BY_CODE.get(line.partition(" ")[0], unknown)(line)


def not_applied(error: BaseException) -> bool:
    """Returns whether the error proves that nothing was written."""
    if isinstance(error, UnknownOutcome):
        return False
    return isinstance(error, (Refused, ConnectionFailed, TimedOut))


@contextmanager
def after_write(what: str) -> Iterator[None]:
    """Wraps the later requests of a call that may have written `what` already, unless that is empty. An error that says "nothing
    was written" becomes UnknownOutcome, or WriteTimedOut after a timeout.
    """
    try:
        yield
    except RingwiseError as error:
        if not (what and not_applied(error)):
            raise
        kind = WriteTimedOut if isinstance(error, TimedOut) else UnknownOutcome
        raise kind(f"{what}, but a later request has failed ({error})") from error


def elsewhere_may_help(error: RingwiseError) -> bool:
    """Returns whether another node may accept a request that was refused with this error."""
    return isinstance(error, (QuorumNotReached, Overloaded, NotReady))


def waiting_may_help(error: RingwiseError) -> bool:
    """Returns whether a read that has failed with this error may succeed later, although nobody changes the client."""
    return not isinstance(error, InvalidRequest) and not isinstance(error.__cause__, SSLCertVerificationError)
