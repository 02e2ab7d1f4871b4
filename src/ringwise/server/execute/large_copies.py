"""Puts a large result under a key (V11): the owners stage it, and a short step places it."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import islice

from msgspec import msgpack

from ringwise.core.cluster.formats import Format
from ringwise.core.data.collections.building import Content
from ringwise.core.data.collections.large import changed_members
from ringwise.core.data.merging.versions import context_of, unseen_dots
from ringwise.core.data.record import CHECKSUM
from ringwise.core.data.types.or_map import HASH, KINDS, SORTED
from ringwise.core.errors import Failure
from ringwise.core.operations.copy import read_context
from ringwise.core.operations.group import NeedsMore
from ringwise.core.operations.large_copy import Member, is_absent, leave, members_in, place_staged, put_members
from ringwise.core.operations.table import Step, name_of
from ringwise.server.execute.group_step import GroupView
from ringwise.server.execute.plan import PlanView, at_length, wait
from ringwise.server.execute.view import Plan, View
from ringwise.server.node_interface import Node

FROM_BYTES = 512 * 1024  # a smaller result travels as the arguments of its step. The tests change it
CHANGES_AT_END = 2_000  # of the source of a RENAME, that its last step deals with. Owners remember so many (V4)
ROUNDS_MAX = 8
MEMBERS_AT_ONCE = 250


def place_large(
    view: View,
    target: bytes,
    sources: Sequence[bytes],
    size: int,
    content: Callable[[], Content],
    *,
    to: Node | None = None,
    replaces: bool = True,
    expiry_ms: int = 0,
) -> Plan[int | None]:
    """Returns how many versions the target has got; None if a result of about `size` bytes has to go in the ordinary way."""
    node = to or view.node
    bucket = (to or view).bucket
    if size < FROM_BYTES or not (
        bucket.has_pages and node.topology.allows(Format.STAGED_COPIES) and _is_by_itself(view)
    ):
        return None
    if isinstance(view, PlanView):
        level = view.call.level if replaces else bucket.conditional(view.call.level)
        if not (replaces or msgpack.decode((yield view.step(target, Step(name_of(is_absent)), level, to)))):
            return 0
        staged = yield from wait(
            partial(node.copying.stage, bucket, target, (yield from at_length(view, content)), level)
        )
        if staged is None:
            return None
        step = Step(name_of(place_staged), [staged.actor, int(replaces), expiry_ms])
        return staged.size if msgpack.decode((yield view.step(target, step, level, to))) else 0
    if bucket is not view.bucket:
        raise NeedsMore(b"")
    exists = view.visible(target) is not None  # before any work: it raises NeedsMore for a linearizable key
    if isinstance(view, GroupView) and not replaces:
        view.is_conditional = True
        if exists or (view.task.is_optional and bucket.rules.conditions == "agreed"):
            return 0  # in the second case, the step is undone, and the command runs apart
    seen = [(view.read(key)[CHECKSUM], view.visible(key) is None) for key in sources]
    outcome = node.copying.stage_in_step(view.arguments, seen, bucket, target, content())
    if isinstance(outcome, Failure):
        raise outcome
    if outcome is None:
        return None
    return outcome.size if view.apply(target, place_staged, outcome.actor, replaces, expiry_ms) else 0


def _is_by_itself(view: View) -> bool:
    """A later command of its step could change the result, which the owners have staged already."""
    return not isinstance(view, GroupView) or (len(view.task.lines) == 1 and view.arguments is view.task.lines[0])


def end_move(view: PlanView, source: bytes, role: str, target: bytes, to: Node) -> Plan[None]:
    """RENAME and MOVE, once the target has the copy. A busy hash or sorted set first hands its changes over, in rounds."""
    copied = view.read(source)
    for _ in range(ROUNDS_MAX if role in (HASH.entry, SORTED.entry) else 0):
        yield from view.fetch([source])
        after, shown = view.read(source), view.visible(source)
        names = changed_members(copied, after, shown.content_type) if shown else None
        if names is None or unseen_dots(context_of(copied), after) <= CHANGES_AT_END:
            break
        yield from _put(view, to, target, role, members_in(KINDS[role], after, view.wall_ms, names))
        copied = after
    if members := (yield from view.ask(source, leave, role.encode(), read_context(copied))):
        yield from _put(view, to, target, role, iter(members))


def _put(view: PlanView, to: Node, target: bytes, role: str, members: Iterator[Member]) -> Plan[None]:
    """A worker reads the members. These steps have no key events."""

    def next_members() -> list[Member]:
        some, size = [], 0
        for member in islice(members, MEMBERS_AT_ONCE):
            some.append(member)
            if (size := size + len(member[0]) + len(member[1] or b"")) > to.config.frame_bytes_max:
                break
        return some

    while some := (yield from wait(partial(to.compute, next_members))):
        if isinstance(some, BaseException):
            raise some
        arguments = to.config.collection_limit(in_pages=True), role.encode(), msgpack.encode(some)
        yield partial(to.run, target, Step(name_of(put_members), arguments), view.call.level)
