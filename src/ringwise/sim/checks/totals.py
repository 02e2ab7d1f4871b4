"""Transfers between the accounts of a group, at `strong` (R12). Each has a power of three as its amount, so the balances tell for
each transfer whether its source and its target have it.

* Always: a step shows all of a transfer that was acknowledged before, and nothing of one that was refused or sent later.
* Without faults, or with one owner down: a step shows all of a transfer or nothing, so the total stays. No later step shows less,
  and of two reads, one shows all that the other does.
* Under faults, a step may show a part of a transfer that is under way or has an unknown outcome. After repair, none does.

A read shows all accounts, and the reply of a transfer shows its two.
"""

from collections.abc import Iterator, Sequence
from itertools import pairwise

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
    steps = [(read, [*range(len(read.reply))]) for read in reads if read.outcome == "ok"]
    steps += [(transfer, accounts) for transfer, *accounts in transfers if transfer.outcome == "ok"]
    seen_by: dict[int, Operation] = {}  # by transfer: the step that has shown it first
    seen_in: dict[frozenset[int], Operation] = {}  # the transfers that each read shows
    for step, accounts in sorted(steps, key=lambda each: each[0].ended_ms):
        if any(isinstance(each, Exception) for each in step.reply):
            yield Violation("total", step.key, f"{step} was no step: {step.reply}", (step,))
            continue
        digits = [_digits(int(balance or 0)) for balance in step.reply]
        if any(any(each[len(transfers) :]) for each in digits):
            yield Violation("total", step.key, f"{step} shows an amount that nobody has moved", (step,))
        for number, (transfer, source, target) in enumerate(transfers):
            shown = [each[number] for each in digits]
            whole = [(account == target) - (account == source) for account in accounts]
            earlier = None if has_faults else seen_by.get(number)
            is_due = transfer is step or transfer.before(step) or (earlier is not None and earlier.before(step))
            if any(digit not in (0, right) for digit, right in zip(shown, whole, strict=True)):
                wrong = "shows a wrong amount of"
            elif any(shown) and (transfer.outcome == "refused" or transfer.began_ms > step.ended_ms):
                wrong = "shows the refused or later"
            elif shown != whole and is_due:
                wrong = "lacks"
            elif shown != whole and any(shown) and (step is last or not has_faults):
                wrong = "shows a half of"
            else:
                if any(shown):
                    seen_by.setdefault(number, step)
                continue
            yield Violation("total", step.key, f"{step} {wrong} {transfer}", (transfer, step))
        if not has_faults and step in reads:
            seen_in[frozenset(number for number, each in enumerate(zip(*digits, strict=True)) if any(each))] = step
    for less, more in pairwise(sorted(seen_in, key=len)):
        if not less <= more:
            both = seen_in[less], seen_in[more]
            yield Violation(
                "total", both[0].key, "{} and {} each lack a transfer that the other shows".format(*both), both
            )


def _digits(number: int) -> list[int]:
    """In balanced ternary, the lowest first."""
    digits = []
    for _ in range(TRANSFERS_MAX + 3):
        digits.append((number + 1) % 3 - 1)
        number = (number - digits[-1]) // 3
    return digits
