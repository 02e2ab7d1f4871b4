"""Check linearizability: find one order of the calls on a key that explains all replies.

Each call must take effect at one moment between its start and its end. `check` gets the calls on one key, because a
history is linearizable if it is so for each key (Herlihy and Wing 1990). It builds the order call by call, and goes
back where no next call fits (Wing and Gong 1993). These rules keep the search short:

- No configuration is visited twice: the calls in the order so far, and the state after them (Lowe 2017).
- A call that changes nothing, such as a `GET`, is next as soon as its reply fits.
- A call of unknown outcome may take effect at any time after its start, or never. So it is only tried before a call
  with a reply. Of two configurations with the same state, the one that needs fewer unknown calls is enough.
- An order is given up when it loses a value that a later reply shows, and no other call can write that value.

The last rule works best if clients write each value once. Then a `SET IFEQ` also serves as a compare-and-set by
version. A value that expires is an unknown `DELEX IFEQ` that begins when its time is over.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cache
from math import inf
from typing import NamedTuple, TypeAlias

from sim.history import History, Outcome, Violation

LIMIT = 200_000  # configurations
EXPLANATION_LIMIT = 5_000  # configurations
SHOWN_MAX = 6  # calls

Command: TypeAlias = tuple[bytes, ...]  # without the key: (b"SET", b"a", b"NX")
Reply: TypeAlias = "bytes | int | frozenset[bytes] | tuple[Reply, ...] | None"
OK = b"OK"
Fact: TypeAlias = bytes | None  # a value


@dataclass(frozen=True, slots=True)
class Call:
    """A command, and what its client learned. The end and the reply count only if the outcome is `ok`."""

    client: int
    began_ms: float
    ended_ms: float
    command: Command
    reply: Reply = None
    outcome: Outcome = "ok"

    def __str__(self) -> str:
        ended = f"ok at {self.ended_ms:.1f}: {_show(self.reply)}" if self.outcome == "ok" else self.outcome
        return f"{self.began_ms:9.1f}  client {self.client}: {_show(b' '.join(self.command))}  {ended}"


class Model[State: Reply](ABC):
    """The sequential behaviour of one key of some Redis type, against which concurrent calls are checked.

    A *fact* is a value that the key has. The search uses facts to abandon an order early, when a reply needs a value that is
    gone for good.
    """

    absent: State  # the state of a key that does not exist

    @abstractmethod
    def replies(self, state: State, command: Command) -> Mapping[Reply, State]:
        """Returns each reply that the command can get in this state, mapped to the state after it. It is empty if Redis
        refuses.
        """

    def hides_change(self, call: Call) -> bool:
        """Returns whether the call could get its reply both when it changes the state, and when it does not."""
        return call.reply == OK

    def lost_facts(self, before: State, after: State) -> list[Fact]:
        """Returns the facts that hold in the state `before`, but not in `after`. The default of none turns the look-ahead off."""
        return []

    def needs(self, call: Call, fact: Fact) -> bool:
        """Returns whether the call's reply is possible only in a state in which the fact holds."""
        return False

    def may_restore(self, call: Call, fact: Fact) -> bool:
        """Returns whether the call may make the fact hold again. The default is True, which is always safe."""
        return True


class Register(Model[bytes | None]):
    """A string. Its facts are its values."""

    absent = None

    def replies(self, state: bytes | None, command: Command) -> Mapping[Reply, bytes | None]:
        match command:
            case (b"GET",):
                return {state: state}
            case (b"SET", value):
                return {OK: value}
            case (b"SET", value, b"NX") | (b"SET", value, b"NX", b"PX", _):
                return {OK: value} if state is None else {None: state}
            case (b"SET", value, b"XX"):
                return {OK: value} if state is not None else {None: state}
            case (b"SET", value, b"IFEQ", expected):
                return {OK: value} if state == expected else {None: state}
            case (b"GETSET", value):
                return {state: value}
            case (b"DEL",):
                return {int(state is not None): None}
            case (b"DELEX", b"IFEQ", expected):
                return {1: None} if state == expected else {0: state}
            case (b"INCR",):
                if state is not None and not _is_number(state):
                    return {}
                number = int(state or 0) + 1
                return {number: b"%d" % number}
        raise ValueError(f"the model of a register has no {command}")

    def lost_facts(self, before: bytes | None, after: bytes | None) -> list[Fact]:
        return [before] if before != after else []

    def needs(self, call: Call, fact: Fact) -> bool:
        if call.command[0] in (b"GET", b"GETSET"):
            return call.reply == fact
        return call.command[-2:] == (b"IFEQ", fact) and call.reply in (OK, 1)

    def may_restore(self, call: Call, fact: Fact) -> bool:
        return fact is None or fact in call.command or (call.command == (b"INCR",) and _is_number(fact))


@dataclass(frozen=True)
class Explanation:
    """Why calls are not known to be linearizable: the longest order found, and the calls that could be next."""

    decided: bool  # if not, the search came to its limit
    order: tuple[Call, ...]
    state: Reply
    candidates: tuple[Call, ...]

    def __str__(self) -> str:
        verdict = "not linearizable" if self.decided else "not decided, because there are too many orders"
        shown = [
            str(call)
            for place, call in enumerate(self.order, SHOWN_MAX)
            if place >= len(self.order) or self.candidates[0].reply in call.command  # it may have written that value
        ]
        return "\n        ".join(
            [
                f"{verdict}. The longest order found has {len(self.order)} calls:",
                *["       ..."] * (len(shown) < len(self.order)),
                *shown,
                f"Then the state is {_show(self.state)}, and none of these calls leads on:",
                *map(str, self.candidates),
            ]
        )


def check[State: Reply](calls: Iterable[Call], model: Model[State], limit: int = LIMIT) -> Explanation | None:
    """Returns None if the calls on one key are linearizable, and otherwise an explanation.

    `limit` bounds how many configurations the search visits or compares. If the search reaches the limit, the explanation
    says that it is undecided.
    """
    calls = sorted(calls, key=lambda call: call.began_ms)
    search = _Search(calls, model, limit)
    if search.finds_order():
        return None
    # A search that does not look ahead comes as far as the reply that does not fit, so it shows more.
    explanation = _Search(calls, model, min(limit, EXPLANATION_LIMIT), looks_ahead=False)
    decided = search.budget > 0
    if explanation.finds_order():
        assert not decided, "looking ahead missed an order"
        return None
    return explanation.explain(decided)


def check_register(key: bytes, history: History) -> list[Violation]:
    """Returns a violation if the commands on a linearizable key fit no single order, and otherwise an empty list."""
    operations = [each for each in history.operations if each.kind == "call" and each.key == key]
    calls = [
        Call(each.client, each.began_ms, each.ended_ms, each.call, each.reply, each.outcome)
        for each in operations
        if each.outcome != "refused"
    ]
    calls += [
        Call(
            call.client,
            call.began_ms + int(call.command[-1]),
            inf,
            (b"DELEX", b"IFEQ", call.command[1]),
            outcome="unknown",
        )
        for call in calls
        if call.command[-2:-1] == (b"PX",)
    ]
    explanation = check(calls, Register())
    return [] if explanation is None else [Violation("linearizable", key, str(explanation))]


class _Configuration[State: Reply](NamedTuple):
    """A point of the search: the calls that are ordered so far, as bit sets, and the state after them."""

    calls: int  # the calls that got a reply
    unknown_calls: int
    state: State
    previous: _Configuration[State] | None
    last_calls: tuple[Call, ...]  # unknown ones, and then one with a reply


# A state, the bit set of all unknown calls that are used so far, and the unknown calls that have just led to the state.
type _Way[State] = tuple[State, int, tuple[Call, ...]]


class _Search[State: Reply]:
    """A depth-first search for an order of the calls on one key that explains all their replies."""

    def __init__(self, calls: list[Call], model: Model[State], limit: int, looks_ahead: bool = True) -> None:
        """Prepares the search. `calls` must be sorted by their start."""
        self.calls = [call for call in calls if call.outcome == "ok"]
        self.unknown_calls = [call for call in calls if call.outcome in ("unknown", "open")]
        # Equal unknown calls are used in the order of their starts. This is the bit of the one before each, or 0.
        self.equal_before: list[int] = []
        latest: dict[Command, int] = {}
        for number, call in enumerate(self.unknown_calls):
            self.equal_before.append(latest.get(call.command, 0))
            latest[call.command] = 1 << number
        self.model = model
        self.replies = cache(model.replies)
        self.ways = cache(self._ways)
        self.dependent_calls = cache(self._dependent_calls)
        self.visited: defaultdict[tuple[int, State], list[int]] = defaultdict(list)
        self.budget = limit
        self.looks_ahead = looks_ahead
        self.longest = _Configuration(0, 0, model.absent, None, ())

    def finds_order(self) -> bool:
        branches = [iter([self.longest])]
        while branches and self.budget > 0:
            configuration = next(branches[-1], None)
            if configuration is None:
                branches.pop()
            elif self._is_new(self.visited[configuration.calls, configuration.state], configuration.unknown_calls):
                self.longest = max(self.longest, configuration, key=lambda each: each.calls.bit_count())
                if configuration.calls.bit_count() == len(self.calls):
                    return True
                branches.append(self._successors(configuration))
        return False

    def explain(self, decided: bool) -> Explanation:
        order: tuple[Call, ...] = ()
        configuration: _Configuration[State] | None = self.longest
        while configuration:
            order = configuration.last_calls + order
            configuration = configuration.previous
        candidates = tuple(self.calls[number] for number in self._candidates(self.longest.calls))
        return Explanation(decided, order, self.longest.state, candidates)

    def _is_new(self, visited: list[int], unknown_calls: int) -> bool:
        """Returns whether a configuration is worth visiting, and if so adds it to `visited` and charges the budget.

        `visited` has the bit sets of unknown calls with which the same state was reached before. The configuration is not new
        if one of them is a subset of `unknown_calls`.
        """
        if any(each & unknown_calls == each for each in visited):
            return False
        self.budget -= 1 + len(visited)
        visited.append(unknown_calls)
        return True

    def _candidates(self, calls: int) -> list[int]:
        """Returns the indexes of the calls that may come next after the bit set `calls`, sorted by their end.

        A call may come next if no other remaining call ended before it began.
        """
        candidates: list[int] = []
        rest = ~calls & ((1 << len(self.calls)) - 1)
        first_end_ms = inf
        while rest:
            number = (rest & -rest).bit_length() - 1
            if self.calls[number].began_ms > first_end_ms:
                break
            first_end_ms = min(first_end_ms, self.calls[number].ended_ms)
            candidates.append(number)
            rest &= rest - 1
        return sorted(candidates, key=lambda number: self.calls[number].ended_ms)

    def _successors(self, last: _Configuration[State]) -> Iterator[_Configuration[State]]:
        candidates = self._candidates(last.calls)
        successors = []
        for number in candidates:
            successor = self._successor(last, (last.state, last.unknown_calls, ()), number)
            if successor:
                if successor.state == last.state and not self.model.hides_change(self.calls[number]):
                    yield successor
                    return
                successors.append(successor)
        yield from successors
        first_end_ms = self.calls[candidates[0]].ended_ms
        begun = bisect_right(self.unknown_calls, first_end_ms, key=lambda call: call.began_ms)
        for number in candidates:
            for way in self.ways(last.state, last.unknown_calls, begun):
                successor = self._successor(last, way, number)
                if successor:
                    yield successor

    def _successor(self, last: _Configuration[State], way: _Way[State], number: int) -> _Configuration[State] | None:
        """Returns the configuration that extends `last` by the unknown calls of `way`, and then by the call at index
        `number`.

        Returns None if the call's reply does not fit, or if a value would be lost for good that a remaining call needs.
        """
        state, unknown_calls, way_calls = way
        call = self.calls[number]
        replies = self.replies(state, call.command)
        if call.reply not in replies:
            return None
        after = replies[call.reply]
        calls = last.calls | 1 << number
        if self.looks_ahead:
            for fact in self.model.lost_facts(last.state, after) + self.model.lost_facts(state, after):
                needing, restoring, unknown_restoring = self.dependent_calls(fact)
                if needing & ~calls and not restoring & ~calls and not unknown_restoring & ~unknown_calls:
                    return None
        return _Configuration(calls, unknown_calls, after, last, (*way_calls, call))

    def _dependent_calls(self, fact: Fact) -> tuple[int, int, int]:
        """Returns three bit sets: the calls that need the fact, the calls that may restore it, and the unknown calls that may
        restore it.
        """
        return (
            sum(1 << number for number, call in enumerate(self.calls) if self.model.needs(call, fact)),
            sum(1 << number for number, call in enumerate(self.calls) if self.model.may_restore(call, fact)),
            sum(1 << number for number, call in enumerate(self.unknown_calls) if self.model.may_restore(call, fact)),
        )

    def _ways(self, state: State, unknown_calls: int, begun: int) -> list[_Way[State]]:
        """Returns the states that calls of unknown outcome can lead to from `state`, each with the calls that it takes,
        shortest first.

        Only the first `begun` unknown calls are tried, without those that are already in the bit set `unknown_calls`.
        """
        visited: defaultdict[State, list[int]] = defaultdict(list, {state: [unknown_calls]})
        ways: list[_Way[State]] = [(state, unknown_calls, ())]
        for before, calls_before, way_calls in ways:
            for number, call in enumerate(self.unknown_calls[:begun]):
                if calls_before >> number & 1 or self.equal_before[number] & ~calls_before:
                    continue
                ways += [
                    (after, calls_before | 1 << number, (*way_calls, call))
                    for after in self.replies(before, call.command).values()
                    if self.budget > 0 and self._is_new(visited[after], calls_before | 1 << number)
                ]
        return ways[1:]


def _is_number(value: bytes) -> bool:
    return value.removeprefix(b"-").isdigit()


def _show(value: Reply) -> str:
    match value:
        case None:
            return "no value"
        case bytes():
            return value.decode("ascii", "backslashreplace")
        case frozenset():
            return f"{{{', '.join(map(_show, sorted(value)))}}}"
        case tuple():
            return f"[{', '.join(map(_show, value))}]"
    return str(value)
