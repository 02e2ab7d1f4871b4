"""The parser of command lines. That its errors are those of Redis is checked in test_differential.py."""

from __future__ import annotations

import inspect
import random
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Annotated

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.server.fake import FakeNode

from ringwise.core.errors import Failure
from ringwise.server.commands.table import TABLE
from ringwise.server.execute.function import Function
from ringwise.server.execute.parser import (
    EACH_KEY,
    ONCE,
    PAIRS,
    REPEATED,
    TO_THE_END,
    AnyOf,
    Counted,
    Key,
    Late,
    OneOf,
    Options,
    Parser,
    followed,
    integer,
)

NODE = FakeNode()
SYNTAX, NO_INTEGER = "ERR syntax error", "ERR value is not an integer or out of range"


class Every(Options):
    flag: bool = False
    text: bytes | None = None
    count: Annotated[int, integer("ERR count", 1), ONCE] = 1
    limit: Annotated[tuple[int, int], integer()] = (0, -1)
    weights: Annotated[list[int], integer(), EACH_KEY] = ()
    end: Annotated[object, OneOf(LEFT="left", AT=followed("at"))] = None
    bits: Annotated[int, AnyOf(ONE=1, TWO=2)] = 0


Keys = Annotated[list[bytes], Counted(integer("ERR keys", 1), "ERR too few")]


def every(view, target: Key, keys: Keys, options: Every): ...
def late(view, key: Key, options: Late[Every]): ...
def leading(view, options: Every, *numbers: int): ...
def optional(view, key: Key, first: int = 0, last: int | None = None): ...


def view_of(words):
    return SimpleNamespace(node=NODE, bucket=NODE.bucket, arguments=words, name=words[0].decode().lower(), now_ms=1)


def parse(function, line):
    return Parser(function, None).parse(view_of([b"name", *(line.encode().split() if isinstance(line, str) else line)]))


numbers = st.integers(-(2**63), 2**63 - 1)
texts = st.binary(max_size=3) | st.sampled_from([b"FLAG", b"count", b"AT"])
# By field: its words, and its value.
FIELDS = {
    "flag": st.just(([b"flag"], True)),
    "text": texts.map(lambda text: ([b"Text", text], text)),
    "count": st.integers(1, 2**63 - 1).map(lambda n: ([b"COUNT", b"%d" % n], n)),
    "limit": st.tuples(numbers, numbers).map(lambda pair: ([b"limit", *(b"%d" % n for n in pair)], pair)),
    "weights": st.tuples(numbers, numbers).map(lambda pair: ([b"WEIGHTS", *(b"%d" % n for n in pair)], pair)),
    "end": st.just(([b"LEFT"], "left")) | texts.map(lambda text: ([b"at", text], ("at", text))),
    "bits": st.sampled_from([([b"ONE"], 1), ([b"TWO", b"one", b"TWO"], 3)]),
}


@given(st.tuples(texts, texts), st.fixed_dictionaries({}, optional=FIELDS), st.randoms())
def test_options_in_any_order_and_case_are_read_as_they_were_meant(keys, chosen, rng):
    words = [word for words, _ in rng.sample(list(chosen.values()), len(chosen)) for word in words]
    target, found, options = parse(every, [b"t", b"2", *keys, *words])
    assert (target, found) == (b"t", list(keys))
    assert vars(options) == {name: value for name, (_, value) in chosen.items()}


@pytest.mark.parametrize(
    ("function", "line", "error"),
    [
        (every, "t 0 a WHAT", "ERR keys"),
        (every, "t 2 a", "ERR too few"),
        (every, "t 1 a COUNT 0 WHAT", "ERR count"),
        (every, "t 1 a WHAT COUNT 0", SYNTAX),
        (every, "t 1 a COUNT 1 COUNT 0", SYNTAX),
        (every, "t 1 a LIMIT x", SYNTAX),
        (every, "t 1 a LIMIT 01 1", NO_INTEGER),
        (every, "t 2 a b WEIGHTS 1", SYNTAX),
        (every, "t 1 a LEFT AT 1", SYNTAX),
        (leading, "FLAG 1 FLAG", NO_INTEGER),
        (optional, "k 1 x y", SYNTAX),
        (optional, "k x 1 y", NO_INTEGER),
    ],
)
def test_the_first_error_from_the_left_counts(function, line, error):
    with pytest.raises(Failure) as raised:
        parse(function, line)
    assert raised.value.reply() == error


def test_missing_words_give_the_defaults():
    assert [parse(optional, line)[1:] for line in ("k", "k 1", "k 1 2")] == [[0, None], [1, None], [1, 2]]
    assert parse(leading, "1 2")[1:] == parse(leading, "FLAG 1 2")[1:] == [1, 2]


def test_a_late_error_waits_until_the_options_are_asked_for():
    assert parse(late, "k COUNT 2")[1].get().count == 2
    _, options = parse(late, "k COUNT 0 FLAG")
    with pytest.raises(Failure, match="ERR count"):
        options.get()


def test_any_line_is_refused_or_fits_the_body_of_its_command():
    rng = random.Random(1)
    for name, command in TABLE.commands.items():
        if not isinstance(function := command.handler, Function):
            continue
        words = [
            b"1",
            b"1",
            b"2",
            b"0",
            b"-1",
            b"",
            b"k",
            b"9" * 19,
            *command.summary.encode().replace(b"[", b"").split(),
        ]
        words += [word.rstrip(b"]") for word in words if word.isupper()] * 3
        bind = inspect.signature(function.body).bind
        for _ in range(100):
            count = abs(command.arity) - 1 + (rng.randrange(5) if command.arity < 0 else 0)
            view = view_of([name.encode(), *rng.choices(words, k=count)])
            try:
                values = function.parse(view)
            except Failure as failure:
                assert failure.reply().startswith(("ERR ", "BADCONTEXT ")), view.arguments
            else:
                assert bind(view, *values), view.arguments


@pytest.mark.parametrize(
    ("line", "members", "is_conditional"),
    [
        ("SET k v EX 1 GET", None, False),
        ("SET k v IFEQ old", None, True),
        ("DELEX k", None, True),
        ("MSETNX a 1", None, True),
        ("MSETNX a 1 b 2", None, False),
        ("HGETALL k", None, False),
        ("HMGET k a b", "a b", False),
        ("HMSET k a 1 b 2", "a b", False),
        ("HSETNX k a 1", "a", True),
        ("ZADD k XX CH 1 a 2 b", "a b", False),
        ("ZINCRBY k 1 a", "a", False),
        ("ZRANK k a", None, False),
    ],
)
def test_parsed_arguments_tell_the_members_and_the_condition(line, members, is_conditional):
    words = line.encode().split()
    function = TABLE.find(words[0]).handler
    values = function.parse(view_of(words))
    assert function.members(values) == (members and members.encode().split())
    assert function.conditional_if(*values) is is_conditional


def test_an_option_may_be_repeated_or_take_all_further_words():
    class Change(Options):
        pair: Annotated[Sequence[tuple[int, int]], integer(), PAIRS, REPEATED] = ()
        drop: Annotated[Sequence[bytes], lambda _view, word: word, TO_THE_END] = ()

    options = Change.of(None, b"pair 1 2 PAIR 3 4 drop pair drop".split())
    assert (options.pair, options.drop) == (((1, 2), (3, 4)), (b"pair", b"drop"))
    for wrong in (b"pair 1", b"pair 1 2 drop"):
        with pytest.raises(Failure, match="syntax error"):
            Change.of(None, wrong.split())
