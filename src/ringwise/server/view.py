"""What a command sees of the keys (R11).

    @command
    def hstrlen(view: View, key: Key, field: bytes) -> Value:
        return len(view.fields(key, [field]).get(field, b""))

A command is a function of a view and its arguments, and returns its reply. It knows nothing of quorums or other nodes. It may be
called several times and on another node, so it has no effect but through the view. A command whose first use of the view changes
a key must use no other key. run.py runs a command for a connection, steps.py on the record of a reserved key, and group_step.py
on those of a reserved group.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from random import Random
from typing import Any, Concatenate, ParamSpec, TypeVar

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consistency import Level
from ringwise.core.data import versions
from ringwise.core.data.counter import VisibleValue
from ringwise.core.data.record import Sibling
from ringwise.core.data.versions import Write
from ringwise.core.errors import WrittenBeside, WrongType
from ringwise.core.operations import strings
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.group import Interrupted
from ringwise.core.operations.table import OPERATIONS, step_of
from ringwise.server.node_interface import Node
from ringwise.server.reply_cache import Decoder
from ringwise.wire.replies import OK, Encoded, Value

P = ParamSpec("P")
T = TypeVar("T")
Names = Collection[bytes] | None  # the members or fields that matter; None: all. Owners send only these of a large key

DONE = Encoded(OK)


class Suspended(Interrupted):
    """Ends a call of a command that needs something which the view does not have yet."""


class View:
    """A subclass implements `read_all` and `change`."""

    node: Node
    bucket: Bucket
    arguments: list[bytes]  # of the command, as they came
    protocol: int
    wall_ms: int  # values have expired up to this time
    now_ms: int  # a time to live counts from here
    level: Level | None = None  # None: it is too late to choose one
    target: Node | None = None  # with the bucket to write to, if that is another one
    sloppy = False  # a fallback node has counted (R2)
    is_random = False
    is_atomic = False  # nothing comes between the uses of several keys (R12)
    counter: VisibleValue | None = None  # that the last INCR or its kin has added to
    needs_members = True  # False: a read may return only the outline of a collection (core/data/outline.py)

    @property
    def name(self) -> str:
        return self.arguments[0].decode("ascii", "replace").lower()

    @property
    def rng(self) -> Random:
        self.is_random = True
        return self.node.rng

    def need(self, choose: Callable[[Level], Level]) -> None:
        """Lets a command raise its level, or refuse it."""
        if self.level is not None:
            self.level = choose(self.level)

    def read_all(self, keys: Sequence[bytes], names: Names = None) -> Sequence[bytes]:
        """The records. A key that is empty or too long is absent, as it would be in Redis."""
        raise NotImplementedError

    def change(self, key: bytes, operation: Callable[..., T], arguments: Any, named: Any, conditional: bool) -> T:
        raise NotImplementedError

    # -- reads

    def read(self, key: bytes, names: Names = None) -> bytes:
        return self.read_all((key,), names)[0]

    def visible(self, key: bytes) -> Sibling | None:
        """What the key shows, of any type."""
        return versions.visible_version(self.read(key), self.wall_ms)

    def string(self, key: bytes) -> bytes | None:
        """This and the following raise WrongType."""
        return versions.value_of(self.read(key), self.wall_ms)

    def members(self, key: bytes, names: Names = None) -> Collection[bytes]:
        return self.decode(versions.members, self.read(key, names))

    def fields(self, key: bytes, names: Names = None) -> Mapping[bytes, bytes]:
        return self.decode(versions.fields, self.read(key, names))

    def scores(self, key: bytes, names: Names = None) -> Mapping[bytes, float]:
        return self.decode(versions.scores, self.read(key, names))

    def each(self, decoder: Decoder[T], keys: Sequence[bytes]) -> list[T]:
        return [self.decode(decoder, record) for record in self.read_all(keys)]

    def decode(self, decoder: Decoder[T], record: bytes) -> T:
        if (value := decoder(record, self.wall_ms)) is None:
            raise WrongType
        return value

    def after(self, decoder: Decoder[T], key: bytes) -> T:
        """What a change has left."""
        if (value := decoder(self.read(key), self.wall_ms)) is None:
            raise WrittenBeside
        return value

    def number(self, key: bytes) -> bytes:
        """What an increment has left."""
        try:
            return self.string(key) or b"0"
        except WrongType as error:
            raise WrittenBeside from error

    # -- changes, by the functions of core/operations

    def apply(
        self, key: bytes, operation: Callable[Concatenate[Draft, P], T], /, *given: P.args, **named: P.kwargs
    ) -> T:
        return self.change(key, operation, given, named, False)

    def apply_if(
        self, key: bytes, operation: Callable[Concatenate[Draft, P], T], /, *given: P.args, **named: P.kwargs
    ) -> T:
        """For a condition that has to hold in a partition too, unless the bucket says otherwise (R7)."""
        return self.change(key, operation, given, named, True)

    def send(
        self, key: bytes, operation: Callable[Concatenate[Draft, P], object], /, *given: P.args, **named: P.kwargs
    ) -> None:
        """For the last change of a command whose reply does not depend on it."""
        self.change(key, operation, given, named, False)

    def put(self, key: bytes, value: bytes, expiry_ms: int = 0) -> None:
        """The same for a plain value, which needs no read."""
        self.apply(key, strings.set_, value, expiry_ms)

    def write(self, key: bytes, write: Write) -> bytes:
        """Returns the record that it leaves."""
        step = step_of(write)
        self.apply(key, OPERATIONS[step.name], *step.arguments())
        return self.read(key)

    def delete(self, keys: Sequence[bytes]) -> int:
        """Returns how many there were."""
        return sum([self.apply(key, strings.delete) for key in keys])

    def change_members(
        self,
        key: bytes,
        operation: Callable[..., int],
        head: tuple[int, ...],
        members: Sequence[bytes],
        width: int = 1,
        reply: Value = None,
    ) -> Value:
        """Ends a command: an operation with `width` arguments for each member, behind `head`. Returns `reply`, or its count."""
        count = self.change(key, operation, (*head, *members), {}, False)
        return reply or count
