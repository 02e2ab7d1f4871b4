"""Checks a stream and its group after faults (V9). The history ends with a read of the group, XPENDING and XRANGE.

entry       each acknowledged XADD has its entry, once and with its id; a refused one has none; the ids do not fall
delivered   the group has delivered each entry. If a reply was lost, the entry is pending, or its twin was acknowledged
pending     an entry that was delivered is pending until an XACK

Unless availability was chosen (R23), there are two more checks:

id          no two entries have the same id, and an XADD gets a greater id than those that ended before it began. So a client that
            follows the stream with XREAD misses no entry
given       the group delivers no entry twice
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import permutations

from sim.history import Operation, Violation

Entry = tuple[bytes, bytes]  # its id, and its value, which no other one has


def entries_in(operation: Operation) -> list[Entry]:
    """Returns the (id, value) pairs that an XREADGROUP has got. For any other operation, the list is empty."""
    is_read = operation.call[0] == b"XREADGROUP" and operation.reply
    return [(id_, fields[1]) for id_, fields in operation.reply[0][1]] if is_read else []


def check_stream(operations: Sequence[Operation], is_agreed: bool) -> list[Violation]:
    """Returns the violations in all operations on one stream. Without `is_agreed`, availability was chosen."""
    problems = [*_problems(operations), *(_disagreements(operations) if is_agreed else ())]
    return [Violation(check, operations[0].key, text) for check, text in problems]


def _numbers_in(id_: bytes) -> tuple[int, ...]:
    return tuple(map(int, id_.split(b"-")))


def _disagreements(operations: Sequence[Operation]) -> Iterator[tuple[str, str]]:
    ids = Counter(id_ for id_, _ in operations[-1].reply or ())
    yield from (("id", f"{count} entries have the id {id_.decode()}") for id_, count in ids.items() if count > 1)
    adds = [each for each in operations if each.call[0] == b"XADD" and each.outcome == "ok"]
    for first, second in permutations(adds, 2):
        if first.before(second) and _numbers_in(first.reply) > _numbers_in(second.reply):
            yield "id", f"{second} has a smaller id than {first}, which had ended"
    given = Counter(entry for each in operations for entry in entries_in(each))
    yield from (("given", f"{count} consumers have got {entry}") for entry, count in given.items() if count > 1)


def _problems(operations: Sequence[Operation]) -> Iterator[tuple[str, str]]:
    def named(name: bytes) -> list[Operation]:
        return [each for each in operations if each.call[0] == name]

    ends = [named(name)[-1] for name in (b"XREADGROUP", b"XPENDING", b"XRANGE")]
    if failed := [each for each in ends if each.outcome != "ok"]:
        yield "entry", f"{failed[0]} fails although all faults are over"
        return
    entries = [(id_, fields[1]) for id_, fields in ends[2].reply]
    counts = Counter(value for _, value in entries)
    ids = [_numbers_in(id_) for id_, _ in entries]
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
