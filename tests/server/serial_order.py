"""Races a case (race_cases.py), and searches for an order in which a single node gives the same replies and the same keys.

test_differential.py compares that single node with Redis.
"""

from __future__ import annotations

from functools import cache
from string import Template
from urllib.parse import quote

from tests.server.fake import Connection, FakeNode
from tests.server.racing import encoded, parsed, says

from ringwise.admin.transfer.entry import Collector
from ringwise.core.data.merging import reading
from ringwise.core.data.types.or_map import STREAM
from ringwise.core.operations.copy import copied_values

CLIENTS = 12
KEYS = "kab"


def shown(record, wall_ms):
    """The value, and its expiry in thousands of seconds."""
    version = reading.visible_version(record, wall_ms)
    values = version and copied_values(record, version, wall_ms)
    if version and version.content_type == STREAM.entry:  # without its tags and times
        (stream := Collector("stream")).add(values)
        values = stream.members.items()
    return version and (tuple(values), round(version.expiry_ms, -6))


def prepared(ask, case, keys):
    """Prepares the keys, and returns the line of each client."""
    prepare, *lines = case
    names = dict(zip(KEYS, keys, strict=True))
    assert not str(reply := ask(Template(prepare).substitute(names))).startswith("-"), reply
    if "$context" in lines[0] or "$version" in lines[0]:
        _, [sibling], _, context, *_ = ask(f"RW.GET {keys[0]}")
        names |= {"context": quote(context), "version": quote(sibling[3])}
    return [Template(lines[i % len(lines)]).substitute(names, i=i, j=i // 4 + 1) for i in range(CLIENTS)]


def comparable(line, reply):
    """Without the names of versions and keys, which differ from node to node."""
    if isinstance(reply, str) and reply.startswith("-"):
        return reply[:16]
    if reply and line.startswith(("BLPOP", "BRPOP ", "BZ", "BLMPOP", "LMPOP", "ZMPOP")):
        return repr(reply[1:])
    if reply and line.startswith("XREAD"):
        return repr(reply[0][1])
    return bool(reply) if line.startswith(("RW.CAS", "RW.PUT", "RW.DEL")) else repr(reply)


@cache
class Alone:
    """The single node. A state is what its keys show, and the lines of RW.INCR that they remember."""

    def __init__(self, case):
        self._node, self._records = FakeNode(ordered=True), {}
        self._connection = Connection(self._node)
        self.lines = prepared(self._ask, case, KEYS)
        self.first = self._state(frozenset())
        self.after = cache(self._after)

    def _ask(self, line):
        reply = parsed(self._connection.send(encoded(line)))[-1]
        assert not str(reply).startswith(("-ERR syntax", "-ERR wrong", "-ERR unknown", "-NOSCRIPT", "-NOQUORUM")), reply
        return reply

    def _state(self, counted):
        state = tuple(shown(self._node.records.get(key.encode(), b""), self._node.now.wall_ms) for key in KEYS), counted
        self._records.setdefault(state, self._node.records)
        return state

    def _after(self, state, line):
        self._node.records = dict(self._records[state])
        return comparable(line, self._ask(line)), self._state(state[1] | {line} if "SESSION" in line else state[1])


class Race:
    def __init__(self, cluster, case, tag=""):
        self._cluster, self.case = cluster, case
        self.keys = [f"{tag}{key}{cluster.rng.getrandbits(48)}" for key in KEYS]
        self._lines = prepared(cluster.client(), case, self.keys)

    def start(self):
        nodes = self._cluster.nodes
        self._clients = self._cluster.start(map(says, self._lines), self._cluster.rng.sample(nodes, len(nodes)))
        return self

    def fault(self):
        """None if there is an order. In it, a command comes after all that were answered before it was sent."""
        cluster, alone = self._cluster, Alone(self.case)
        history = cluster.finish(self._clients)
        used = "".join(self.case)
        last = tuple(
            shown(cluster.record(key), cluster.wall_ms) if f"${name}" in used else None
            for name, key in zip(KEYS, self.keys, strict=True)
        )
        said = {
            each: (f"SREM k {each.reply}", "1")
            if line == "SPOP k" and each.reply
            else (line, comparable(line, each.reply))
            for line, each in zip(alone.lines, history, strict=True)
        }

        @cache
        def fits(state, left):
            # Of equal exchanges, the one that has ended first is never the worse choice.
            choices = {said[each]: each for each in reversed(left) if each.began <= left[0].ended}
            for (line, reply), chosen in reversed(choices.items()):
                expected, after = alone.after(state, line)
                if reply == expected and fits(after, tuple(each for each in left if each is not chosen)):
                    return True
            return not left and state[0] == last

        by_end = tuple(sorted(history, key=lambda each: each.ended))
        if fits(alone.first, by_end):
            return None
        return ", ".join(f"{said[each][0]:.40} → {each.reply!s:.40}" for each in by_end) + f"; then {last!s:.200}"
