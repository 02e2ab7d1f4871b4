"""What subscribers have got (R13). Each check is about one key, the channel of its name, and its key events.

published  no message comes twice, from a command that was refused, or before an earlier one of its connection. Without faults,
           all come, and those of steps in the order of the steps
events     there are no more events than changes. Without faults, each change has one, in the order of the changes
expired    while nodes restart one by one, a key that expires has one such event, and a key that lives on has none
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import accumulate

from sim.history import Operation, Violation


def check_published(
    operations: Sequence[Operation], got: list[bytes], where: str, is_calm: bool
) -> Iterator[Violation]:
    """Yields the violations in the messages that a subscriber, named by `where`, has got on one channel.

    No message may come twice, unpublished, or before an earlier message of its connection. With `is_calm` (no faults), all
    messages must come, and those of transactions and scripts in the order in which these ran.

    Each operation publishes its `value`. A transaction or script also increments the key, so its reply shows that order.
    """
    key = operations[0].key
    sent = {each.value: each for each in operations if each.outcome != "refused"}
    if len(sent.keys() & got) < len(got):
        yield Violation("published", key, f"{where} has a message twice, or one that was not published: {got}")
        return
    arrived = [sent[each] for each in got]
    by_connection = sorted(arrived, key=lambda each: each.client)
    if by_connection != sorted(arrived, key=lambda each: each.number):
        yield Violation("published", key, f"{where} has those of a connection in another order: {got}")
    if not is_calm:
        return
    if lost := [each for each in operations if each.outcome == "ok" and each.value not in got]:
        yield Violation("published", key, f"{where} misses {lost[0]}", (lost[0],))
    sums = [_count(each) for each in arrived if each.call[0] != b"PUBLISH" and each.outcome == "ok"]
    if sums != sorted(sums):
        yield Violation("published", key, f"{where} has those of the steps in the order {sums}")


def check_events(operations: Sequence[Operation], got: list[bytes], where: str, is_calm: bool) -> Iterator[Violation]:
    """Yields the violations in the events of one key that a subscriber, named by `where`, has got.

    There may be no event without a change. With `is_calm` (no faults), each change must succeed and have its event, in an
    order that explains the replies.

    Each operation either sets the key to one byte, or adds one byte or element and replies with the length. Its `value` is
    the name of its event.
    """
    key = operations[0].key
    changes = [each for each in operations if each.outcome != "refused"]
    if surplus := Counter(got) - Counter(each.value for each in changes):
        yield Violation("events", key, f"{where} has events without a change: {dict(surplus)}")
    elif is_calm and (unknown := [each for each in changes if each.outcome != "ok"]):
        yield Violation("events", key, f"{unknown[0]} fails, although no fault is active", (unknown[0],))
    elif is_calm:
        lengths = accumulate(got, lambda length, event: 1 if event == b"set" else length + 1, initial=0)
        replied = [(each.value, 1 if each.value == b"set" else _count(each)) for each in changes]
        if sorted(zip(got, list(lengths)[1:], strict=True)) != sorted(replied):
            yield Violation("events", key, f"{where} has {got}, which would give other replies")


def check_expired(operations: Sequence[Operation], got: list[bytes], where: str) -> Iterator[Violation]:
    """Yields a violation unless a subscriber has got exactly one `expired` event for a key that expired, and none for a key
    that lives.

    `operations` are a SET whose time to live is over, and perhaps a PERSIST. If an outcome is unknown, both counts are
    allowed.
    """
    write, *persists = operations
    allowed = {int(write.outcome == "ok" and not any(each.reply for each in persists))}
    if any(each.outcome == "unknown" for each in operations):
        allowed = {0, 1}
    if (count := got.count(b"expired")) not in allowed:
        yield Violation("expired", write.key, f"{where} has {count} such events", tuple(operations))


def _count(operation: Operation) -> int:
    """Returns the operation's reply as an integer. For a MULTI, it returns the first result of EXEC."""
    return int(operation.reply[-1][0] if operation.call[0] == b"MULTI;" else operation.reply)
