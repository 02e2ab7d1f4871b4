"""WAIT: how many other replicas have the writes of this connection.

A reply to a write says that W owners have it. To confirm more, WAIT reads the keys again from as many owners as it has to, at a
level that repairs before it answers. When that read succeeds, so many owners have the writes.

    R = max(replicas + 1, N - W + 1)      the second term makes R + W > N, so the read sees every acknowledged write

After its timeout, or without one after the node's own deadline for reads, WAIT answers with what is certain: W - 1. The next WAIT
then accounts for the same writes again.

WAIT accounts for the writes since the last WAIT, and the last one before it. The connection remembers 64 of them. If there were
more, or some were in another bucket, the reply is W - 1, as the replies to the writes said.
"""

from __future__ import annotations

from functools import partial

from ringwise.core.consistency import MAJORITY, Level
from ringwise.core.errors import QuorumNotReached
from ringwise.server.arguments import integer_of
from ringwise.server.call import Call
from ringwise.server.errors import CommandError
from ringwise.server.gather import Gather
from ringwise.server.node_interface import members_up


def wait(call: Call) -> None:
    asked = integer_of(call.arguments[1])
    timeout_ms = integer_of(call.arguments[2], "ERR timeout is not an integer or out of range")
    if timeout_ms < 0:
        raise CommandError("ERR timeout is negative")
    client, topology = call.client, call.node.topology
    written = client.written
    keys = list(dict.fromkeys(filter(None, written)))
    if not (written or client.wrote_elsewhere):
        others = members_up(call.node) - {call.node.id}
        copies = len(topology.owners[call.node.bucket.slots.start])
        call.answer(min(len(others), max(0, copies - 1)))
        return
    numbers = {topology.owner_set[call.node.bucket.slot_of(key)] for key in keys or [b""]}
    copies = min(len(topology.sets[number].owners) for number in numbers)
    counts = [
        topology.in_scope(number, each.write_scope).needed(each.w) for each in client.write_levels for number in numbers
    ]
    w = max(1, min(counts, default=1))
    elsewhere, client.wrote_elsewhere = client.wrote_elsewhere, False
    if asked < w or copies <= w or elsewhere:
        call.answer(min(w, copies) - 1)
        return
    if len(written) == written.maxlen and (written[0] or not keys):
        written.extend([b""] * len(written))  # placeholders, no keys: later writes push them out
        call.answer(w - 1)
        return
    answer = _Answer(call)
    if timeout_ms:
        call.node.after(timeout_ms, partial(answer.send, w - 1))
    _confirm(answer, keys, max(min(asked + 1, copies), copies - w + 1), w, copies)


class _Answer:
    """The reply: after the owners' answers or after the timeout, whichever comes first."""

    __slots__ = ("call", "is_sent")

    def __init__(self, call: Call) -> None:
        self.call = call
        self.is_sent = False

    def send(self, count: int) -> None:
        if not self.is_sent:
            self.is_sent = True
            self.call.answer(count)


def _confirm(answer: _Answer, keys: list[bytes], r: int, w: int, copies: int) -> None:
    call = answer.call
    level = Level(r=r, w=MAJORITY, repair=True, name="wait")
    done = partial(_confirmed, answer, keys, r, w, copies)
    gather = Gather(call, len(keys), done, done)
    for index, key in enumerate(keys):
        call.node.get(key, level, gather, index)


def _confirmed(answer: _Answer, keys: list[bytes], r: int, w: int, copies: int, gather: Gather) -> None:
    if answer.is_sent:
        return
    client = gather.call.client
    if not gather.failures:
        client.written.clear()
        client.written.append(keys[-1])
        client.write_levels[:] = [client.level]
        answer.send(r - 1)
        return
    reached = [failure.acknowledged for failure in gather.failures.values() if isinstance(failure, QuorumNotReached)]
    fewer = min(reached) if len(reached) == len(gather.failures) else 0
    if max(w, copies - w) < fewer < r:
        _confirm(answer, keys, fewer, w, copies)  # fewer owners are up than WAIT asks for: check those
    else:
        answer.send(w - 1)
