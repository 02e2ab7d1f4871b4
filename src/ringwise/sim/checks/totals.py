"""Transfers between the accounts of a group, at `strong` (R12). Each has a power of three as its amount, so the balances tell for
each transfer whether its source and its target have it.

* Always: a read shows all of a transfer that was acknowledged before, and nothing of one that was refused or sent later.
* Without faults: a read shows all of a transfer or nothing, so the total stays. No later read shows less.
* Under faults, a read may show a part of a transfer that is under way or has an unknown outcome. After repair, none does.
"""

from collections.abc import Iterator, Sequence

from ringwise.sim.history import Operation, Violation

TRANSFERS_MAX = 38  # their sum has 63 bits


def amount_of(number: int) -> int:
    return int(3**number)


def check_totals(
    transfers: Sequence[tuple[Operation, int, int]],
    reads: Sequence[Operation],
    last: Operation | None,
    has_faults: bool,
) -> list[Violation]:
    """A transfer comes with its source and its target. Returns the first violation."""
    key = transfers[0][0].key if transfers else b""
    if has_faults and (last is None or last.outcome != "ok"):
        return [Violation("total", key, "the accounts cannot be read after the faults")]
    return next(([each] for each in _violations(transfers, reads, last, has_faults)), [])


def _violations(
    transfers: Sequence[tuple[Operation, int, int]],
    reads: Sequence[Operation],
    last: Operation | None,
    has_faults: bool,
) -> Iterator[Violation]:
    seen_by: dict[int, Operation] = {}  # by transfer: the read that has shown it first
    for read in sorted((each for each in reads if each.outcome == "ok"), key=lambda each: each.ended_ms):
        if any(isinstance(each, Exception) for each in read.reply):
            yield Violation("total", read.key, f"{read} was no step: {read.reply}", (read,))
            continue
        digits = [_digits(int(balance or 0)) for balance in read.reply]
        if any(any(each[len(transfers) :]) for each in digits):
            yield Violation("total", read.key, f"{read} shows an amount that nobody has moved", (read,))
        for number, (transfer, source, target) in enumerate(transfers):
            shown = [each[number] for each in digits]
            whole = [(account == target) - (account == source) for account in range(len(digits))]
            earlier = seen_by.get(number)
            is_due = transfer.before(read) or (not has_faults and earlier is not None and earlier.before(read))
            if any(digit not in (0, right) for digit, right in zip(shown, whole, strict=True)):
                wrong = "shows a wrong amount of"
            elif any(shown) and (transfer.outcome == "refused" or transfer.began_ms > read.ended_ms):
                wrong = "shows the refused or later"
            elif shown != whole and is_due:
                wrong = "lacks"
            elif shown != whole and any(shown) and (read is last or not has_faults):
                wrong = "shows a half of"
            else:
                if any(shown):
                    seen_by.setdefault(number, read)
                continue
            yield Violation("total", read.key, f"{read} {wrong} {transfer}", (transfer, read))


def _digits(number: int) -> list[int]:
    """In balanced ternary, the lowest first."""
    digits = []
    for _ in range(TRANSFERS_MAX + 3):
        digits.append((number + 1) % 3 - 1)
        number = (number - digits[-1]) // 3
    return digits
