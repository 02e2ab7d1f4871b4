"""What checks.consistency.bank finds by itself, and the history that it gives to its outside checker."""

import pytest
from checks.workloads.bank import Bank, Step, Transfer, steps_of, wrong_receipts

STEP = Step(began_ns=1, ended_ns=2, accounts=[0, 1], seen=[], amount=5)


def transfer(code):
    return Transfer("script", "receipt", STEP, None if code else "10 20", code)


@pytest.mark.parametrize(
    ("code", "receipt", "is_wrong"),
    [
        ("", "10 20", False),
        ("", None, True),
        ("", "5 25", True),
        ("TRYAGAIN", None, False),
        ("TRYAGAIN", "10 20", True),
        ("changed", "10 20", True),
        ("UNKNOWN", None, False),
        ("TimeoutError", "10 20", False),
    ],
)
def test_a_transfer_that_is_lost_or_repeated_or_made_after_a_refusal_is_found(code, receipt, is_wrong):
    assert bool(wrong_receipts([transfer(code)], {"receipt": receipt})) is is_wrong


def test_a_half_of_a_transfer_is_found():
    bank = Bank("bank", None, "account", "script")
    bank.note_audit(1, 2, [bank.opening[0] - 5, bank.opening[1] + 5, *bank.opening[2:]])
    assert not bank.wrong
    bank.note_audit(3, 4, [bank.opening[0] - 5, *bank.opening[1:]])
    assert bank.wrong


def test_a_transfer_with_an_unknown_outcome_is_in_the_history_if_it_has_a_receipt():
    transfers = [transfer(""), transfer("NOQUORUM"), transfer("UNKNOWN")]
    answered, unknown = Step(1, 2, [0, 1], [10, 20], 5), Step(1, 9, [0, 1], [10, 20], 5)
    assert steps_of(transfers, {"receipt": "10 20"}, 9) == [answered, unknown]
    assert steps_of(transfers, {"receipt": None}, 9) == [answered]
