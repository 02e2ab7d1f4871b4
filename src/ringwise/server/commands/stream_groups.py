"""The consumer groups of streams (V9): XGROUP, XACK, XCLAIM and XAUTOCLAIM."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import takewhile
from typing import Annotated

from ringwise.core.data.stream_rows import COUNT_MAX, ENTRY_ID, LEAST_ID, UNKNOWN, group_name, text_of
from ringwise.core.operations import stream_groups as groups
from ringwise.core.operations.stream_groups import Claim, Delivered
from ringwise.server.commands.stream_parts import (
    bound_in,
    check_upgraded,
    entry_reply,
    existing,
    group_of,
    id_in,
    parsed_id,
    shown,
    start_in,
    stream_of,
    with_group,
    wrong_options,
)
from ringwise.server.errors import CommandError
from ringwise.server.execute.arguments import integer_of
from ringwise.server.execute.function import always
from ringwise.server.execute.parser import Data, Key, Options, integer
from ringwise.server.execute.shapes import plan, step
from ringwise.server.execute.view import DONE, View
from ringwise.wire.replies import Value

CLAIMED_AT_ONCE = 1_000  # entries: some milliseconds of the event loop
_NEEDS_KEY = (
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option "
    "to create an empty stream automatically."
)
_subcommand = plan(step_if=always)  # a step whose key is not its first argument


def _bytes_max(view: View) -> int:
    return view.node.config.collection_bytes_max


def _group_options(view: View, words: Sequence[bytes], may_create: bool) -> tuple[bool, int]:
    """MKSTREAM and ENTRIESREAD."""
    creates, read, left = False, UNKNOWN, iter(words)
    for word in map(bytes.upper, left):
        if word == b"MKSTREAM" and may_create:
            creates = True
        elif word != b"ENTRIESREAD" or (number := next(left, None)) is None:
            raise wrong_options(view)
        elif (read := integer_of(number)) < UNKNOWN:
            raise CommandError("ERR value for ENTRIESREAD must be positive or -1")
    return creates, read


@_subcommand
def create(view: View, _name: bytes, key: Key, group: Data, start: bytes, *words: bytes) -> Value:
    creates, read = _group_options(view, words, True)
    check_upgraded(view)
    stream = stream_of(view, key) if creates else existing(view, key, _NEEDS_KEY)
    if len(words) > 3:
        raise wrong_options(view)
    last = stream.head().last if start == b"$" else id_in(start)
    if stream.row(group_name(group)) is not None:
        raise CommandError("BUSYGROUP Consumer Group name already exists")
    view.apply(key, groups.group_set, _bytes_max(view), stream, group, last, read)
    return DONE


@_subcommand
def set_id(view: View, _name: bytes, key: Key, group: bytes, start: bytes, *words: bytes) -> Value:
    read, stream = _group_options(view, words, False)[1], existing(view, key, _NEEDS_KEY)
    group_of(stream, key, group)
    if len(words) > 2:
        raise wrong_options(view)
    last = stream.head().last if start == b"$" else bound_in(start)
    view.apply(key, groups.group_set, _bytes_max(view), stream, group, last, read)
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
        view.apply(key, groups.consumer_create, _bytes_max(view), stream, group_of(stream, key, group), consumer)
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


def _claim_of(view: View, consumer: bytes, idle_ms: int, words: Sequence[bytes]) -> Claim:
    claim, left = Claim(consumer, idle_ms, view.now_ms, True), iter(words)
    for word in left:
        name = word.upper()
        if name in (b"FORCE", b"JUSTID"):
            claim = claim._replace(forces=True) if name == b"FORCE" else claim._replace(is_delivery=False)
        elif name not in (b"IDLE", b"TIME", b"RETRYCOUNT", b"LASTID") or (text := next(left, None)) is None:
            raise CommandError(f"ERR Unrecognized XCLAIM option '{shown(word)}'")
        elif name == b"LASTID":
            claim = claim._replace(last=id_in(text))
        else:
            number = integer_of(text, f"ERR Invalid {name.decode()} option argument for XCLAIM")
            if name == b"RETRYCOUNT":
                claim = claim._replace(deliveries=number)
            else:
                at_ms = number if name == b"TIME" else view.now_ms - number
                claim = claim._replace(delivered_ms=at_ms if 0 <= at_ms <= view.now_ms else view.now_ms)
    return claim


@step
def xclaim(view: View, key: Key, name: bytes, consumer: Data, idle: bytes, *words: bytes) -> Value:
    stream, group = with_group(view, key, name)
    idle_ms = integer_of(idle, "ERR Invalid min-idle-time argument for XCLAIM")
    ids = [id_ or LEAST_ID for id_ in takewhile(bool, map(parsed_id, words))]
    claim = _claim_of(view, consumer, idle_ms, words[len(ids) :])
    return _claimed(view, claim, view.apply(key, groups.group_claim, _bytes_max(view), stream, group, claim, ids))


class _ClaimOptions(Options):
    count: Annotated[int, integer("ERR COUNT must be > 0", 1, COUNT_MAX // 16)] = 100
    justid: bool = False


@step
def xautoclaim(
    view: View,
    key: Key,
    name: bytes,
    consumer: Data,
    idle_ms: Annotated[int, integer("ERR Invalid min-idle-time argument for XAUTOCLAIM")],
    start: Annotated[bytes, lambda _view, text: start_in(text)],
    options: _ClaimOptions,
) -> Value:
    """With a great COUNT, it may return early, and the client goes on at the cursor."""
    stream, group = with_group(view, key, name)
    claim, count = Claim(consumer, idle_ms, view.now_ms, not options.justid), min(options.count, CLAIMED_AT_ONCE)
    following, claimed, deleted = view.apply(
        key, groups.group_claim_idle, _bytes_max(view), stream, group, claim, start, count
    )
    return [text_of(following), _claimed(view, claim, claimed), [text_of(each) for each in deleted]]
