"""The errors of requests. Each message says what the user can do.

The user of a failed write wants to know whether to send it again. So there are two families:

* `Refused`: no node has applied the operation. It may be sent again.
* `UnknownOutcome`: some owners may have the write, and repair may spread it later. It is not rolled back. Read before you send it
  again, unless a second write does no harm.

Only peers, disks and clients cause these errors. Mistakes in the program are assertions.
"""

from collections.abc import Iterable
from enum import IntEnum

UPGRADE = "upgrade the older one as docs/operate/upgrade.md says; its data are well, so do not replace it"
WHOLE_OR_NOT = "it takes effect as a whole or not at all"
# The remedy for a lost member depends on all the others (admin/next_step.py), so a refusal names no command for it.
ASK_STATUS = "'ringwise status' at a running member says what to do"
START_MEMBERS = f"start the members that are down; if they are lost for good, {ASK_STATUS}"


class Cause(IntEnum):
    """Tells apart failures that have the same code. Nodes send these numbers to each other, so they never change."""

    OTHER = 1
    UNDECIDED = 2  # The decision of an earlier transaction is out of reach (R21).
    EMPTIED = 3  # A flush has taken the receipt of the step away (R19).
    TOO_LARGE = 4  # One step cannot make so large a change.
    ABANDONED = 5  # The client or the forwarding node may have given the write up (R22).


class Failure(Exception):
    """An operation has no result. `str(failure)` is the message, and `reply()` the whole error line."""

    code: str = "ERR"  # the first word of the Redis error reply
    text: str = ""  # the message, if it is always the same

    def __init__(self, text: str = "", cause: int = Cause.OTHER) -> None:
        super().__init__(text or self.text)
        self.cause = cause

    def reply(self) -> str:
        return f"{self.code} {self}"


class Interrupted(BaseException):
    """Aborts a whole step. A `Failure` would only become the reply of one command, and the script or MULTI would go on."""


class Refused(Failure):
    """No node has applied the operation. It may be sent again."""


class Relayed(Failure):
    """The error of the owner that coordinated a forwarded operation (R1), word for word."""

    def __init__(self, code: str, text: str, *, unknown: bool, cause: int = Cause.OTHER) -> None:
        super().__init__(text, cause)
        self.code = code
        self.unknown = unknown  # whether the operation may have been applied


class QuorumNotReached(Refused):
    """Too few owners could be reached, so the write was sent to none of them."""

    code = "NOQUORUM"

    def __init__(self, needed: int, acknowledged: int) -> None:
        super().__init__(self._text(needed, acknowledged))
        self.needed = needed
        self.acknowledged = acknowledged

    def _text(self, needed: int, acknowledged: int) -> str:
        return f"{acknowledged} of {needed} needed owners answered, nothing was changed; {_or_less(needed)}"


class ScriptNeedsMajority(Refused):
    code = QuorumNotReached.code

    def __init__(self, bucket: str) -> None:
        super().__init__(
            "a script that writes needs a majority of all owners at any level, nothing was changed; try again, or let the "
            f"scripts and conditions of this bucket follow their level: ringwise bucket set {bucket} --conditions ordered"
        )


class ReadNotAnswered(QuorumNotReached):
    """Too few owners answered a read."""

    def _text(self, needed: int, acknowledged: int) -> str:
        return f"{acknowledged} of {needed} needed owners answered; {_or_less(needed)}"


class NoMajority(QuorumNotReached):
    """A linearizable key needs a majority at any level (V10)."""

    def _text(self, needed: int, acknowledged: int) -> str:
        return (
            f"{acknowledged} of {needed} needed owners answered, nothing was changed; "
            "try again: a linearizable key needs a majority at any level"
        )


class ConditionNotChecked(QuorumNotReached):
    """The read for a conditional write needed a fallback node, so it may have missed an earlier write, such as a lock (R2)."""

    def __init__(self) -> None:
        super().__init__(needed=2, acknowledged=1)

    def _text(self, needed: int, acknowledged: int) -> str:
        return "too few owners answered, nothing was changed; try again: fallback nodes do not count for a condition"


class FlushNotAgreed(QuorumNotReached):
    """Too few voters could be reached to decide a flush (T3). A lower consistency level does not help."""

    def _text(self, needed: int, acknowledged: int) -> str:
        return (
            f"no majority agreed in time, nothing was flushed ({acknowledged} of the voters up, {needed} needed); "
            "try again when most nodes are up"
        )


class FlushNeedsMembers(Refused):
    """The members that do not answer could acknowledge writes, which the flush would discard (T3)."""

    code = QuorumNotReached.code

    def __init__(self, names: Iterable[str]) -> None:
        super().__init__(
            f"no answer from {', '.join(sorted(names))}, nothing was changed: they may be cut off, and acknowledge writes "
            f"that emptying the bucket would discard; {START_MEMBERS}; to accept that loss, send RW.CONSISTENCY local_one first"
        )


class VotersDown(QuorumNotReached):
    """Too few voters could be reached to decide a change of the members or buckets (T3)."""

    def _text(self, needed: int, acknowledged: int) -> str:
        return (
            f"no majority agreed, nothing was changed ({acknowledged} of the voters up, {needed} needed); "
            f"{START_MEMBERS}"
        )


def _or_less(needed: int) -> str:
    return "try again, or ask for a lower consistency level" if needed > 1 else "try again"


class UnknownOutcome(Failure):
    """Too few owners have acknowledged a write in time. It may appear later."""

    code = "UNKNOWN"

    def __init__(self, needed: int, acknowledged: int, detail: str = "") -> None:
        because = f" ({detail})" if detail else ""
        super().__init__(
            f"outcome: {acknowledged} of {needed} needed owners acknowledged the write{because}; "
            "it may have been applied and may still surface, so read before writing again"
        )
        self.needed = needed
        self.acknowledged = acknowledged


class FlushUnconfirmed(Failure):
    """A flush is decided, but the members that may lack it could still acknowledge writes, which it discards (T3)."""

    code = UnknownOutcome.code

    def __init__(self, names: Iterable[str]) -> None:
        super().__init__(
            f"outcome: the bucket is emptied, but there is no confirmation from {', '.join(sorted(names))}; "
            "until they hear of it, they may show the old keys, and acknowledge writes that are then discarded"
        )


class Overtaken(UnknownOutcome):
    """Another update may have run on the same state of the key, so no client may get the result of this update (R11)."""


def as_unknown(error: Failure) -> Failure:
    """Converts the error of a write's second attempt to an unknown outcome, because the first attempt may have been applied."""
    if error.code == UnknownOutcome.code:
        return error
    return UnknownOutcome(needed=1, acknowledged=0, detail=f"a second attempt ended with {error.code}")


class Busy(Refused):
    """The node cannot yet do the requested part of a backup, a restore or a compaction."""

    code = "TRYAGAIN"


class Abandoned(Refused):
    """A write has waited, and its client may have given it up and written the key again (R22)."""

    code = Busy.code
    text = "the write has waited for so long that its client may have given it up, nothing was done; try again"

    def __init__(self) -> None:
        super().__init__(cause=Cause.ABANDONED)


class Overloaded(Refused):
    """A queue is full. An immediate refusal is better than a growing latency."""

    code = "TRYAGAIN"

    def __init__(self, queue: str, limit: int) -> None:
        super().__init__(f"the {queue} queue is full ({limit}), nothing was done; try again after a pause")


class AwaitsCompaction(Overloaded):
    """The disk is full, and overwrites have used up their share of the reserved disk space (S12)."""

    def __init__(self) -> None:
        Refused.__init__(
            self, "the disk is full, so writes wait for a compaction; nothing was done; try again after a pause"
        )


class WritesStopped(Refused):
    """The commit log has failed: this node takes no writes until there is room, or until a restart (S3)."""

    code = "READONLYNODE"

    def __init__(self, reason: str) -> None:
        super().__init__(f"this node takes no writes, nothing was changed: {reason}")


class NotReady(Refused):
    """The node has no topology document yet, or the cluster is not formed (T3)."""

    code = "CLUSTERDOWN"

    def __init__(self, reason: str = "this node is in no cluster yet") -> None:
        super().__init__(f"{reason}; try again once the cluster has formed")


class TooLate(Refused):
    """This node was paused, or got the operation late. Its sender may have given it up meanwhile (R1)."""

    code = "TOOLATE"
    text = "this node was paused, or the operation has reached it too late; nothing was changed, try again"


class OwnersChanged(TooLate):
    """This node does not own the key any more (T4). An owner can take the operation."""

    text = "the key has other owners now; nothing was changed, try again"


class NotHere(TooLate):
    """This node lacks a large collection, or many of its changes (V4). An owner that has them can take the operation."""

    text = "this node has still to copy the collection; nothing was changed, try again"


class Replaced(Refused):
    """This node is no member any more: it was replaced or removed, or has left (T4)."""

    code = "CLUSTERDOWN"

    def __init__(self, story: str) -> None:
        super().__init__(f"{story}; ask any other node")


class OlderMembers(Refused):
    """Some members run an older version of the program, which does not know this operation (T6)."""

    def __init__(self, names: Iterable[str]) -> None:
        super().__init__(f"not all members run the new version of ringwise: upgrade and start {', '.join(names)} first")


class OverLimit(Refused):
    """An operation exceeds a limit that Redis lacks. No program expects that, so a whole script or MULTI is refused (R12)."""


class KeyTooLong(OverLimit):
    def __init__(self, size_bytes: int, limit_bytes: int) -> None:
        super().__init__(
            f"the key has {size_bytes} bytes, the limit is {limit_bytes}; use a shorter key, or raise --key-bytes-max"
        )


class ValueTooLong(OverLimit):
    def __init__(self, size_bytes: int, limit_bytes: int) -> None:
        super().__init__(f"the value has {size_bytes} bytes, the limit is {limit_bytes}; split it over several keys")


class StringTooLong(OverLimit):
    """A string would grow beyond the limit of values. The text begins with the words of Redis."""

    def __init__(self, size_bytes: int, limit_bytes: int) -> None:
        super().__init__(f"string exceeds maximum allowed size: {ValueTooLong(size_bytes, limit_bytes)}")


class SiblingsTooLarge(OverLimit):
    def __init__(self, size_bytes: int, limit_bytes: int) -> None:
        super().__init__(
            f"the siblings of the key would have {size_bytes} bytes, the limit is {limit_bytes}; "
            "read the key, and write with its context"
        )


class WrongType(Refused):
    """A command for one type met a key of another type. The text is that of Redis."""

    code = "WRONGTYPE"
    text = "Operation against a key holding the wrong kind of value"


class NotHyperLogLog(WrongType):
    """A command for HyperLogLogs met another string. The text is that of Redis."""

    text = "Key is not a valid HyperLogLog string value."


class CollectionTooLarge(OverLimit):
    def __init__(self, size_bytes: int, limit_bytes: int, noun: str = "set") -> None:
        super().__init__(
            f"the {noun} would take {size_bytes} bytes, the limit is {limit_bytes} (--collection-bytes-max); "
            "split it over several keys"
        )


class CopyTooLarge(OverLimit):
    def __init__(self, limit_bytes: int) -> None:
        super().__init__(
            f"the result would take more than {limit_bytes} bytes, the limit for a copy in a MULTI, a script or a memory "
            "bucket, or without enough owners; send the command by itself, or split the key"
        )


class NotANumber(Refused):
    """The present value or the increment is no number. The text is that of Redis."""

    def __init__(self, *, real: bool) -> None:
        super().__init__("value is not a valid float" if real else "value is not an integer or out of range")


class FieldNotANumber(NotANumber):
    """The present value of a field is no number. The text is that of Redis."""

    def __init__(self, *, real: bool) -> None:
        Refused.__init__(self, "hash value is not a float" if real else "hash value is not an integer")


class ScoreNotANumber(Refused):
    """An increment would make a score NaN. The text is that of Redis."""

    text = "resulting score is not a number (NaN)"


class BadRange(Refused):
    """The ends of a range make no sense. The text is that of Redis."""


class NumberOverflow(Refused):
    """The sum is out of range. The text is that of Redis."""

    def __init__(self, *, real: bool) -> None:
        super().__init__("increment would produce NaN or Infinity" if real else "increment or decrement would overflow")


class SequenceGap(Refused):
    """The number of an RW.INCR is not the next one of its session."""

    def __init__(self, asked: int, last: int) -> None:
        super().__init__(f"SEQ {asked} does not follow the last of this session, {last}; send {last + 1} first")


class TooManySessions(OverLimit):
    def __init__(self, limit: int) -> None:
        super().__init__(
            f"{limit} sessions have added to this key, which is the limit; use one session for each client process"
        )


class UnknownLevel(Refused):
    def __init__(self, text: str) -> None:
        super().__init__(
            f"unknown consistency level {text!r}; use one, quorum, all, strong, linearizable, or r=<n>,w=<n>; "
            "eventual is one; for data centres: local_one, local_quorum, local_strong, each_quorum"
        )


class ImpossibleLevel(Refused):
    def __init__(self, level: str, asked: int, copies: int) -> None:
        super().__init__(
            f"consistency level {level} needs {asked} owners and the key has {copies}; ask for at most {copies}"
        )


class BadContext(Refused):
    """A context that this cluster did not issue for this key, or that was altered."""

    code = "BADCONTEXT"

    def __init__(self, reason: str) -> None:
        super().__init__(f"{reason}; pass back, unchanged, the context of a read of the same key")


class ContextOvertaken(Refused):
    """The key was written or deleted after the context of a write was read, and the write may leave no sibling (V1, V10)."""

    code = "OVERTAKEN"
    text = "the key was written or deleted after this context was read, nothing was changed; read it again, and decide again"


class NoSuchBucket(Refused):
    """The bucket was never created, or was dropped, or this node has not heard of it yet."""

    code = "NOBUCKET"

    def __init__(self, label: str) -> None:
        super().__init__(f"there is no bucket {label}; create it with: ringwise bucket create {label}")


class NotAllowed(Refused):
    """The user lacks a right (P5)."""

    code = "NOPERM"


class OverQuota(Refused):
    """The bucket has reached its quota (S11). The text begins as that of Redis."""

    code = "OOM"

    def __init__(self, label: str, quota_mb: int) -> None:
        super().__init__(
            f"command not allowed when bucket {label} has reached its quota of {quota_mb:,} MiB; nothing was changed, "
            f"delete keys or raise it: ringwise bucket set {label} --quota-mb MIB"
        )


class DisksFull(Refused):
    """The disks of a bucket's owners are down to their reserve (S12). The text begins as that of Redis."""

    code = "OOM"

    def __init__(self, label: str) -> None:
        super().__init__(
            f"command not allowed when the disks of bucket {label} are full; nothing was changed, "
            "delete keys, add nodes or enlarge the disks: 'ringwise status' names them"
        )


class Flushed(Refused):
    """The bucket was flushed before anything of the write was logged or sent (T5)."""

    code = "TRYAGAIN"
    text = "the database was flushed before this operation began; nothing was changed, try again"


class StampTooFar(Refused):
    """A write's timestamp is too far in the future. The write would hide all later writes until that time (V1, V7)."""

    code = "CLOCKSKEW"

    def __init__(self, ahead_ms: int, limit_ms: int) -> None:
        super().__init__(
            f"a timestamp lies {ahead_ms} ms ahead of this node's clock, the limit is {limit_ms} ms; "
            "set the clocks of all nodes (NTP)"
        )


class ClockSkewed(Refused):
    """A majority of the members disagrees with this node's clock (V7), and would refuse the timestamps of its writes."""

    code = "CLOCKSKEW"

    def __init__(self, skew_ms: int) -> None:
        where = "ahead of" if skew_ms > 0 else "behind"
        super().__init__(
            f"this node's clock is {abs(skew_ms) / 1000:.0f} s {where} the others', so it takes no writes, nothing was changed; "
            "set it right (NTP), or write through another node"
        )


class RecordDamaged(Failure):
    """A record has a wrong checksum, or is malformed. The node fetches a good copy from other owners (S4)."""

    code = "DAMAGED"

    def __init__(self, reason: str) -> None:
        super().__init__(f"damaged record: {reason}; another replica still has it")
