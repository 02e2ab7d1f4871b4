"""Runs the commands that move something out of one key one at a time, so that only one of them finds it: RENAME, MOVE, LMOVE."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from ringwise.core.errors import Failure
from ringwise.server.arguments import can_be
from ringwise.server.call import Call
from ringwise.server.function import Function
from ringwise.server.group_call import GroupCall, keys_of_step
from ringwise.server.run import Run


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
    if not can_be(call, source) or (node.bucket.grouped and keys_of_step(call)):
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
