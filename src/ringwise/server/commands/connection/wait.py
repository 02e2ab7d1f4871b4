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
from ringwise.server.errors import CommandError
from ringwise.server.execute.arguments import integer_of
from ringwise.server.execute.call import Call
from ringwise.server.execute.gather import Gather, Outlines
from ringwise.server.node_interface import members_up


def wait(call: Call) -> None:
    asked = integer_of(call.arguments[1])
    timeout_ms = integer_of(call.arguments[2], "ERR timeout is not an integer or out of range")
    if timeout_ms < 0:
        raise CommandError("ERR timeout is negative")
    client = call.client
    topology = call.node.topology
    written = client.written.keys
    elsewhere = client.written.take_elsewhere()
    keys = list(dict.fromkeys(filter(None, written)))
    if not (written or elsewhere):
        others = members_up(call.node) - {call.node.id}
        copies = len(topology.owners[call.node.bucket.slots.start])
        call.answer(min(len(others), max(0, copies - 1)))
        return
    numbers = {topology.owner_set[call.node.bucket.slot_of(key)] for key in keys or [b""]}
    copies = min(len(topology.sets[number].owners) for number in numbers)
    counts = [
        topology.in_scope(number, each.write_scope).needed(each.w)
        for each in client.written.levels
        for number in numbers
    ]
    w = max(1, min(counts, default=1))
    if asked < w or copies <= w or elsewhere:
        call.answer(min(w, copies) - 1)
        return
    if len(written) == written.maxlen and (written[0] or not keys):
        written.extend([b""] * len(written))  # placeholders, no keys: later writes push them out
        call.answer(w - 1)
        return
    is_answered = False

    def answer(count: int) -> None:
        """Answers WAIT with this count, unless it is answered already. Both the owners' answers and the timeout call this."""
        nonlocal is_answered
        if not is_answered:
            is_answered = True
            call.answer(count)

    def confirm(r: int) -> None:
        level = Level(r=r, w=MAJORITY, repair=True, name=f"r={r}")
        gather = Outlines(call, len(keys), partial(confirmed, r))
        for index, key in enumerate(keys):
            call.node.get(key, level, gather, index)

    def confirmed(r: int, gather: Gather) -> None:
        if is_answered:
            return
        reached = [each.acknowledged for each in gather.failures.values() if isinstance(each, QuorumNotReached)]
        if not gather.failures:
            client.written.note_confirmed(keys[-1], client.level)
            answer(r - 1)
        elif len(reached) == len(gather.failures) and max(w, copies - w) < min(reached) < r:
            confirm(min(reached))  # fewer owners are up than WAIT asks for: check those
        else:
            answer(w - 1)

    if timeout_ms:
        call.node.after(timeout_ms, partial(answer, w - 1))
    confirm(max(min(asked + 1, copies), copies - w + 1))
