"""The consumer groups of streams (V9): XGROUP, XACK, XCLAIM and XAUTOCLAIM."""

from __future__ import annotations

from itertools import takewhile
from typing import Annotated

from ringwise.core.data.types.stream_rows import COUNT_MAX, ENTRY_ID, LEAST_ID, UNKNOWN, group_name, text_of
from ringwise.core.operations import stream_groups as groups
from ringwise.core.operations.stream_groups import Claim, Delivered
from ringwise.server.commands.streams.stream_parts import (
    EntryId,
    bound_in,
    entry_reply,
    existing,
    group_of,
    id_in,
    parsed_id,
    shown,
    start_in,
    stream_of,
    with_group,
)
from ringwise.server.errors import CommandError, wrong_options
from ringwise.server.execute.arguments import integer_of
from ringwise.server.execute.function import always
from ringwise.server.execute.parser import AnyOf, Convert, Data, Key, Options, in_range, integer
from ringwise.server.execute.shapes import plan, step
from ringwise.server.execute.view import DONE, View
from ringwise.wire.replies import Value

CLAIMED_MAX = 1_000  # entries, which become one write
_NEEDS_KEY = (
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option "
    "to create an empty stream automatically."
)
_subcommand = plan(step_if=always)  # a step whose key is not its first argument


class _GroupOptions(Options):
    entriesread: Annotated[int, in_range("ERR value for ENTRIESREAD must be positive or -1", UNKNOWN)] = UNKNOWN

    @staticmethod
    def refusal(view: View, _word: bytes) -> str:
        return wrong_options(view.arguments)


class _CreateOptions(_GroupOptions):
    mkstream: bool = False


@_subcommand
def create(view: View, _name: bytes, key: Key, group: Data, start: bytes, options: _CreateOptions) -> Value:
    stream = stream_of(view, key) if options.mkstream else existing(view, key, _NEEDS_KEY)
    if len(view.arguments) > 8:
        raise CommandError(wrong_options(view.arguments))
    last = stream.head().last if start == b"$" else id_in(start)
    if stream.row(group_name(group)) is not None:
        raise CommandError("BUSYGROUP Consumer Group name already exists")
    view.apply(key, groups.group_set, view.collection_bytes_max, stream, group, last, options.entriesread)
    return DONE


@_subcommand
def set_id(view: View, _name: bytes, key: Key, group: bytes, start: bytes, options: _GroupOptions) -> Value:
    stream = existing(view, key, _NEEDS_KEY)
    group_of(stream, key, group)
    if len(view.arguments) > 7:
        raise CommandError(wrong_options(view.arguments))
    last = stream.head().last if start == b"$" else bound_in(start)
    view.apply(key, groups.group_set, view.collection_bytes_max, stream, group, last, options.entriesread)
    return DONE


@_subcommand
def destroy(view: View, _name: bytes, key: Key, group: bytes) -> Value:
    stream = existing(view, key, _NEEDS_KEY)
    if stream.group(group) is None:
        return 0
    view.apply(key, groups.group_destroy, stream, group)
    return 1


@_subcommand
def create_consumer(view: View, _name: bytes, key: Key, group: bytes, consumer: Data) -> Value:
    stream = existing(view, key, _NEEDS_KEY)
    return int(
        view.apply(
            key, groups.consumer_create, view.collection_bytes_max, stream, group_of(stream, key, group), consumer
        )
    )


@_subcommand
def delete_consumer(view: View, _name: bytes, key: Key, group: bytes, consumer: bytes) -> Value:
    stream = existing(view, key, _NEEDS_KEY)
    return view.apply(key, groups.consumer_delete, stream, group_of(stream, key, group), consumer) or 0


@step
def xack(view: View, key: Key, group: bytes, *ids: bytes) -> Value:
    stream = stream_of(view, key)
    if stream.row(group_name(group)) is None:
        return 0
    return view.apply(key, groups.group_acknowledge, stream, group, list(map(id_in, ids)))


def _claimed(view: View, claim: Claim, values: Delivered) -> Value:
    return [entry_reply(view, each) if claim.is_delivery else text_of(each[ENTRY_ID]) for each in values]


def _number(option: str) -> Convert:
    return integer(f"ERR Invalid {option} option argument for XCLAIM")


_TIMES = AnyOf(TIME=_number("TIME"), IDLE=lambda view, text: view.now_ms - _number("IDLE")(view, text))


class _ClaimOptions(Options):
    delivered_ms: Annotated[int, _TIMES] = UNKNOWN
    retrycount: Annotated[int, _number("RETRYCOUNT")] = UNKNOWN
    lastid: EntryId = LEAST_ID
    force: bool = False
    justid: bool = False

    @staticmethod
    def refusal(_view: View, word: bytes) -> str:
        return f"ERR Unrecognized XCLAIM option '{shown(word)}'"


@step(decides_if=always)
def xclaim(view: View, key: Key, name: bytes, consumer: Data, idle: bytes, *words: bytes) -> Value:
    """Gives the named pending entries to a consumer if they have been idle for long enough, and returns them. As in Redis,
    the group is looked up before the arguments are checked, and the options begin at the first word that is not an ID.
    """
    stream, group = with_group(view, key, name)
    idle_ms = integer_of(idle, "ERR Invalid min-idle-time argument for XCLAIM")
    ids = [id_ or LEAST_ID for id_ in takewhile(bool, map(parsed_id, words))]
    options = _ClaimOptions.of(view, words[len(ids) :])
    at_ms = options.delivered_ms if 0 <= options.delivered_ms <= view.now_ms else view.now_ms
    claim = Claim(consumer, idle_ms, at_ms, not options.justid, options.retrycount, options.force, options.lastid)
    return _claimed(
        view, claim, view.apply(key, groups.group_claim, view.collection_bytes_max, stream, group, claim, ids)
    )


class _AutoClaimOptions(Options):
    count: Annotated[int, integer("ERR COUNT must be > 0", 1, COUNT_MAX // 16)] = 100
    justid: bool = False


@step(decides_if=always)
def xautoclaim(
    view: View,
    key: Key,
    name: bytes,
    consumer: Data,
    idle_ms: Annotated[int, integer("ERR Invalid min-idle-time argument for XAUTOCLAIM")],
    start: Annotated[bytes, lambda _view, text: start_in(text)],
    options: _AutoClaimOptions,
) -> Value:
    """Gives idle pending entries from `start` on to a consumer: at most CLAIMED_MAX, whatever COUNT says. Returns the next
    cursor, the claimed entries, and the IDs of those that were deleted.
    """
    stream, group = with_group(view, key, name)
    claim = Claim(consumer, idle_ms, view.now_ms, not options.justid)
    count = min(options.count, CLAIMED_MAX)
    following, claimed, deleted = view.apply(
        key, groups.group_claim_idle, view.collection_bytes_max, stream, group, claim, start, count
    )
    return [text_of(following), _claimed(view, claim, claimed), [text_of(each) for each in deleted]]
