"""Puts a large result under a key (V11): the owners stage it, and a short step places it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from msgspec import msgpack

from ringwise.core.data.collections.building import Content
from ringwise.core.data.record import CHECKSUM
from ringwise.core.errors import Failure
from ringwise.core.fibers import wait
from ringwise.core.operations.group import OutOfReach
from ringwise.core.operations.large_copy import Unstaged, is_absent, place_staged
from ringwise.core.operations.table import Step, name_of
from ringwise.server.execute.group_step import GroupView
from ringwise.server.execute.plan import PlanView
from ringwise.server.execute.view import View
from ringwise.server.node_interface import Node

FROM_BYTES = 512 * 1024  # a smaller result travels as the arguments of its step. The tests change it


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
    moves: bool = False,
) -> int | None:
    """Stores a result of about `size` bytes under `target`. Returns how many versions the target got, or 0 if nothing was
    stored.

    Returns None if the result is small or cannot be staged, so that the caller has to write it in the ordinary way. With
    `moves`, the one source is read again before the copy is placed, and nothing is stored if the source has gone.
    """
    node = to or view.node
    bucket = (to or view).bucket
    if size < FROM_BYTES or not (bucket.has_pages and view.is_by_itself):
        return None
    if isinstance(view, PlanView):
        level = view.call.level if replaces else bucket.conditional(view.call.level)
        if not (replaces or msgpack.decode(view.outcome(view.step(target, Step(name_of(is_absent)), level, to)))):
            return 0
        made = view.at_length(content)
        staged = wait(partial(node.transfer.copying.stage, bucket, target, made, level))
        if staged is None:
            return None
        if moves:
            view.fetch(sources)
            if (shown := view.visible(sources[0])) is None:
                return 0
            expiry_ms = shown.expiry_ms if shown.content_type == made.role else expiry_ms
        step = Step(name_of(place_staged), [staged.actor, int(replaces), expiry_ms])
        return staged.size if msgpack.decode(view.outcome(view.step(target, step, level, to))) else 0
    if bucket is not view.bucket:
        raise OutOfReach(view.bucket)
    exists = view.visible(target) is not None  # before any work: it raises NeedsSync for a linearizable key
    if isinstance(view, GroupView) and not replaces:
        view.is_conditional = True
        is_to_flag = (
            view.task.is_optional and bucket.rules.conditions == "agreed" and not view.working_copies.is_linearizable
        )
        if exists or is_to_flag:
            return 0  # in the second case, the step is undone, and runs again as a linearizable one
    seen = [(view.read(key)[CHECKSUM], view.visible(key) is None) for key in sources]
    find_staged = partial(node.transfer.copying.stage_in_step, view.arguments, seen, bucket, target, content())
    while isinstance(outcome := find_staged(), Unstaged):
        view.stage(outcome)
    if isinstance(outcome, Failure):
        raise outcome
    if outcome is None:
        return None
    return outcome.size if view.apply(target, place_staged, outcome.actor, replaces, expiry_ms) else 0
