"""What a command sees of the keys (R11).

    @read
    def hstrlen(view: View, key: Key, field: Member) -> Value:
        return len(view.fields(key).get(field, b""))

A command is a function of a view and its arguments, and returns its reply. It knows nothing of quorums or other nodes. It may run
on another node, and a step may be tried again, so it has no effect but through the view. shapes.py says which methods each shape
of command may use.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from random import Random
from typing import Any, ClassVar, Concatenate, TypeAlias

from msgspec import Struct

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.data.merging import reading
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import Sibling, head_of
from ringwise.core.errors import Failure, WrongType
from ringwise.core.fibers import Fiber, current
from ringwise.core.operations import strings
from ringwise.core.operations.large_copy import Unstaged
from ringwise.core.operations.table import OPERATIONS, step_of
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.core.slices import pause
from ringwise.server.execute.long_replies import joined, ticket_for
from ringwise.server.execute.reply_cache import Decoder
from ringwise.server.node_interface import Node
from ringwise.wire.replies import OK, Encoded, Pieces, Value, error
from ringwise.wire.resp import Request

Names = Collection[bytes] | None  # the members or fields that matter; None: all. Owners send only these of a large key
Begin: TypeAlias = Callable[[Any, int], None]  # a read or a step of the node. It gets the sink and its index

DONE = Encoded(OK)
NO_RECORDS: Mapping[bytes, bytes] = {}


class View(Struct, eq=False):
    """A view of records that were fetched before. The views of steps add `apply`. The methods for plans are written here as they
    work inside a step, and `PlanView` (plan.py) overrides them.
    """

    node: Node
    arguments: Request  # of the command, as they came
    protocol: int
    bucket: Bucket
    wall_ms: int  # values have expired up to this time
    now_ms: int  # a time to live counts from here
    records: Mapping[bytes, bytes]

    is_atomic: ClassVar[bool] = True  # nothing comes between its uses

    @property
    def name(self) -> str:
        return self.arguments[0].decode("ascii", "replace").lower()

    @property
    def rng(self) -> Random:
        return self.node.rng

    @property
    def sloppy(self) -> bool:
        """Returns whether a fallback node has counted towards the consistency level, in place of an owner (R2)."""
        return False

    @property
    def is_by_itself(self) -> bool:
        """Returns whether the command is alone in its step."""
        return True

    @property
    def collection_bytes_max(self) -> int:
        return self.node.config.collection_limit(self.bucket.has_pages)

    # -- reads

    def read(self, key: bytes) -> bytes:
        """Returns the record of a key, or b"" if it has none. A key that is empty or too long is absent."""
        return self.records[key]

    def peek(self, key: bytes) -> bytes:
        """Returns a key's record for its key event. Unlike `read`, this does not count as the step's use of the key (R11)."""
        return self.read(key)

    def visible(self, key: bytes) -> Sibling | None:
        """Returns the version that clients see, or None if the key is absent or expired. A large string lacks its value."""
        return reading.visible_version(head_of(self.read(key)), self.wall_ms)

    def string(self, key: bytes) -> bytes | None:
        """Returns the string that the key holds, or None. Raises WrongType, as `members`, `fields` and `scores` do."""
        return reading.value_of(self.read(key), self.wall_ms)

    def members(self, key: bytes) -> Collection[bytes]:
        return self.decode(reading.members, self.read(key))

    def fields(self, key: bytes) -> Mapping[bytes, bytes]:
        return self.decode(reading.fields, self.read(key))

    def scores(self, key: bytes) -> Mapping[bytes, float]:
        return self.decode(reading.scores, self.read(key))

    def each[T](self, decoder: Decoder[T], keys: Sequence[bytes]) -> list[T]:
        return [self.decode(decoder, self.read(key)) for key in keys]

    def decode[T](self, decoder: Decoder[T], record: bytes) -> T:
        if (value := decoder(record, self.wall_ms)) is None:
            raise WrongType
        return value

    # -- only in a step

    def apply[**P, T](
        self, key: bytes, operation: Callable[Concatenate[WorkingCopy, P], T], /, *given: P.args, **named: P.kwargs
    ) -> T:
        """Calls `operation`, a function of core/operations, on the working copy of a key, and returns its result."""
        raise AssertionError("only a step changes a key at once")

    def error_reply(self, failure: Failure) -> bytes:
        return error(failure.reply())

    def long_reply(self, reply: Pieces) -> bytes:
        """Returns a reply in pieces as one byte string. It may pause (B6), and raise OverLimit. Some subclasses keep the
        pieces instead, and return a ticket with which the client's node fetches them.
        """
        return joined(reply)

    # -- for plans

    def fetch(self, keys: Sequence[bytes]) -> None:
        """Makes these keys available to `read`. In a step they are available already, so this base method does nothing."""

    def fetch_outlines(self, keys: Sequence[bytes]) -> None:
        """Does as `fetch`, but may get only the outline of a large collection that this node lacks."""
        return self.fetch(keys)

    def ask_leaseholder(self, key: bytes, name: bytes, arguments: Sequence[bytes]) -> bytes:
        """Runs a query (queries.py) on a collection of which a step across groups has only the outline."""
        raise NotImplementedError

    def at_length[*Ts, T](self, work: Callable[[*Ts], T], *arguments: *Ts) -> T:
        """Calls `work`, which may take long, and returns its result. If the command runs on a fiber, `work` may pause for
        other clients (B6), or wait for a page (B4).
        """
        return self.node.slices.run(work, *arguments) if type(current()) is Fiber else work(*arguments)

    def pause(self) -> None:
        """Pauses the command, so that other clients are served."""
        pause()

    def stage(self, unstaged: Unstaged) -> None:
        """Has the owners build the large copy that `unstaged` describes (V11). This base method raises `unstaged` as an
        exception, and the step's leaseholder then has the copy built.
        """
        raise unstaged

    def exclude(self, key: bytes, lasts: bool = False) -> None:
        """Takes a key's mutex, and holds it until the command ends, but without `lasts` for a request timeout at most. This
        base method does nothing, because a step is isolated already.
        """

    def insist(self) -> None:
        """Lets the rest of a move run even if its client gives up (R22), because its first half has been written."""

    def ask[T](self, key: bytes, operation: Callable[..., T], *given: bytes | int) -> T:
        """Applies an operation to a key as a step, and returns its result. The operation has to be in `REPLYING`."""
        return self.apply(key, operation, *given)

    def send(
        self,
        key: bytes,
        operation: Callable[..., object],
        *given: bytes | int,
        to: Node | None = None,
        agreed: bool = False,
    ) -> tuple[bytes, bytes]:
        """Applies an operation as a step, and returns the key's records before and after it. `to` selects another bucket.
        `agreed` says that the change rests on a condition that has to hold in a partition, too (R7).
        """
        before = self.read(key)
        self.apply(key, operation, *given)
        return before, self.read(key)

    def write(self, key: bytes, write: Write) -> bytes:
        """Applies a write to a key, and returns the key's record afterwards."""
        step = step_of(write)
        return self.send(key, OPERATIONS[step.name], *step.arguments())[1]

    def delete(self, keys: Sequence[bytes]) -> int:
        return sum([self.apply(key, strings.delete) for key in keys])

    def put(self, values: Mapping[bytes, bytes], expiry_ms: int = 0) -> Value:
        """Sets keys to strings without reading them, and returns the reply OK. A command has to do this last."""
        for key, value in values.items():
            self.apply(key, strings.overwrite, value, expiry_ms)
        return DONE


class ReadView(View):
    """The view of a read outside any step, whose client can take a long reply in pieces."""

    is_sloppy: bool

    @property
    def sloppy(self) -> bool:
        return self.is_sloppy

    def long_reply(self, reply: Pieces) -> bytes:
        return ticket_for(self.node, reply)


def view_of(node: Node, line: Request, protocol: int, records: Mapping[bytes, bytes] = NO_RECORDS) -> View:
    wall_ms = node.now.wall_ms
    return View(node, line, protocol, node.bucket, wall_ms, wall_ms, records)
