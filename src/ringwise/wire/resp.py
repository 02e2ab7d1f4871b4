"""Parses requests of the Redis protocol, with a fast parser in C and a plain one in Python.

    request    *<count>\\r\\n, then count times $<length>\\r\\n<bytes>\\r\\n
    inline     a line of words, as people type it

hiredis parses in C, but it was made for replies. It accepts types that a request must not have, allocates the length that a
header claims, and has no inline commands and no limits. So its result counts only if it encodes to the same bytes again
(`pack_command`, also in C). Both together take a quarter of a microsecond for a request. All other bytes go to `PureParser`:
unfinished requests, inline commands and garbage. It behaves as Redis's `processMultibulkBuffer` and `processInlineBuffer`,
with the same error texts. Like Redis, it ends at a line of HTTP, or a web page could send commands (P4).

Invariants
* `RequestParser` and `PureParser` return the same requests and the same error for the same bytes, however these are split.
  Canonical bytes have one meaning, and only `PureParser` reads others.
* A value that arrives in pieces is joined once. Nothing is parsed again before the missing bytes are there.
* A header alone allocates no memory.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass
from io import BytesIO
from operator import eq

import hiredis

Request = list[bytes]

ADMIN_CLIENT_NAME = b"ringwise-admin"  # The `ringwise` command and the live page give their connections this name.

_pack: Callable[[tuple[bytes, ...]], bytes] = hiredis.pack_command  # type: ignore[assignment]  # its stub takes one

_LENGTHS = [b"$%d" % length for length in range(16 * 1024)]
_length_of = _LENGTHS.__getitem__
_LINES = {b"*%d" % count: 1 + 2 * count for count in range(1, 10)}  # the number of lines of a request, by its header
_LINES_MAX = 8 * 1024  # a value with more line ends is left to the other parsers
_TWO, _THREE, _FOUR, _FIVE = b"2345"
_HEADS: dict[bytes, tuple[bytes, int]] = {}  # It has results of `_parse_head`.
_HEAD_BYTES_MAX = 64
_HEADS_MAX = 4096
_LONG_BYTES = 64 * 1024  # an argument of this size is collected in a buffer of its own
_MANY = 32  # arguments: so many are worth an attempt to parse them together
_HEADER_BYTES_MAX = 32  # enough for a type byte and a 64-bit number
ARGUMENT_OVERHEAD_BYTES = 48  # memory of an argument, beside its bytes
_NUMBER = re.compile(rb"-?[1-9][0-9]{0,18}|0")
_ANY_BELOW_0 = -(10**19)  # Redis reads a negative number of arguments as 0
# Headers with five or more digits. hiredis would allocate at once, and for up to 1,024 nested ones. (One pattern for all types
# takes four times as long, because only the search for a fixed first byte is fast.)
_HUGE_ARRAY = re.compile(rb"\*[0-9]{5}").search
_HUGE_PUSH = re.compile(rb">[0-9]{5}").search
_HUGE_SET = re.compile(rb"~[0-9]{5}").search
_HUGE_ATTRIBUTE = re.compile(rb"\|[0-9]{5}").search
_PUSH, _SET, _ATTRIBUTE = b">~|"

NOT_HTTP = "Protocol error: this port speaks the Redis protocol, and HTTP has another one"
NOT_TLS = "Protocol error: this port has no TLS"
_HTTP_WORDS = (b"post", b"host:")  # a browser sends one of them before anything that a page can choose
_TLS_HELLO = b"\x16\x03"  # a page's server can choose parts of it, such as the session ticket

SLACK_BYTES = 1024 * 1024  # an argument that is longer than a value by more than this is skipped, not kept
SKIPPED_FACTOR = 3  # a request with so many times the allowed bytes is not even skipped, but ends the connection
REDIS_BULK_BYTES_MAX = 512 * 1024 * 1024  # the limit of Redis, which clients may rely on


class Oversized(Request):
    """Stands for a request that was too large, and was skipped. Its only word is empty, which is the name of no command."""

    def __init__(self, argument_bytes: int) -> None:
        super().__init__([b""])
        self.argument_bytes = argument_bytes  # the size of the argument that is too long; 0 if only their sum is


@dataclass(frozen=True, slots=True)
class Limits:
    """The size limits of a request. A request with too many bytes is skipped. Too many elements, or too long an inline
    command, end the connection, as in Redis.
    """

    bulk_bytes_max: int = 16 * 1024 * 1024 + SLACK_BYTES
    elements_max: int = 1024 * 1024  # as Redis
    inline_bytes_max: int = 64 * 1024  # as Redis
    request_bytes_max: int = 32 * 1024 * 1024  # the memory that a request may take at the node


DEFAULT_LIMITS = Limits()


def limits_for(value_bytes_max: int) -> Limits:
    """Returns request limits that let a value of `value_bytes_max` bytes pass, and that are never below the defaults."""
    bulk_bytes_max = max(DEFAULT_LIMITS.bulk_bytes_max, value_bytes_max + SLACK_BYTES)
    return Limits(bulk_bytes_max, request_bytes_max=max(DEFAULT_LIMITS.request_bytes_max, bulk_bytes_max))


class RequestParser:
    """Turns bytes into requests. `error` describes invalid bytes behind the last request, after which nothing is parsed."""

    __slots__ = ("_bytes_max", "_idle", "_pure", "_reader", "error", "limits")

    def __init__(self, limits: Limits = DEFAULT_LIMITS) -> None:
        self.error = ""
        self.limits = limits
        self._pure = PureParser(limits)
        self._reader = hiredis.Reader()
        self._idle = True  # the next byte begins a request
        # So few bytes are within all limits, except for the number of elements: an argument has at least six bytes.
        self._bytes_max = min(limits.bulk_bytes_max, limits.request_bytes_max // (1 + ARGUMENT_OVERHEAD_BYTES // 6))

    def feed(self, data: bytes) -> list[Request]:
        """Takes received bytes, and returns the requests that are now complete. Invalid bytes set `error`.

        If the bytes are exactly one request with two to five short arguments, they are simply split at CRLF. Clients without
        pipelines send these, and hiredis would take more than twice as long. The result is certain: if the number of lines
        and all lengths are right, no split was inside an argument.
        """
        # hot path
        if not self._idle:
            return self._finish_request(data)
        try:
            digit = data[1]
            if digit == _TWO:
                head, key, rest = data.rsplit(b"\r\n", 2)
                name, key_bytes = _HEADS.get(head) or _parse_head(head)
                if len(key) == key_bytes and not rest:
                    return [[name, key]]
            elif digit == _THREE:
                head, key, third, value, rest = data.rsplit(b"\r\n", 4)
                name, key_bytes = _HEADS.get(head) or _parse_head(head)
                if len(key) == key_bytes and third == _LENGTHS[len(value)] and not rest:
                    return [[name, key, value]]
            elif digit == _FOUR:
                head, key, third, one, fourth, two, rest = data.rsplit(b"\r\n", 6)
                name, key_bytes = _HEADS.get(head) or _parse_head(head)
                if len(key) == key_bytes and third == _LENGTHS[len(one)] and fourth == _LENGTHS[len(two)] and not rest:
                    return [[name, key, one, two]]
            elif digit == _FIVE:
                head, key, third, value, fourth, one, fifth, two, rest = data.rsplit(b"\r\n", 8)
                name, key_bytes = _HEADS.get(head) or _parse_head(head)
                is_whole = len(key) == key_bytes and third == _LENGTHS[len(value)] and not rest
                if is_whole and fourth == _LENGTHS[len(one)] and fifth == _LENGTHS[len(two)]:
                    return [[name, key, value, one, two]]
        except IndexError, ValueError:  # It has too few lines, or an argument that is longer than the table.
            pass
        return (len(data) <= self._bytes_max and _parse_uniform(data)) or self._parse_fast(data)

    def _finish_request(self, data: bytes) -> list[Request]:
        requests = self._parse_slowly(data, 1)
        if requests and not self._idle:
            self._idle = True
            requests += self._parse_fast(self._pure.take_rest())
        return requests

    def refuse(self, reason: str) -> None:
        """Sets `error` for a reason that the caller has found."""
        self.error = reason

    def _parse_slowly(self, data: bytes, limit: int = -1) -> list[Request]:
        pure = self._pure
        requests = pure.feed(data, limit)
        self.error = pure.error
        self._idle = pure.idle
        return requests

    def _parse_fast(self, data: bytes) -> list[Request]:
        """Parses `data` with hiredis, and returns the complete requests. `data` has to begin at the start of a request.
        Whatever hiredis cannot parse safely and exactly goes to the pure parser.
        """
        if (
            data.find(b"\r", 1, 8) < 0  # an inline command, or more than six digits in the first header
            or (data.find(b"*", 1) >= 0 and _HUGE_ARRAY(data, 1))
            or (_PUSH in data and _HUGE_PUSH(data))
            or (_SET in data and _HUGE_SET(data))
            or (_ATTRIBUTE in data and _HUGE_ATTRIBUTE(data))
            or len(data) > self._bytes_max
        ):
            return self._parse_slowly(data)
        reader = self._reader
        gets = reader.gets
        try:
            reader.feed(data)
            first = gets()
            request = gets()
            if request is False and first and _pack(tuple(first)) == data:
                return [first]
            requests: list[Request] = [] if first is False else [first]
            while request is not False:
                requests.append(request)
                request = gets()
            packed = b"".join(map(_pack, map(tuple, requests)))
            if packed == data:
                return requests if all(requests) else list(filter(None, requests))
        except hiredis.HiredisError, TypeError, ValueError, ArithmeticError:
            packed = b""
            requests = []
        self._reader = hiredis.Reader()  # the old one has failed, or has a part of a request
        if not data.startswith(packed):
            return self._parse_slowly(data)
        return list(filter(None, requests)) + self._parse_slowly(data[len(packed) :])


def _parse_head(head: bytes) -> tuple[bytes, int]:
    """Parses the four lines of a request that precede its key, such as `*2 $3 GET $16`, and returns the command's name and
    the key's length. The length is -1 unless the lines begin a valid, short request.
    """
    if len(head) > _HEAD_BYTES_MAX or len(lines := head.split(b"\r\n")) != 4:
        return b"", -1
    count, name_header, name, key_header = lines
    key_bytes = int(key_header[1:]) if key_header[1:].isdigit() else -1
    is_short = 0 <= key_bytes < len(_LENGTHS) and key_header == _LENGTHS[key_bytes]
    if not (is_short and count in _LINES and name_header == _LENGTHS[len(name)]):
        return b"", -1
    if len(_HEADS) >= _HEADS_MAX:
        _HEADS.clear()
    _HEADS[head] = name, key_bytes
    return name, key_bytes


def _parse_uniform(data: bytes) -> list[Request] | None:
    """Parses a pipeline whose requests are complete and have the same number of short arguments, or returns None."""
    parts = data.split(b"\r\n", _LINES_MAX)
    width = _LINES.get(parts[0], 0)
    if not width or parts.pop() or len(parts) % width or parts[::width].count(parts[0]) * width != len(parts):
        return None
    columns: list[list[bytes]] = []
    try:
        if len(parts) == width:
            return [request] if list(map(_length_of, map(len, request := parts[2::2]))) == parts[1::2] else None
        for at in range(2, width, 2):
            column = parts[at::width]
            if list(map(_length_of, map(len, column))) != parts[at - 1 :: width]:
                return None
            columns.append(column)
    except IndexError:
        return None
    return list(map(list, zip(*columns, strict=True)))


class PureParser:
    """Parses one request after another in plain Python. Between two calls of `feed`, it keeps an unfinished request."""

    __slots__ = (
        "_arguments",
        "_chunks",
        "_length",
        "_limits",
        "_long",
        "_missing",
        "_needed",
        "_request_bytes",
        "_size",
        "_to_skip",
        "error",
    )

    def __init__(self, limits: Limits = DEFAULT_LIMITS) -> None:
        self.error = ""
        self._limits = limits
        self._chunks: list[bytes] = []
        self._size = 0  # bytes in chunks
        self._needed = 1  # the bytes that must be buffered before parsing is tried again
        self._arguments: Request = []
        self._missing = 0  # the arguments that the request still lacks; 0 between two requests
        self._length = -1  # the length of the next argument; -1 before its header
        self._long: BytesIO | None = None  # the bytes of a long argument that have arrived so far
        self._request_bytes = 0
        self._to_skip = 0  # bytes of an argument that is too long

    @property
    def idle(self) -> bool:
        """Returns whether the parser is between two requests, with no bytes buffered and no error."""
        return not self._size and not self._missing and not self.error

    def take_rest(self) -> bytes:
        """Removes and returns the buffered bytes, so that another parser can continue with them."""
        rest = b"".join(self._chunks)
        self._chunks.clear()
        self._size = 0
        self._needed = 1
        return rest

    def feed(self, data: bytes, limit: int = -1) -> list[Request]:
        """Returns the requests that are now complete: at most `limit`, or all for -1. Invalid bytes set `error`."""
        if self.error or not data:
            return []
        if self._length >= _LONG_BYTES and self._size < self._length and not (data := self._add_to_long(data)):
            return []
        self._chunks.append(data)
        self._size += len(data)
        if self._size < self._needed:
            return []
        buffer = b"".join(self._chunks)
        requests: list[Request] = []
        at = 0
        are_short = True
        while len(requests) != limit:
            self._needed = 1
            can_parse_many = (
                are_short
                and self._missing > _MANY
                and self._length < 0
                and not self._to_skip
                and not isinstance(self._arguments, Oversized)
            )
            if can_parse_many:
                size = self._parse_short_arguments(buffer, at)
                at += size
                are_short = 2 * size > len(_LENGTHS)
                continue
            step = self._parse_argument(buffer, at) if self._missing else self._parse_start(buffer, at, requests)
            if not step:
                break
            at += step
            if self._arguments and not self._missing:
                requests.append(self._arguments)
                self._arguments = []
        rest = b"" if self.error else buffer[at:]
        self._chunks = [rest] if rest else []
        self._size = len(rest)
        return requests

    def _add_to_long(self, data: bytes) -> bytes:
        """Appends received bytes to the long argument that is being read, and returns the bytes that follow that argument."""
        if self._long is None:
            self._long = BytesIO()
            self._long.write(self.take_rest())
        end = self._length - self._long.tell()
        self._long.write(memoryview(data)[:end])
        if end <= len(data):
            self._arguments.append(self._long.getvalue())
            self._long = None
            self._length = -1
            self._to_skip = 2
        return data[end:]

    # `_parse_start`, `_parse_argument` and `_parse_inline` return how many bytes they have used.
    # They return 0 if the buffer has too few bytes, and after an error.

    def _parse_start(self, buffer: bytes, at: int, requests: list[Request]) -> int:
        if at == len(buffer):
            return 0
        if buffer[at] != 0x2A:  # "*"
            return self._parse_inline(buffer, at, requests)
        count, size = self._parse_header(
            buffer, at, _ANY_BELOW_0, self._limits.elements_max, "invalid multibulk length"
        )
        if size:
            self._missing = max(0, count)
            self._request_bytes = 0
        return size

    def _parse_short_arguments(self, buffer: bytes, at: int) -> int:
        """Parses many short arguments at once, but never the request's last one, and returns the number of bytes used."""
        limits = self._limits
        parts = buffer[at : at + min(len(_LENGTHS), limits.bulk_bytes_max)].split(b"\r\n", 2 * self._missing - 2)[:-1]
        are_whole = [*map(eq, map(_length_of, map(len, parts[1::2])), parts[::2]), False]
        del parts[2 * are_whole.index(False) :]
        arguments = parts[1::2]
        request_bytes = self._request_bytes + sum(map(len, arguments)) + ARGUMENT_OVERHEAD_BYTES * len(arguments)
        if request_bytes > limits.request_bytes_max:
            return 0
        self._arguments += arguments
        self._missing = self._missing - len(arguments)
        self._request_bytes = request_bytes
        return sum(map(len, parts)) + 2 * len(parts)

    def _parse_argument(self, buffer: bytes, at: int) -> int:
        if self._to_skip:
            size = min(self._to_skip, len(buffer) - at)
            self._to_skip -= size
            self._missing -= not self._to_skip
            return size
        if self._length >= 0:
            end = at + self._length
            if len(buffer) < end + 2:
                self._needed = end + 2 - at
                return 0
            self._arguments.append(buffer[at:end])
            self._length = -1
            self._missing -= 1
            return end + 2 - at  # Redis does not check the final \r\n either
        if at == len(buffer):
            return 0
        if buffer[at] != 0x24:  # "$"
            got = chr(buffer[at]) if 0x20 < buffer[at] < 0x7F else f"\\x{buffer[at]:02x}"
            return self._fail(f"expected '$', got '{got}'")
        length, size = self._parse_header(buffer, at, 0, REDIS_BULK_BYTES_MAX, "invalid bulk length")
        if not size:
            return 0
        self._request_bytes += length + ARGUMENT_OVERHEAD_BYTES
        if self._request_bytes > SKIPPED_FACTOR * self._limits.request_bytes_max:
            return self._fail(f"a request of more than {SKIPPED_FACTOR * self._limits.request_bytes_max} bytes")
        too_long = length > self._limits.bulk_bytes_max
        if isinstance(self._arguments, Oversized):
            self._to_skip = length + 2
        elif too_long or self._request_bytes > self._limits.request_bytes_max:
            self._arguments = Oversized(length if too_long else 0)
            self._to_skip = length + 2
        else:
            self._length = length
        return size

    def _parse_header(self, buffer: bytes, at: int, low: int, high: int, problem: str) -> tuple[int, int]:
        """Returns the number in a header such as `$5`, and the header's size, which is 0 if it is incomplete or out of range."""
        end = buffer.find(b"\r", at, at + _HEADER_BYTES_MAX)
        if (end < 0 and len(buffer) - at < _HEADER_BYTES_MAX) or end == len(buffer) - 1:
            return 0, 0
        digits = buffer[at + 1 : end]
        if end < 0 or not _NUMBER.fullmatch(digits) or not low <= int(digits) <= high:
            return 0, self._fail(problem)
        return int(digits), end + 2 - at

    def _parse_inline(self, buffer: bytes, at: int, requests: list[Request]) -> int:
        if buffer.startswith(_TLS_HELLO, at):
            self.error = NOT_TLS
            return 0
        end = buffer.find(b"\n", at)
        length = (end if end >= 0 else len(buffer)) - at
        if length > self._limits.inline_bytes_max:
            return self._fail("too big inline request")
        if end < 0:
            return 0
        words = split_words(buffer[at:end])
        if words is None:
            return self._fail("unbalanced quotes in request")
        if words and words[0].lower() in _HTTP_WORDS:
            self.error = NOT_HTTP
            return 0
        if words:
            requests.append(words)
        return end + 1 - at

    def _fail(self, problem: str) -> int:
        self.error = f"Protocol error: {problem}"
        return 0


_ESCAPES = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}
_escape = re.compile(rb"\\(x[0-9a-fA-F]{2}|.)", re.DOTALL)
# Spaces, or a part of a word: plain, in double quotes, or in single ones. A closing quote ends the word.
_inline_part = re.compile(
    rb"""[\s\0]+ | ([^\s\0"']+) | "((?:[^"\\]|\\.)*)"(?![^\s\0]) | '((?:[^'\\]|\\'|\\(?!'))*)'(?![^\s\0])""",
    re.DOTALL | re.VERBOSE,
)


def split_words(line: bytes) -> Request | None:
    """Splits an inline command into its words, with quotes as in redis-cli. Returns None if a quote is not closed properly."""
    words: Request = []
    at = 0
    in_word = False
    while at < len(line):
        part = _inline_part.match(line, at)
        if part is None:
            return None
        at = part.end()
        if part.lastindex is None:
            in_word = False
            continue
        text: bytes = part[part.lastindex]
        if part.lastindex == 2:
            text = _escape.sub(_unescape, text)
        elif part.lastindex == 3:
            text = text.replace(b"\\'", b"'")
        if in_word:
            words[-1] += text
        else:
            words.append(text)
        in_word = True
    return words


def _unescape(escape: re.Match[bytes]) -> bytes:
    code = escape[1]
    return bytes([int(code[1:], 16)]) if len(code) == 3 else _ESCAPES.get(code, code)
