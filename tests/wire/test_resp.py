"""Both parsers of requests return the same, however the bytes are split. Limits and inline commands."""

from __future__ import annotations

import sys
import tracemalloc
from itertools import pairwise, product
from unittest.mock import patch

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from ringwise.wire import resp
from ringwise.wire.resp import Limits, Oversized, PureParser, Request, RequestParser, split_words

SMALL = Limits(bulk_bytes_max=64, elements_max=8, inline_bytes_max=40, request_bytes_max=300)


def encode(*arguments: bytes) -> bytes:
    return b"*%d\r\n" % len(arguments) + b"".join(b"$%d\r\n%b\r\n" % (len(each), each) for each in arguments)


def outcome(parser: RequestParser | PureParser, pieces: list[bytes]) -> tuple[list[Request], str]:
    requests: list[Request] = []
    for piece in pieces:
        requests += parser.feed(piece)
    return requests, parser.error


def cut(data: bytes, cuts: list[int]) -> list[bytes]:
    bounds = [0, *sorted(at % (len(data) + 1) for at in cuts), len(data)]
    return [data[start:end] for start, end in pairwise(bounds)]


# Valid and invalid requests, and some that only hiredis would accept.
arguments = st.one_of(
    st.sampled_from([b"", b"GET", b"a b", b"\r\n", b"*1\r\n$1\r\nx\r\n", b"$5", b">9999999", b"~", b"*1234567"]),
    st.binary(max_size=70),
)
good = st.lists(arguments, min_size=1, max_size=9).map(lambda each: encode(*each))
odd = st.one_of(
    st.sampled_from(
        [
            b"PING\r\n", b"\r\n", b"SET k 'a b'\n", b'GET "a\n', b"*0\r\n", b"*-1\r\n", b"*-5\r\n", b"*1\r\n:5\r\n",
            b"*1\r\n+abc\r\n", b"*1\r\n*1\r\n$1\r\na\r\n", b"*1\r\n$-1\r\n", b"*1\r\n$1\r\naXX", b"+OK\r\n", b":1\r\n",
            b"*x\r\n", b"*1\r\n$5000000000\r\n", b"*+1\r\n$1\r\na\r\n", b"*01\r\n$01\r\na\r\n", b"*1\r\n#t\r\n",
            b"*1\r\n_\r\n", b"*1\r\n=5\r\ntxt:a\r\n", b"*1\n$1\na\n", b"*9999999999\r\n", b"*1\r\n>9999999\r\n",
            b"*1\r\n~99999999\r\n", b"*1\r\n%9999999\r\n", b"-ERR x\r\n", b"*1\r\n-ERR x\r\n", b"*1\r\n,1.5\r\n",
            b"*1\r\n(123\r\n", b"*1\r\n!3\r\nabc\r\n", b"|1\r\n+a\r\n+b\r\n*1\r\n$1\r\na\r\n",
            b"*00000000000000000000000000001\r\n",
            b"*2\r\n=5\r\ntxt:a\r\n+a\r\n", b"*1\rX$1\rXa\rX",
        ]
    ),
    st.binary(max_size=90),
)  # fmt: skip


@settings(max_examples=400, deadline=None)
@given(
    st.lists(good | odd, min_size=1, max_size=6).map(b"".join),
    st.lists(st.integers(0, 2000), max_size=8),
    st.sampled_from([SMALL, Limits()]),
)
@example(b"*1\r\n$1\r\naXX*99999999\r\n", [], Limits())
@example(b"*1\r\n>99999999\r\n", [], Limits())
@example(encode(b"SET", b"k", b"v") * 3 + b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$5\r\nab", [], Limits())
def test_both_parsers_return_the_same(data: bytes, cuts: list[int], limits: Limits) -> None:
    """Requests and error are the same for the same bytes, however they are split."""
    whole = outcome(PureParser(limits), [data])
    assert outcome(PureParser(limits), cut(data, cuts)) == whole
    assert outcome(RequestParser(limits), [data]) == whole
    assert outcome(RequestParser(limits), cut(data, cuts)) == whole
    assert all(type(argument) is bytes for request in whole[0] for argument in request)


@settings(deadline=None)
@given(
    st.lists(st.lists(st.binary(max_size=60), min_size=1, max_size=5), max_size=5),
    st.lists(st.integers(0, 999), max_size=9),
)
def test_well_formed_requests_are_returned_unchanged(requests: list[Request], cuts: list[int]) -> None:
    pieces = cut(b"".join(encode(*request) for request in requests), cuts)
    assert outcome(RequestParser(), pieces) == (requests, "")


@pytest.mark.parametrize("count", range(2, 6))
def test_a_short_request_with_one_wrong_byte_is_the_same_to_both_parsers(count: int) -> None:
    """The right request comes first, so that the parser has seen its head."""
    data = encode(b"SET", *[b"k" * 10] * (count - 1))
    for at, byte in product(range(len(data) + 1), (b"", b"0", b"3", b"-", b"\r\n")):
        for damaged in (data[:at] + byte + data[at + 1 :], data[:at] + byte + data[at:]):
            assert outcome(RequestParser(), [data, damaged]) == outcome(PureParser(), [data, damaged])


def test_ever_new_names_of_commands_do_not_fill_the_memory() -> None:
    parser, before = RequestParser(), sys.getallocatedblocks()
    for number in range(20_000):
        assert parser.feed(encode(name := b"name%d" % number, b"k")) == [[name, b"k"]]
    assert sys.getallocatedblocks() - before < 20_000


def test_every_single_split_of_a_pipeline() -> None:
    data = encode(b"SET", b"k", b"v" * 20) + encode(b"GET", b"k") + b"PING\r\n" + encode(b"ECHO", b"\r\n*1\r\n")
    whole = outcome(PureParser(), [data])
    for at in range(len(data)):
        assert outcome(RequestParser(), [data[:at], data[at:]]) == whole


@pytest.mark.parametrize(
    ("data", "error"),
    [
        (b"*2147483648\r\n", "invalid multibulk length"),
        (b"*1048577\r\n", "invalid multibulk length"),
        (b"*" + b"1" * 32, "invalid multibulk length"),
        (b"*1\r\n$600000000\r\n", "invalid bulk length"),
        (b"*1\r\n$200000000\r\n", "a request of more than 100663296 bytes"),
        (b"*1\r\n$-1\r\n", "invalid bulk length"),
        (b"*1\r\n$x\r\n", "invalid bulk length"),
        (b"*1\r\n:1\r\n", "expected '$', got ':'"),
        (b"*1\r\n\x00", "expected '$', got '\\x00'"),
        (b"x" * 70_000, "too big inline request"),
        (b"GET 'a\r\n", "unbalanced quotes in request"),
    ],
)
def test_each_limit_has_its_error(data: bytes, error: str) -> None:
    parser = RequestParser()
    assert parser.feed(encode(b"PING") + data) == [[b"PING"]]
    assert parser.error == f"Protocol error: {error}"
    assert parser.feed(encode(b"PING")) == []


@pytest.mark.parametrize(
    ("request_", "argument_bytes"),
    [((b"SET", b"k", b"x" * 301, b"EX", b"1"), 301), ([b"x" * 100] * 4, 0)],
)
def test_a_request_that_is_too_large_is_skipped(request_: Request, argument_bytes: int) -> None:
    data = encode(*request_) + encode(b"PING")
    for size in (1, 7, 200, len(data)):
        parser = RequestParser(Limits(bulk_bytes_max=300, request_bytes_max=520))
        requests = [request for at in range(0, len(data), size) for request in parser.feed(data[at : at + size])]
        assert requests == [[b""], [b"PING"]] and not parser.error
        assert isinstance(requests[0], Oversized) and requests[0].argument_bytes == argument_bytes


def test_requests_at_the_limits_are_read() -> None:
    value = b"x" * Limits().bulk_bytes_max
    assert RequestParser().feed(encode(b"SET", b"k", value)) == [[b"SET", b"k", value]]
    assert RequestParser().feed(b"*1048576\r\n") == []
    many = [b""] * 8
    # Eight empty arguments exceed 300 bytes here.
    assert RequestParser(SMALL).feed(b"*8\r\n" + b"$0\r\n\r\n" * 8) == [[b""]]
    assert RequestParser().feed(encode(*many)) == [many]


def test_a_header_alone_allocates_no_memory() -> None:
    parser = RequestParser()
    for data in (b"*1000000\r\n", b"*1\r\n~999999\r\n", b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$2000000\r\n"):
        parser = RequestParser()
        parser.feed(data)
        assert parser._pure._size < 40


def test_a_large_value_in_pieces_is_never_copied_as_a_whole() -> None:
    parser = RequestParser()
    value = b"x" * 1_000_000
    data = encode(b"SET", b"k", value)
    pieces = [data[at : at + 1000] for at in range(0, len(data), 1000)]
    tracemalloc.start()
    try:
        assert not any(map(parser.feed, pieces[:-1]))
        requests = parser.feed(pieces[-1] + encode(b"PING"))
        assert tracemalloc.get_traced_memory()[1] < 1.5 * len(value)
    finally:
        tracemalloc.stop()
    assert requests == [[b"SET", b"k", value], [b"PING"]]


@pytest.mark.parametrize("cut", range(-3, 4))
def test_a_read_may_end_anywhere_around_the_end_of_a_large_value(cut) -> None:
    parser, value = RequestParser(), bytes(range(256)) * 400
    data = encode(b"SET", b"k", value, b"NX") + encode(b"PING")
    end = data.index(value) + len(value) + cut
    found = [each for piece in (data[:100], data[100:end], data[end:]) for each in parser.feed(piece)]
    assert found == [[b"SET", b"k", value, b"NX"], [b"PING"]]


@pytest.mark.parametrize(
    ("line", "words"),
    [
        (b"", []),
        (b" SET  k\tv \r", [b"SET", b"k", b"v"]),
        (b"SET \"a b\" 'c d'", [b"SET", b"a b", b"c d"]),
        (b"\"\\x41\\n\\\"\\z\" '\\'\\n'", [b'A\n"z', b"'\\n"]),
        (b'""', [b""]),
        (b'a"b"', [b"ab"]),
        (b'"a"b', None),
        (b'"a', None),
        (b"'a\\'", None),
    ],
)
def test_inline_words_are_quoted_as_in_redis(line: bytes, words: Request | None) -> None:
    assert split_words(line) == words


@settings(deadline=None)
@given(
    st.lists(arguments, min_size=1, max_size=60).map(lambda each: encode(*each)),
    st.lists(st.integers(0, 9999), max_size=3),
    st.lists(st.tuples(st.integers(0, 9999), st.sampled_from(b"$\r\n019x")), max_size=1),
    st.sampled_from([Limits(), Limits(bulk_bytes_max=64, request_bytes_max=1500)]),
)
def test_many_arguments_at_once_are_the_same_as_one_by_one(data, cuts, damage, limits):
    for at, byte in damage:
        data = data[: at % len(data)] + bytes([byte]) + data[at % len(data) + 1 :]
    with patch.object(resp, "_MANY", 999):
        expected = outcome(PureParser(limits), [data * 2])
    with patch.object(resp, "_MANY", 1):
        assert outcome(PureParser(limits), cut(data * 2, cuts)) == expected


def test_most_of_many_short_arguments_take_no_call_of_their_own():
    request = [b"%d" % number for number in range(20_000)]
    with patch.object(PureParser, "_parse_argument", autospec=True, side_effect=PureParser._parse_argument) as one:
        assert outcome(RequestParser(), cut(encode(*request), [100_000])) == ([request], "")
    assert one.call_count < 1_000
