"""What the coordinator of a transaction and the leaseholder of a participant tell each other (R17)."""

from __future__ import annotations

from math import inf
from typing import Any, Protocol, TypeAlias

from msgspec import Struct, msgpack

from ringwise.core.consensus.intents import Placement
from ringwise.core.errors import Busy
from ringwise.core.operations.group import WorkingCopies
from ringwise.core.peers.messages import NodeId

# These are the kinds of orders, as they follow each other. Only a large copy needs PROMISE and PLACE.
# STEP_ASIDE takes the place of DECIDE if an ordinary step has to write the decision.
FETCH, RUN, PROMISE, LOCK, CHECK, PLACE, DECIDE, STEP_ASIDE, COMMIT = range(9)

# An item is a command on one group, or a read or an operation of a command on several. It has a kind and words.
# SOURCE is a RECORD, but of a large collection it gets the outline, and the coordinator fetches the rest.
# QUERY has a key, the name of a function in server/execute/queries.py, and its further arguments.
LINE_2, LINE_3, OPERATION, OUTLINE, RECORD, FINGERPRINT, SOURCE, QUERY = range(8)
Item: TypeAlias = tuple[int, tuple[bytes | int, ...]]
# The reply to an item that is no line begins with VALUE, unless it is an error. Any item may meet a limit.
VALUE, OVER_LIMIT = b"=", b"?"
REPLIES_BYTES_MAX = 32 * 1024 * 1024  # They go to another node in one frame.
TOO_LONG = f"the replies of one node have more than {REPLIES_BYTES_MAX} bytes"

UNABLE = 1_000  # This count in `Terms.avoided` says that the node has refused to vote.
ABORTED = "the transaction across groups was given up, nothing was done; try again"
LOST = "an owner has not answered, nothing was done; try again"
PAUSED = "a backup is being made, nothing was done; try again"


class Conflict(Busy):
    """The failure of an attempt because another step was using a group, or the owners had different records. The next attempt
    takes a lock (R20).
    """

    text = "a key has changed while the transaction ran on other groups, nothing was done; try again"


class Expired(Busy):
    text = "a key has expired while the transaction ran, nothing was done; try again"


class Terms(Struct, array_like=True):
    """The settings that all participants of one attempt share."""

    prefix: bytes  # It names the bucket and its incarnation.
    level: bytes
    avoided: dict[NodeId, int]  # So many times each node has failed the transaction.
    repairs: bool  # The leaseholder makes the copies of a key equal before the run uses it.
    lead_ms: int  # The time of the run is so far ahead of the clock.
    wall_ms: int = 0
    tells_checksums: bool = False  # The client does not want to hear of its own writes (R18).
    # These keys have a condition, so a change makes them linearizable (V10).
    keys_to_flag: list[bytes] = []


class Order(Struct, array_like=True):
    """What the coordinator asks a participant to do next."""

    keys: list[bytes] = []  # The run uses these, or with FETCH, it may do so.
    items: list[tuple[bytes, Item, int]] = []  # Each has a key of its group, and the seed of its random numbers.
    kind: int = RUN
    decision: bytes = b""  # This is the key that the intents name. Without one, the changes are dropped.
    decides: bool = False  # This participant is to write the decision.
    placement: Placement | None = None
    terms: Terms | None = None  # Only the first order has them.


class Report(Struct, array_like=True):
    """A participant's answer to an order."""

    replies: list[bytes] = []
    copies: dict[bytes, bytes] = {}
    expiry_ms: float = inf  # This is the first expiry of what the run has found alive.
    has_changes: bool = False
    is_synced: bool = False
    can_decide: bool = False
    is_checked: bool = False
    has_ended: bool = False
    checksums: dict[bytes, bytes] = {}  # the checksums of the new records, by row key


class Refusal(Struct, array_like=True):
    """A participant's failure, in the form in which it is sent to the coordinator."""

    kind: str  # This is the name of its class.
    text: str
    avoided: dict[NodeId, int]
    cause: int = 0


decode_order = msgpack.Decoder(Order).decode
decode_report = msgpack.Decoder(Report).decode
decode_refusal = msgpack.Decoder(Refusal).decode


class ItemRunner(Protocol):
    """Runs the commands of a participant on its working copies (server/execute/participant_commands.py)."""

    seed: int
    now_ms: int
    wall_ms: int
    announcement: Any

    def reply_to(self, item: Item) -> bytes: ...


def no_commands(_node: object, _working_copies: WorkingCopies) -> ItemRunner:
    raise AssertionError("this node was made without the commands of clients")
