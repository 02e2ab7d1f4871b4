"""COPY, RENAME and MOVE: a read of one key, then a write of another (core/operations/copy.py).

In one group, that is one step (R12). Otherwise, writes to the source between the two steps are not in the copy. RENAME then
deletes what it has read, and nothing else; only after increments does it take everything, and write the target again. The RENAMEs
of one source take turns, so only one of them finds it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from ringwise.core.cluster.document import FORMAT_STEPS
from ringwise.core.data import versions
from ringwise.core.data.record import Sibling
from ringwise.core.errors import Failure
from ringwise.core.operations.copy import copied_values, forget, move_out, place, read_context
from ringwise.server.arguments import can_be
from ringwise.server.call import Call
from ringwise.server.commands.buckets import numbered_bucket
from ringwise.server.errors import SYNTAX, CommandError
from ringwise.server.function import Function, Key
from ringwise.server.group_call import GroupCall, keys_of_step
from ringwise.server.run import Run, command
from ringwise.server.view import DONE, View
from ringwise.wire.replies import Value


@command
def copy(view: View, source: Key, target: Key, *options: bytes) -> Value:
    """COPY source destination [DB n] [REPLACE]."""
    replaces, rest = False, iter(options)
    for option in rest:
        if option.upper() == b"REPLACE":
            replaces = True
        elif option.upper() == b"DB" and (number := next(rest, None)) is not None:
            view.target = numbered_bucket(view, number)
        else:
            raise CommandError(SYNTAX)
    if source == target and (view.target is None or view.target.bucket is view.bucket):
        raise CommandError("ERR source and destination objects are the same")
    record, version = _source(view, source)
    return int(version is not None and _write(view, target, replaces, record, version))


class _Turn(Call):
    """A call that ends its turn with its answer."""

    end: Callable[[], None]

    def reply(self, encoded: bytes) -> None:
        self.end()
        super().reply(encoded)

    def fail(self, failure: Failure) -> None:
        self.end()
        super().fail(failure)


def in_turn(function: Function, call: Call) -> None:
    """Starts a command that moves something from its first key to its second one. With one hash tag, it may still turn out to be
    no step, as a RENAMENX does whose condition has to be agreed on. So these take their turn, too."""
    node, source = call.node, call.arguments[1]
    if node.topology.format < FORMAT_STEPS or not can_be(call, source) or (node.bucket.grouped and keys_of_step(call)):
        Run(function, call)
        return
    turn = _Turn(call.client, call.table, call.command, call.arguments, call.level, call.batch, call.index)

    def start(end: Callable[[], None]) -> None:
        turn.node, turn.end = node, end
        node.after(node.config.request_timeout_ms, end)  # as its reservation ends
        try:
            Run(function, turn)
        except Failure as failure:
            turn.fail(failure)

    turn.begin_update([key for key in call.command.keys_of(call.arguments) if key])
    node.exclusions.enter(source, call.level, node.bucket, call.client.guarded(start))


def in_step_or_turn(function: Function, call: Call) -> None:
    """The same for a command without a condition, which is one step unless a key is linearizable."""
    if keys := keys_of_step(call):
        GroupCall(call, keys, [call.arguments], call.level, apart=partial(in_turn, function, call)).begin()
    else:
        in_turn(function, call)


@partial(Function, start=in_turn)
def rename(view: View, source: Key, target: Key) -> Value:
    """RENAME and RENAMENX; in between, both keys exist."""
    replaces = view.name == "rename"
    record, version = _source(view, source)
    if version is None:
        raise CommandError("ERR no such key")
    if is_moved := source != target and _write(view, target, replaces, record, version):
        _leave(view, source, target, record)
    return DONE if replaces else int(is_moved)


@partial(Function, start=in_turn, has_two_buckets=True)
def move(view: View, key: Key, number: bytes) -> Value:
    """MOVE key db; in between, both buckets have the key."""
    view.target = numbered_bucket(view, number)
    if view.target.bucket is view.bucket:
        raise CommandError("ERR source and destination objects are the same")
    record, version = _source(view, key)
    if is_moved := version is not None and _write(view, key, False, record, version):
        _leave(view, key, key, record)
    return int(is_moved)


def _leave(view: View, source: Key, target: Key, record: bytes) -> None:
    """Removes the source, whose record is in the target."""
    other_bucket, view.target = view.target, None
    if view.node.topology.format < FORMAT_STEPS:
        view.send(source, forget, read_context(record))
        return
    record = view.apply(source, move_out, read_context(record))
    if (version := versions.visible_version(record, view.wall_ms)) is not None:
        view.target = other_bucket
        _write(view, target, True, record, version)


def _source(view: View, key: Key) -> tuple[bytes, Sibling | None]:
    record = view.read(key)
    return record, versions.visible_version(record, view.wall_ms)


def _write(view: View, key: Key, replaces: bool, record: bytes, version: Sibling) -> bool:
    limit, values = view.node.config.collection_bytes_max, copied_values(record, version, view.wall_ms)
    apply = view.apply if replaces else view.apply_if
    return apply(key, place, replaces, limit, version.expiry_ms, version.flags, version.content_type.encode(), *values)
