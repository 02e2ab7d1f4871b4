"""The three shapes of a command on keys. Each command declares its own, and its function runs once.

| shape   | its function               | runs                                                                    |
| `@read` | reads its keys             | at the node of the client, when the records are there                   |
| `@step` | reads and changes its key  | at an owner that has leased the key, and returns the reply (R11)      |
| `@plan` | waits for reads and steps  | at the node of the client: unrelated keys, very many elements, blocking |

If the keys of a read or a plan are in one group, all of it is one step on that group (R12), as it is in a MULTI or a script.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, ClassVar, NamedTuple, overload

from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.merging.hits import is_hit
from ringwise.core.data.merging.outline import is_outline, whole_size_of
from ringwise.core.data.record import CHECKSUM
from ringwise.core.errors import Failure, NotHere, OverLimit, QuorumNotReached
from ringwise.core.events.kinds import KEY_MISS
from ringwise.core.operations.long_change import is_too_large
from ringwise.core.operations.table import COMMANDS, DELETE
from ringwise.core.peers.kept_replies import TICKET
from ringwise.core.sink import OWN_COPY
from ringwise.server.errors import CommandError
from ringwise.server.execute.arguments import can_be
from ringwise.server.execute.blocking import Blocked, Wait
from ringwise.server.execute.call import Call
from ringwise.server.execute.function import Function, When, never
from ringwise.server.execute.gather import Gather, Outlines, OwnOrOutlines
from ringwise.server.execute.group_read import read_as_step, reads_here
from ringwise.server.execute.groups import (
    is_one_group,
    keys_of,
    keys_of_step,
    may_cross,
    moves_across,
    wants_one_moment,
)
from ringwise.server.execute.key_step import ARGUMENTS_MAX, BYTES_MAX, KeyStep
from ringwise.server.execute.lines import Lines
from ringwise.server.execute.long_replies import LongReply
from ringwise.server.execute.plan import ANSWERED, READS_AT_ONCE, PlanView, after_writes, whole_members_max
from ringwise.server.execute.queries import ask_owner
from ringwise.server.execute.steps import as_one_step, at_one_moment, run_step
from ringwise.server.execute.view import NO_RECORDS, Names, View
from ringwise.wire.replies import Encoded, Pieces, Value, encode
from ringwise.wire.resp import Request

MEMBERS_AT_ONCE = 500  # a few milliseconds of the event loop
JOINED_BYTES_MAX = 2 * 1024 * 1024  # A longer reply is written by itself.
_TICKET = TICKET[0]
_OF_ABSENT_KEYS = tuple(each + b"\r\n" for each in b"$-1 _ *-1 *0 %0 ~0 :0 :-2 +none".split())  # replies


# -- reads


@dataclass(eq=False)
class ReadFunction(Function):
    """A command that only reads. A long one pauses for other clients, but its reply still shows one moment."""

    outlines: bool = False  # it needs no members of collections (core/data/merging/outline.py)
    fetches: bool = False  # it may get the outline of a collection that this node lacks, and fetches what it needs

    is_read: ClassVar[bool] = True

    @property
    def takes_outlines(self) -> bool:
        return self.outlines or self.fetches

    def __post_init__(self) -> None:
        super().__post_init__()
        self._kind = Outlines if self.outlines else OwnOrOutlines if self.fetches else Gather

    def __call__(self, call: Call) -> None:
        view = PlanView.of(call)
        values = self.parse(view)
        if self.outlines and view.bucket.rules.atomic and _is_across(call):
            view.start(across)
        else:
            view.start(_read, self, values, self._kind)

    def reads_first(self, values: Sequence[Any]) -> bool:
        return True


def _read_snapshot(view: PlanView, keys: Sequence[bytes]) -> Value:
    """Answers a read of several keys by a transaction (R23), or returns None if it has to go key by key."""
    call = view.call
    bucket = view.bucket
    if bucket.merge or bucket.rules.cache_ms or not wants_one_moment(bucket, call.level) or len(keys_of(call)) < 2:
        return None
    if (found := at_one_moment(view)) is None:
        return None
    reply, records = found
    view.records = defaultdict(bytes, records)
    _count_hits(view, keys, reply)
    return _send(call, reply)


def _read(view: PlanView, function: Function, values: Sequence[Any], kind: type[Gather] = Gather) -> Value:
    call = view.call
    clients = view.call.client.clients
    keys = call.command.keys_of(call.arguments)
    cache = clients.replies
    of_step = keys_of_step(call)
    if len(keys) > 1 and not of_step and _read_snapshot(view, keys) is not None:
        return ANSWERED
    view.needed = OWN_COPY
    try:
        if of_step and len(keys) == 1 and call.command.only_reads and reads_here(view.node, call.level):
            view.records = {keys[0]: view.outcome(partial(read_as_step, view.node, keys[0], call.level))}
        elif of_step and (reply := as_one_step(view, of_step)) is not None:
            return _send(call, reply)
        else:
            view.fetch(keys, function.members(values), kind)
    except NotHere:
        return _read_at_owner(view, keys[0])
    if not cache.in_use:
        cache.in_use = True
        view.node.dirty.append(cache)
    shared = view.read(keys[0]) if len(keys) == 1 and not view.sloppy else b""
    question = view.arguments, view.protocol, view.wall_ms
    encoded: bytes | Pieces
    if shared and cache.answered is shared and cache.question == question:
        encoded = cache.reply
    else:
        try:
            encoded = view.node.slices.run(_encoded_reply, view, function, values)
        except PageUnreadable as fault:
            _fetch_again(view, fault, function.members(values))
            encoded = view.at_length(_encoded_reply, view, function, values)
        if shared and cache.in_use and isinstance(encoded, bytes) and not view.is_random:
            cache.answered = shared
            cache.question = question
            cache.reply = encoded
    _count_hits(view, keys, encoded)
    return _send(call, encoded)


def _count_hits(view: PlanView, keys: Sequence[bytes], reply: bytes | Pieces) -> None:
    # hot path
    call = view.call
    for number, key in enumerate(keys if call.command.only_reads else (), 1):
        if not number % READS_AT_ONCE:
            view.pause()
        if is_hit(view.read(key), reply, _OF_ABSENT_KEYS, view.wall_ms):
            call.client.clients.hits += 1
        else:
            _count_miss(view, key)


def _encoded_reply(view: PlanView, function: Function, values: Sequence[Any]) -> bytes | Pieces:
    # hot path
    reply = function.body(view, *values)
    return reply if type(reply) is Pieces else encode(reply, view.protocol)


def _fetch_again(view: PlanView, fault: PageUnreadable, names: Names) -> None:
    """Waits until a damaged page is repaired, and fetches the keys again (S4). Raises the fault's failure if a record has
    changed, because the reply must not show what later commands of the connection have written.
    """
    before = view.records
    if not view.call.command.only_reads:  # `fetch` would hold its keys, though later commands have begun
        raise fault.failure
    view.node.shared.loader.wait_for_repair(fault)
    view.fetch(list(before), names)
    if any(record[CHECKSUM] != view.records[key][CHECKSUM] for key, record in before.items()):
        raise fault.failure


def _read_at_owner(view: PlanView, key: bytes) -> Value:
    exists, reply = ask_owner(view, key, view.arguments)
    if exists:
        view.call.client.clients.hits += view.call.command.only_reads
    elif view.call.command.only_reads:
        _count_miss(view, key)
    return _send(view.call, reply)


def _count_miss(view: PlanView, key: bytes) -> None:
    view.call.client.clients.misses += 1
    if view.node.events.tells_misses:
        view.node.events.tell(view.bucket, key, KEY_MISS)


def _send(call: Call, reply: bytes | Pieces) -> Value:
    """Answers the call. A long reply gets a socket write of its own, to avoid copying it into one buffer with other replies."""
    if isinstance(reply, Pieces) or len(reply) > JOINED_BYTES_MAX or reply[0] == _TICKET:
        LongReply(call, [reply]).send()
    else:
        call.reply(reply)
    return ANSWERED


# -- steps


class Members(NamedTuple):
    """Declares that a command's last arguments are any number of members, as in SADD. If they are too many for one
    transaction, the command runs as several steps.
    """

    width: int = 1  # words of each
    first: Callable[..., int] = lambda _view, *_values: 2  # the position of the first one
    adds_up: bool = True  # False: the reply is that of the last part


@dataclass(eq=False)
class StepFunction(Function):
    """A command that reads and changes one key, its first argument. It is parsed first, so a wrong line costs no lease."""

    read_if: When | None = None  # with these arguments it changes nothing, and runs as a read
    splits: Members | None = None

    def __call__(self, call: Call) -> None:
        # hot path
        node = call.node
        line = call.arguments
        wall_ms = node.now.wall_ms
        view = View(node, line, call.client.protocol, node.bucket, wall_ms, wall_ms, NO_RECORDS)
        values = self.parse(view)
        if self.read_if and self.read_if(*values):
            PlanView.of(call).start(_read, self, values)
        elif len(line) > MEMBERS_AT_ONCE and self.splits and not (call.is_queued or keys_of_step(call)):
            PlanView.of(call).start(self._whole_or_in_parts, self.splits, self.splits.first(view, *values))
        else:
            level = self.level_for(view, call.level, values) if self.chooses_level else call.level
            decides = self.may_decide and self.decides(view, values)
            call.begin_step(
                line[1],
                KeyStep(COMMANDS, line, view, self, values, decides, len(line) <= self.brief_arguments_max),
                level,
                call,
            )

    def as_shared(self, view: View) -> Request | None:
        if (self.read_if or self.chooses_level) and (
            self.reads_first(values := self.parse(view)) or self.conditional_if(*values)
        ):
            return None
        return view.arguments if self.is_ordinary else None

    def reads_first(self, values: Sequence[Any]) -> bool:
        return self.read_if is not None and self.read_if(*values)

    def is_long(self, line: Request) -> bool:
        return self.splits is not None and len(line) > ARGUMENTS_MAX

    def _whole_or_in_parts(self, view: PlanView, members: Members, first: int) -> Value:
        line = view.arguments
        may_divide = not view.bucket.rules.evicts  # After an eviction, the last parts could look like the whole (S7).
        if not may_divide or len(line) - first <= whole_members_max(view) * members.width:
            try:
                return Encoded(run_step(view, Lines([line], line[1:2], view.call.level, True)).replies[0])
            except Failure as failure:
                if not (may_divide and is_too_large(failure)):
                    raise
        return self._in_parts(view, members, first)

    def _in_parts(self, view: PlanView, members: Members, first: int) -> Value:
        """Runs the command as steps of `MEMBERS_AT_ONCE` members, between which other clients may see the key."""
        line = view.arguments
        width = members.width
        total = 0
        key = line[1]
        count = (len(line) - first) // width
        for at in range(0, count, MEMBERS_AT_ONCE):
            shorter = line[:first] + line[first + at * width : first + (at + MEMBERS_AT_ONCE) * width]
            with after_writes(at, f"of {count} members were written"):
                sent = View(view.node, shorter, view.protocol, view.bucket, view.wall_ms, view.now_ms, NO_RECORDS)
                reply = view.outcome(view.step(key, KeyStep(COMMANDS, shorter, sent, self, None, self.decides(sent))))
                if reply[:1] == b"-":
                    raise CommandError(reply[1:-2].decode())
            total += int(reply[1:]) if reply[:1] == b":" else 0
        return total if members.adds_up and reply[:1] == b":" else Encoded(reply)


# -- plans


@dataclass(eq=False)
class PlanFunction(Function):
    """A command of several reads and steps. Its fields say when it can run in a simpler or an atomic way. Those that end in
    `_if` are functions of the parsed arguments.
    """

    step_if: When = never  # all of it is one step on its first key
    long_if: When = never  # it is on one key, and goes in parts unless it is in a MULTI
    blind_if: When = never  # it sets or deletes without reading
    # It cannot be part of a step, because it uses another bucket, or makes siblings. This condition gets the view, too.
    apart_if: When = never
    reads: bool = False  # it begins with a read of its keys
    stores: bool = False  # it reads its other keys, and then changes the first one
    copies: bool = False  # as a store does, it may make a large copy, during which other steps pass it (V11)
    crosses: bool = False  # on keys of different groups, it is a step across them (R17)
    # Like `crosses`, but where availability is chosen, it is several steps if its keys lack a majority.
    moves: bool = False
    sets_all: bool = False  # it gives each of its keys a value
    waits_for: Callable[..., Wait | None] | None = None  # it blocks while it finds nothing (R14)

    def __post_init__(self) -> None:
        super().__post_init__()
        self.is_ordinary &= self.apart_if is never

    def __call__(self, call: Call) -> None:
        view = PlanView.of(call)
        values = self.parse(view)
        # In a MULTI, it is tried once.
        if self.waits_for is not None and call.order is call.client.order and (wait := self.waits_for(*values)):
            Blocked(lambda attempt: self._begin(PlanView.of(attempt), values), call, wait)
        else:
            self._begin(view, values)

    def _begin(self, view: PlanView, values: Sequence[Any]) -> None:
        call = view.call
        command = view.call.command
        if self.step_if(*values) or (self.long_if(*values) and call.is_queued):
            is_brief = len(call.arguments) <= self.brief_arguments_max
            step = KeyStep(COMMANDS, call.arguments, view, self, values, self.decides(view, values), is_brief)
            call.begin_step(command.keys_of(call.arguments)[0], step, self.level_for(view, call.level, values), call)
            return
        if self._is_transaction(view, values):
            view.start(self._as_transaction)
            return
        may_run_across = self.crosses and may_cross(call.client)
        if (may_run_across or (view.bucket.rules.atomic and self.blind_if(*values))) and _is_across(call):
            view.start(across)
        elif self.moves and not is_one_group(view.bucket, keys_of(call)) and moves_across(call):
            view.start(self._move_across, values)
        elif not (keys := keys_of_step(call)) or self.long_if(*values) or self.apart_if(view, *values):
            view.start(self._apart, values)
        elif command.keys[1] == 1:
            call.begin_step(keys[0], KeyStep(COMMANDS, call.arguments, view, self, values), call.level, call)
        else:
            view.start(self._in_group, keys, values)

    def _is_transaction(self, view: PlanView, values: Sequence[Any]) -> bool:
        """Returns whether the command is a move, or changes a key together with others. It is then one transaction (R23)."""
        changes_several = self.moves or self.copies or self.sets_all or (self.stores and self.may_decide)
        if not changes_several or view.bucket.prefers_availability(view.call.level):
            return False
        keys_min = 1 if self.moves else 2  # As a plain read, a move of a key to itself could be stale.
        return len(keys_of(view.call)) >= keys_min and not self.apart_if(view, *values)

    def _as_transaction(self, view: PlanView) -> Value:
        if (keys := keys_of_step(view.call)) and (reply := self._as_one_step(view, keys, True)) is not None:
            return reply
        return across(view, self.copies or self.stores)

    def _in_group(self, view: PlanView, keys: list[bytes], values: Sequence[Any]) -> Value:
        if self.moves and self.copies and not (view.bucket.grouped or moves_across(view.call)):
            view.exclude(keys[0], lasts=True)  # a RENAME to another group is several steps then
        reply = self._as_one_step(view, keys)
        return self._apart(view, values) if reply is None else reply

    def _as_one_step(self, view: PlanView, keys: list[bytes], is_whole: bool = False) -> Value:
        """Runs the command as one step on the group of its keys. Returns None if it cannot be one, and has not run."""
        if self.copies or self.stores:  # no later command of its connection on the group may pass it
            view.call.begin_update([*keys, view.bucket.group_of(keys[0])])
        reply = as_one_step(view, keys, is_whole)
        if reply is None:
            return None
        return _send(view.call, reply) if reply[0] == _TICKET else Encoded(reply)

    def _move_across(self, view: PlanView, values: Sequence[Any]) -> Value:
        try:
            return across(view, self.copies)
        except Failure as failure:
            if failure.code != QuorumNotReached.code and not isinstance(failure, OverLimit):
                raise
        return self._apart(view, values)

    def _apart(self, view: PlanView, values: Sequence[Any]) -> Value:
        if self.stores and (keys := view.call.command.keys_of(view.arguments)).count(keys[0]) > 1:
            return self._store_in_source(view, keys[0], [key for key in keys if key != keys[0]], values)
        return self.body(view, *values)

    def _store_in_source(self, view: PlanView, key: bytes, others: list[bytes], values: Sequence[Any]) -> Value:
        """Runs a command such as `SUNIONSTORE k k other` as one step on `key`, so that no change between its read and its write
        is lost. If the other keys are too large to send with a step, it runs as an ordinary plan.
        """
        view.fetch_outlines(others)
        if sum(map(whole_size_of, found := view.records.values())) <= BYTES_MAX and any(map(is_outline, found)):
            view.fetch(others)
        if sum(map(whole_size_of, view.records.values())) > BYTES_MAX or len(view.arguments) > ARGUMENTS_MAX:
            return self.body(view, *values)
        step = KeyStep(COMMANDS, view.arguments, view, self, values, self.decides(view, values))
        return Encoded(view.outcome(view.step(key, step)))

    def as_shared(self, view: View) -> Request | None:
        is_step = self.is_ordinary and self.waits_for is None and self.step_if(*(values := self.parse(view)))
        return view.arguments if is_step and not self.conditional_if(*values) else None

    def reads_first(self, values: Sequence[Any]) -> bool:
        return (self.reads or self.stores) and not self.step_if(*values)

    def is_apart(self, view: View, values: Sequence[Any]) -> bool:
        return self.apart_if(view, *values)


def _is_across(call: Call) -> bool:
    return not is_one_group(call.node.bucket, keys_of(call))


def across(view: PlanView, copies: bool = False) -> Value:
    """Runs the view's command as a transaction across groups. With `copies`, it may store a result of any size (V11)."""
    command = view.call.command
    step = Lines([view.arguments], (), view.call.level, not command.only_reads, crosses=True, copies=copies)
    step.is_lone = not (copies or command.barrier)
    return Encoded(run_step(view, step).replies[0])


class Deletion(PlanFunction):
    """The command DEL. With one key it needs no plan: its call is the sink of the operation."""

    # hot path

    def __call__(self, call: Call) -> None:
        if len(call.arguments) == 2 and can_be(call, call.arguments[1]):
            call.begin_step(call.arguments[1], DELETE, call.level, call)
        elif call.node.bucket.rules.atomic or not wants_one_moment(call.node.bucket, call.level) or keys_of_step(call):
            super().__call__(call)
        else:
            PlanView.of(call).start(self._whole_or_key_by_key)

    def _whole_or_key_by_key(self, view: PlanView) -> Value:
        found = at_one_moment(view) if len(keys_of(view.call)) > 1 else None
        return self.body(view, *self.parse(view)) if found is None else _send(view.call, found[0])

    def as_shared(self, view: View) -> Request | None:
        return view.arguments if len(view.arguments) == 2 else None


class _Declaration:
    """The decorator that declares a shape, such as `@step`. Its optional keywords set the fields of that shape."""

    def __init__(self, shape: type[Function]) -> None:
        self._shape = shape

    @overload
    def __call__(self, body: Callable[..., Any], /, **fields: Any) -> Function: ...
    @overload
    def __call__(self, /, **fields: Any) -> Callable[[Callable[..., Any]], Function]: ...
    def __call__(self, body: Any = None, /, **fields: Any) -> Any:
        return partial(self._shape, **fields) if body is None else self._shape(body, **fields)


read = _Declaration(ReadFunction)
step = _Declaration(StepFunction)
plan = _Declaration(PlanFunction)
