"""Checks a stream and its group after faults (V9). The history ends with a read of the group, XPENDING and XRANGE.

entry       each acknowledged XADD has its entry, once and with its id; a refused one has none; the ids do not fall
delivered   the group has delivered each entry. If a reply was lost, the entry is pending, or its twin was acknowledged
pending     an entry that was delivered is pending until an XACK
"""

from collections import Counter
from collections.abc import Iterator, Sequence

from ringwise.sim.history import Operation, Violation

Entry = tuple[bytes, bytes]  # its id, and its value, which no other one has


def entries_in(operation: Operation) -> list[Entry]:
    """Returns the (id, value) pairs that an XREADGROUP has got. For any other operation, the list is empty."""
    is_read = operation.call[0] == b"XREADGROUP" and operation.reply
    return [(id_, fields[1]) for id_, fields in operation.reply[0][1]] if is_read else []


def check_stream(operations: Sequence[Operation]) -> list[Violation]:
    return [Violation(check, operations[0].key, text) for check, text in _problems(operations)]


def _problems(operations: Sequence[Operation]) -> Iterator[tuple[str, str]]:
    def named(name: bytes) -> list[Operation]:
        return [each for each in operations if each.call[0] == name]

    ends = [named(name)[-1] for name in (b"XREADGROUP", b"XPENDING", b"XRANGE")]
    if failed := [each for each in ends if each.outcome != "ok"]:
        yield "entry", f"{failed[0]} fails although all faults are over"
        return
    entries = [(id_, fields[1]) for id_, fields in ends[2].reply]
    counts = Counter(value for _, value in entries)
    ids = [tuple(map(int, id_.split(b"-"))) for id_, _ in entries]
    if ids != sorted(ids):
        yield "entry", f"the ids of {ends[2]} are out of order"
    for add in named(b"XADD"):
        if add.outcome == "ok" and (add.reply, add.call[-1]) not in entries:
            yield "entry", f"the entry of {add} is lost"
        elif counts[add.call[-1]] > (add.outcome != "refused"):
            yield "entry", f"the entry of {add} is there {counts[add.call[-1]]} times"
    delivered = {entry for each in operations for entry in entries_in(each)}
    kept = {each[0] for each in ends[1].reply} | {each.call[-1] for each in named(b"XACK") if each.outcome != "refused"}
    has_lost_reply = any(each.outcome == "unknown" for each in named(b"XREADGROUP"))
    for entry in entries:
        if entry not in delivered and not (has_lost_reply and entry[0] in kept):
            yield "delivered", f"no consumer has got {entry}"
        elif entry[0] not in kept:
            yield "pending", f"{entry} is neither pending nor acknowledged"
