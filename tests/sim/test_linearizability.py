"""The checker of linearizability accepts every history that has an order, and no other one."""

from dataclasses import replace
from random import Random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from sim.checks.linearizability import OK, Call, Model, Register, Reply, check
from sim.history import Outcome
from sim.scenario import Scenario
from sim.workload import REGISTERS
from tests.sim.planted import expect_caught, run_short

from ringwise.core.data.merging import agreed


def call(began_ms: float, ended_ms: float, command: str, reply: Reply = None, outcome: Outcome = "ok") -> Call:
    return Call(0, began_ms, ended_ms, tuple(command.encode().split()), reply, outcome)


def unknown(began_ms: float, command: str) -> Call:
    return call(began_ms, began_ms + 1, command, outcome="unknown")


CAS_AND_A_READ = [call(0, 1, "SET 2", OK), call(2, 9, "SET 4 IFEQ 2", OK), call(6, 8, "GET", b"2")]
LATE = [call(0, 1, "SET a", OK), unknown(2, "SET b"), call(4, 5, "GET", b"a"), call(6, 7, "GET", b"b")]

GOOD = {
    "nothing": [],
    "a read during a write shows either value": [
        call(0, 1, "SET a", OK),
        call(2, 9, "SET b", OK),
        call(3, 4, "GET", b"a"),
        call(5, 6, "GET", b"b"),
    ],
    "a value is written again during the writes of others": [
        call(0, 1, "SET a", OK),
        call(2, 9, "SET a", OK),
        call(3, 4, "SET b", OK),
        call(5, 6, "GET", b"a"),
    ],
    "a read during a compare-and-set (Kleppmann 2017, figure 9-4, without the read of A)": CAS_AND_A_READ,
    "a write of unknown outcome shows up late": LATE,
    "a write of unknown outcome never shows up": [*LATE[:3], call(6, 99, "GET", b"a")],
    "a refused write has no effect": [call(0, 1, "SET a", outcome="refused"), call(2, 3, "SET b NX", OK)],
    "the history ended before the reply, and the write counts": [
        call(0, 0, "SET a", outcome="open"),
        call(2, 3, "SET b XX", OK),
    ],
    "two unknown writes between two reads": [
        unknown(0, "INCR"),
        unknown(0, "INCR"),
        call(1, 2, "INCR", 1),
        call(3, 4, "INCR", 4),
    ],
    "an unknown write changes what another one finds": [
        unknown(0, "SET b IFEQ a"),
        unknown(0, "SET a"),
        call(1, 2, "GET", b"b"),
    ],
    "an unknown write brings an old value back": [
        call(0, 1, "SET a", OK),
        call(2, 3, "SET b", OK),
        unknown(2, "SET a"),
        call(4, 5, "GET", b"b"),
        call(6, 7, "GET", b"a"),
    ],
    "an unknown write and the next one leave the old value": [
        call(0, 1, "SET a", OK),
        unknown(2, "SET b"),
        call(3, 4, "GETSET a", b"b"),
        call(5, 6, "GET", b"a"),
    ],
    "an unknown deletion is needed late, and not early": [
        unknown(0, "DEL"),
        call(0, 3, "SET a", OK),
        call(1, 4, "GETSET a", None),
        call(5, 6, "DEL", 0),
    ],
    "a counter comes to a number again": [
        call(0, 1, "SET 1", OK),
        call(2, 3, "DEL", 1),
        call(4, 5, "INCR", 1),
        call(6, 7, "GET", b"1"),
    ],
    "a read begins when a write ends": [call(0, 1, "SET a", OK), call(1, 2, "GET", None)],
    "a lock that expires": [
        call(0, 1, "SET a NX", OK),
        unknown(1000, "DELEX IFEQ a"),
        call(1001, 1002, "SET b NX", OK),
        call(1003, 1004, "GET", b"b"),
    ],
}

BAD = {
    "stale read": [call(0, 1, "SET a", OK), call(2, 3, "SET b", OK), call(4, 5, "GET", b"a")],
    "a value that nobody wrote": [call(0, 1, "GET", b"a")],
    "lost update": [call(0, 1, "SET a", OK), call(2, 5, "GETSET b", b"a"), call(3, 6, "GETSET c", b"a")],
    "lost increment": [call(0, 3, "INCR", 1), call(1, 4, "INCR", 1)],
    "a value that goes backwards during a write": [
        call(0, 1, "SET a", OK),
        call(2, 9, "SET b", OK),
        call(3, 4, "GET", b"b"),
        call(5, 6, "GET", b"a"),
    ],
    "an old value after another client has read the new one (Kleppmann 2017, figure 9-4)": [
        *CAS_AND_A_READ,
        call(3, 5, "GET", b"4"),
    ],
    "two winners of NX": [call(0, 3, "SET a NX", OK), call(1, 4, "SET b NX", OK)],
    "two winners of a compare-and-set": [
        call(0, 1, "SET a", OK),
        call(2, 5, "SET b IFEQ a", OK),
        call(3, 6, "SET c IFEQ a", OK),
    ],
    "a write of unknown outcome that shows up, disappears and shows up again": [
        *LATE,
        call(8, 9, "GET", b"a"),
        call(10, 11, "GET", b"b"),
    ],
    "more increments than were sent": [*(unknown(0, "INCR") for _ in range(30)), call(1, 2, "INCR", 32)],
    "a write of unknown outcome before its start": [call(0, 1, "GET", b"a"), unknown(2, "SET a")],
    "a refused write is read": [call(0, 1, "SET a", outcome="refused"), call(2, 3, "GET", b"a")],
    "a lock that expires too early": [
        call(0, 1, "SET a NX", OK),
        unknown(1000, "DELEX IFEQ a"),
        call(500, 501, "SET b NX", OK),
    ],
}


@pytest.mark.parametrize("name", GOOD)
def test_accepts(name: str) -> None:
    assert check(GOOD[name], Register()) is None


@pytest.mark.parametrize("name", BAD)
def test_refuses(name: str) -> None:
    explanation = check(BAD[name], Register())
    assert explanation and explanation.decided


def test_the_explanation_ends_where_no_call_leads_on() -> None:
    assert str(check([*LATE, call(8, 9, "GET", b"a"), call(8, 12, "SET c", OK)], Register())).splitlines() == [
        "not linearizable. The longest order found has 5 calls:",
        "              0.0  client 0: SET a  ok at 1.0: OK",
        "              4.0  client 0: GET  ok at 5.0: a",
        "              2.0  client 0: SET b  unknown",
        "              6.0  client 0: GET  ok at 7.0: b",
        "              8.0  client 0: SET c  ok at 12.0: OK",
        "        Then the state is c, and none of these calls leads on:",
        "              8.0  client 0: GET  ok at 9.0: a",
    ]


def test_a_search_that_reaches_its_limit_accepts_nothing() -> None:
    explanation = check(GOOD["two unknown writes between two reads"], Register(), limit=3)
    assert explanation and not explanation.decided
    assert str(explanation).startswith("not decided")


# `*` is a new value, and `=` one of the last five.
COMMANDS: dict[str, tuple[Model[Any], list[str]]] = {
    "plain register": (Register(), ["GET", "SET *"]),
    "register": (
        Register(),
        ["GET", "GET", "SET *", "SET * NX", "SET * XX", "SET * IFEQ =", "GETSET *", "DEL", "DELEX IFEQ =", "INCR"],
    ),
    "counter": (Register(), ["GET", "INCR", "INCR", "SET 1", "DEL"]),
    "lock": (Register(), ["GET", "SET * NX", "SET * NX", "DELEX IFEQ =", "DELEX IFEQ ="]),
}


def linear_run[State: Reply](
    random: Random, model: Model[State], commands: list[str], count: int, values: int, lasts_ms: float, unknown: float
) -> list[Call]:
    """Calls that took effect a millisecond apart, each at a random moment between its start and its end.

    `unknown`: the share of calls without a reply. They take effect late, or never.
    """
    moments: list[tuple[float, Call]] = []
    recent = ["v0"]
    for number in range(count):
        recent = [*recent[-4:], f"v{random.randrange(values)}"]
        command = random.choice(commands).replace("*", recent[-1]).replace("=", random.choice(recent))
        began_ms, ended_ms = number - random.random() * lasts_ms, number + random.random() * lasts_ms
        if random.random() < unknown:
            late_ms = number + random.random() * count
            moments.append((late_ms, call(began_ms, ended_ms, command, outcome="unknown")))
        else:
            moments.append((number, call(began_ms, ended_ms, command)))
    state = model.absent
    calls = []
    for moment_ms, each in sorted(moments, key=lambda pair: pair[0]):
        replies = model.replies(state, each.command)
        if not replies:
            calls.append(replace(each, outcome="refused"))
        elif moment_ms < count:
            reply = random.choice(sorted(replies, key=repr))
            state = replies[reply]
            calls.append(replace(each, reply=reply if each.outcome == "ok" else None))
        else:
            calls.append(each)
    return calls


def with_wrong_reply(calls: list[Call], random: Random, apart_ms: float = 0) -> list[Call]:
    """Give a call the reply that another one with the same command got, so long before or after it."""
    acknowledged = [each for each in calls if each.outcome == "ok"]
    pairs = [
        (each, other.reply)
        for each in acknowledged
        for other in acknowledged
        if each.command[0] == other.command[0]
        and each.reply != other.reply
        and abs(each.began_ms - other.began_ms) >= apart_ms
    ]
    if not pairs:
        return calls
    wrong, reply = random.choice(pairs)
    return [replace(each, reply=reply) if each is wrong else each for each in calls]


def has_order[State: Reply](calls: list[Call], model: Model[State], state: State) -> bool:
    """Try all orders."""
    if not any(each.outcome == "ok" for each in calls):
        return True
    return any(
        has_order([other for other in calls if other is not each], model, after)
        for each in calls
        if each.outcome != "refused"
        and not any(other.outcome == "ok" and other.ended_ms < each.began_ms for other in calls)
        for reply, after in model.replies(state, each.command).items()
        if each.outcome != "ok" or each.reply == reply
    )


@pytest.mark.parametrize("kind", COMMANDS)
@given(
    random=st.randoms(use_true_random=True),
    count=st.integers(1, 7),
    lasts_ms=st.integers(1, 5),
    wrong=st.integers(0, 2),
)
@settings(deadline=None, max_examples=300)
def test_agrees_with_a_search_of_all_orders(kind: str, random: Random, count: int, lasts_ms: int, wrong: int) -> None:
    model, commands = COMMANDS[kind]
    calls = linear_run(random, model, commands, count, 2, lasts_ms, unknown=0.3)
    for _ in range(wrong):
        calls = with_wrong_reply(calls, random)
    assert (check(calls, model) is None) == has_order(calls, model, model.absent)


@pytest.mark.parametrize("kind", COMMANDS)
@pytest.mark.parametrize("seed", range(3))
def test_a_long_run_is_accepted_soon(seed: int, kind: str) -> None:
    """300 calls, of which ten run at a time, and fifteen have an unknown outcome."""
    model, commands = COMMANDS[kind]
    calls = linear_run(Random(seed), model, commands, 300, values=10**6, lasts_ms=10, unknown=0.05)
    assert check(calls, model, limit=100 * len(calls)) is None


@pytest.mark.parametrize("kind", ["plain register", "register"])
@pytest.mark.parametrize("seed", range(3))
def test_a_wrong_reply_in_a_long_run_is_found(seed: int, kind: str) -> None:
    model, commands = COMMANDS[kind]
    random = Random(seed)
    calls = linear_run(random, model, commands, 300, values=10**6, lasts_ms=5, unknown=0.05)
    wrong = with_wrong_reply(calls, random, apart_ms=50)
    explanation = check(wrong, model)
    assert explanation and explanation.decided
    assert set(explanation.candidates) - set(calls), "the explanation shows it"


def test_an_expiry_that_each_node_judges_by_its_own_clock_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def own_clock(patch: pytest.MonkeyPatch) -> None:
        patch.setattr(agreed, "with_agreed_expiry", lambda record, _wall_ms: record)

    skewed = Scenario(mix=REGISTERS, faults=("skew",))
    assert run_short(1, skewed).violations == []
    expect_caught(own_clock, skewed, {"linearizable"}, monkeypatch)
