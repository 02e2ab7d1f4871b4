"""Scripts that run no command get the replies of redis-server, byte for byte."""

import random
import shutil
import socket
from contextlib import ExitStack

import pytest
from harness import servers
from msgspec import msgpack

from ringwise.server.scripting.lua import readers, values
from ringwise.server.scripting.lua.interpreter import interpreter
from ringwise.wire.replies import encode

pytestmark = pytest.mark.skipif(not shutil.which("redis-server"), reason="needs redis-server")

EXPRESSIONS = r"""
1, 2.9, -2.9, 'a', true, false, {1, {2, {}}, nil, 3}, 2^53, 1e30, 0/0, type
{ok = 'a\nb'}, {err = 'MY own'}, {double = 1.5}, {double = 1/0}, {big_number = '12'}, {map = {a = 1}}, {set = {a = 1}}
{verbatim_string = {format = 'txt', string = 'hi'}}, redis.status_reply('x'), redis.error_reply('x'), redis.error_reply('-A b')
redis.setresp(3) or true, false, redis.sha1hex('a'), redis.sha1hex(1), redis.status_reply(), pcall(redis.setresp, 4)
redis.pcall(), redis.pcall('get', {}), redis.log(redis.LOG_DEBUG, 'x') or 1, redis.replicate_commands(), _VERSION
math.randomseed(10) or 0, math.random(1e9), math.random(-5, 5), tostring(math.random()), math.randomseed(-3) or math.random(1e9)
('x'):rep(5001):len(), ('ab'):rep(2.5), ('%5.1f %s %q'):format(1, 2, 'a'), math.max(1, '7', 3), table.concat({1, 2, 3}, '-', 2)
{pcall(error, {err = 'E x'})}, {xpcall(error, function() return 5 end)}, loadstring('return ...')(4), {unpack({1, 2, 3}, 2)}
coroutine.wrap(function(a) coroutine.yield(a + 1) end)(1), {coroutine.resume(coroutine.create(error))}, coroutine.running()
(function(t) table.insert(t, 1, 9) table.insert(t, 4) table.remove(t, 2) table.sort(t) return t end)({3, 2, 1})
cjson.encode({1, 'a/"\n\1\127\200', {}, {a = {true, false, cjson.null}}, 0.1, 1e15, 2^53}), cjson.encode({[1] = 1, [3] = 3})
cjson.encode({[1.5] = 1, x = 2, y = 3}), cjson.encode(nil), cjson.decode('null') == cjson.null, type(cjson.null)
cjson.decode(' [1, -2e3, "\\u00e9\\u20ac\\ud83d\\ude00\\n\\/x", [], [true, false, null, 5]] '), cjson.decode('{"a": {"b": 7}}').a.b
cjson.encode(cjson.decode('{"id": 1, "name": "x", "tags": [], "more": {"z": 1, "y": 2}}')), cjson.decode('0x10')
why(cjson.encode, {[100] = 1}), why(cjson.encode, type), why(cjson.encode, {[true] = 1}), why(cjson.encode, 1/0)
why(cjson.decode, ''), why(cjson.decode, '[1,]'), why(cjson.decode, '{"a" 1}'), why(cjson.decode, '{1}'), why(cjson.decode, '[1 2]')
why(cjson.decode, '"a'), why(cjson.decode, '"\\x"'), why(cjson.decode, '"\\ud800"'), why(cjson.decode, 'x'), why(cjson.decode, '1 1')
why(cjson.decode, ('['):rep(1001)), why(cjson.decode, '-'), why(cjson.decode, '{"a":1]'), tostring(cjson.decode('-inf'))
cmsgpack.pack(0, 127, 128, 255, 256, 65535, 65536, 2^32, -1, -32, -33, -128, -129, -32768, -32769, -2^31, -2^31 - 1, 2^62)
cmsgpack.pack(0.5, 0.1, 1/0, 1e300, 2^63, nil, true, false, '', ('x'):rep(32), ('x'):rep(256), {}, {1, {a = 2}}, {[2] = 1}, type)
{cmsgpack.unpack(cmsgpack.pack(1, -200, 'a', {1, {2}}, 2^40, true))}, {cmsgpack.unpack_one('\1\2', 0)}, {cmsgpack.unpack_limit('\1\2\3', 2, 1)}
why(cmsgpack.unpack, '\146\1'), why(cmsgpack.unpack, '\193'), why(cmsgpack.unpack_one, '\1', 5), cmsgpack.unpack('\129\161a\7').a
struct.pack('>I2i3<hbBlxc2c0s', 1, -2, -3, -4, 255, -2^40, 'abc', 'de', 'f'), struct.pack('!4bi!bd', 1, 2, 3, 4), struct.size('!bhdc3')
{struct.unpack('>hBc0s<i3', '\255\254\2abc\0\1\2\255')}, {struct.unpack('b', 'abc', 2)}, why(struct.unpack, 's', 'a')
bit.tohex(255), bit.tohex(-1, -4), bit.tobit(2^32 + 5.5), bit.band(-1, '12', 6), bit.bswap(0x12345678), bit.bnot(0)
""".strip().splitlines()  # noqa: E501
WHY = "local function why(...) return (select(2, pcall(...)):gsub('^user_script:%d+: ', '')) end"
NUMBERS = """
local a, b, x = ARGV[1] + 0, ARGV[2] + 0, ARGV[3] + 0
local reply = {struct.pack('>fd<fd', x, x, x, x), cmsgpack.pack(x, a), cjson.encode(x)}
for name in ('band bor bxor lshift rshift arshift rol ror'):gmatch('%S+') do reply[#reply + 1] = bit[name](a, b) end
return {reply, ('%.17g %.17g %.17g %.17g'):format(struct.unpack('>fd<fd', reply[1]))}
"""
FAILING = ["error('x')", "local a = nil\nlocal b = a.c", "\nlocal a = b", "x = 1", "error({err = 'MY x'})", "return +"]


@pytest.fixture(scope="module")
def compare(tmp_path_factory):
    with ExitStack() as stack:
        system = servers.redis_alone(stack, tmp_path_factory.mktemp("redis") / "data")
        stream = stack.enter_context(
            stack.enter_context(socket.create_connection(("127.0.0.1", system.ports[0]))).makefile("rwb")
        )

        def ask(*line):
            stream.write(encode(list(line), 2) + b"ECHO end-of-reply\r\n")
            stream.flush()
            return b"".join(iter(stream.readline, b"end-of-reply\r\n")).removesuffix(b"$12\r\n")

        def compare(text, *arguments, protocol=2):
            ask("HELLO", str(protocol))
            ours = interpreter().run(text.encode(), arguments, 0, lambda *_: b"", protocol, 0, time_ms_max=5000)
            assert ours.split(b"\r\n") == ask("EVAL", text, "0", *arguments).split(b"\r\n"), (text, arguments)

        yield compare


@pytest.mark.parametrize("expressions", EXPRESSIONS, ids=range(len(EXPRESSIONS)))
def test_values_and_libraries(compare, expressions):
    for protocol in (2, 3):
        compare(f"{WHY} return {{{expressions}}}", protocol=protocol)


@pytest.mark.parametrize("text", FAILING)
def test_errors(compare, text):
    compare(text)


def test_random_numbers_as_bits_and_bytes(compare):
    rng = random.Random(1)
    for _ in range(200):
        number = rng.uniform(-1, 1) * 2.0 ** rng.choice((0, 20, 128, 129, -130, -149, -1060, 1000))
        compare(NUMBERS, *(repr(each).encode() for each in (rng.randint(-(2**33), 2**33), rng.getrandbits(32), number)))


# Shows a value with its types, the bits of its numbers, and the order of its keys.
SHOW = """
local function show(value, depth)
  if type(value) == 'number' then return value ~= value and 'nan' or ('%.17g'):format(value) end
  if type(value) == 'string' then return #value .. ':' .. value end
  if type(value) ~= 'table' then return value == cjson.null and 'null' or tostring(value) end
  local parts = {}
  for key, item in pairs(value) do parts[#parts + 1] = show(key) .. '=' .. show(item) end
  return '{' .. table.concat(parts, ',') .. '}'
end
local function tried(...)
  local result = {pcall(...)}
  return result[1] and show(result) or (result[2]:gsub('^user_script:%d+: ', ''))
end
"""
JSON = f"""{SHOW}
local function again(pack) return pack(cjson.decode(ARGV[1])) end
cjson.decode_invalid_numbers(ARGV[2] == 'on') cjson.decode_max_depth(ARGV[3] + 0)
local reply = {{tried(cjson.decode, ARGV[1]), tried(again, cjson.encode), tried(again, cmsgpack.pack)}}
cjson.decode_invalid_numbers(true) cjson.decode_max_depth(1000)
return reply"""
MSGPACK = f"""{SHOW}
return {{tried(cmsgpack.unpack, ARGV[1]), tried(cmsgpack.unpack_one, ARGV[1]), tried(cmsgpack.unpack_limit, ARGV[1], 2, 1),
  tried(function() return cjson.encode((cmsgpack.unpack(ARGV[1]))) end)}}"""
USUAL = b'0 -0 -0.0 1 -33 300 70000 1.5 0.1 -2e3 1E+2 1e-400 9007199254740993 18446744073709551616 true false null ""'.split()
ODD = [*b"1e999 0x1F 0x1p9999 0x.8 0x 01 +1 -.5 1. 1e - inf -Infinity NaN nul truex .5 1_0".split(), b"9" * 400]
CHARACTERS = [
    *r"a b / \" \\ \/ \n \t \b \u0000 \u00e9 \u20AC \ud83d\ude00 é 😀 -0,".encode().split(),
    b"\x7f",
    b"x" * 40,
]
ODD_CHARACTERS = [
    *rb"\ud800 \udc00 \ud800\u0041 \u12 \x \U0041".split(),
    b"\xff",
    b"\xed\xa0\x80",
    b"\n",
    b"\x01",
    b"\x00",
]


def random_json(rng, oddness, depth=0):
    def string(is_key=False):
        """Redis hashes strings of over 31 bytes in another way than Lua, so such keys would have another order."""
        usual = CHARACTERS[:-1] if is_key else CHARACTERS
        return b'"%b"' % b"".join(rng.choice(ODD_CHARACTERS if rng.random() < oddness else usual) for _ in count())

    def count():
        return range(rng.choice((0, 1, 2, 3, 6)))

    kind, comma = rng.randrange(2 * (depth == 0), 4 if depth < 3 else 2), rng.choice((b",", b", ", b"\r\n\t,"))
    if kind < 2:
        return string() if kind else rng.choice(ODD if rng.random() < oddness else USUAL)
    items = [(string(is_key=True) + b":") * (kind == 3) + random_json(rng, oddness, depth + 1) for _ in count()]
    return (b"[%b]" if kind == 2 else b"{%b}") % comma.join(items)


def random_msgpack(rng, oddness, depth=0):
    kind, count = rng.randrange(2 * (depth == 0), 4 if depth < 3 else 2), rng.choice((0, 1, 2, 3, 6))
    if rng.random() < oddness:
        return rng.choice((b"\xa2\xff\0", b"\xc4\1x", b"\xd6\xff\0\0\0\1", b"\xd4\1x", b"\xc1", b"\xca\x3f\xc0\0\0"))
    if kind < 2:
        number = rng.choice((-1, 1)) * rng.getrandbits(rng.choice((4, 8, 16, 32, 63)))
        return msgpack.encode(rng.choice((number, number / 7, 2**64 - 1, None, True, False, "", "é/" * 20, "x" * 300)))
    keys = [*"abcdefg", *[1, 2, 3, 12, 1.5, True, None] * bool(oddness)]
    items = [
        msgpack.encode(rng.choice(keys)) * (kind == 3) + random_msgpack(rng, oddness, depth + 1) for _ in range(count)
    ]
    short, long = (0x90, 0xDC) if kind == 2 else (0x80, 0xDE)
    return bytes(rng.choice(([short + count], [long, 0, count], [long + 1, 0, 0, 0, count]))) + b"".join(items)


@pytest.fixture(params=["by msgspec", "in small pieces"])
def reading(request, monkeypatch):
    if request.param != "by msgspec":
        monkeypatch.setattr(values, "JSON_BYTES_MAX", 0)
        monkeypatch.setattr(values, "MSGPACK_BYTES_MAX", 0)
        monkeypatch.setattr(readers, "PIECE_BYTES", 13)
    monkeypatch.setattr(values, "BATCH_TOKENS", 7)


@pytest.mark.usefixtures("reading")
def test_random_json(compare):
    rng = random.Random(2)
    for _ in range(600):
        text = random_json(rng, rng.choice((0, 0, 0.03, 0.3)))
        if rng.random() < 0.25:
            at = rng.randrange(len(text) + 1)
            text = (
                text[:at]
                + rng.choice((b"", *(bytes([each]) for each in b'[]{}:,"\\\0 1')))
                + text[at + rng.choice((0, 1, 999)) :]
            )
        compare(JSON, text, rng.choice((b"on", b"on", b"off")), rng.choice((b"1000", b"1000", b"1000", b"2")))


@pytest.mark.usefixtures("reading")
def test_random_messagepack(compare):
    rng = random.Random(3)
    for _ in range(400):
        text = b"".join(random_msgpack(rng, rng.choice((0, 0.001, 0.1))) for _ in range(rng.choice((1, 1, 1, 3))))
        compare(MSGPACK, text[: rng.randrange(len(text))] if rng.random() < 0.1 else text)


@pytest.mark.parametrize("depth", [999, 1000, 1001])
def test_deep_json(compare, depth):
    compare(
        f"{SHOW} return tried(function() return cjson.encode(cjson.decode(ARGV[1])) end)", b"[" * depth + b"]" * depth
    )


def test_every_byte_in_a_long_string(compare):
    compare("local text = cjson.encode(ARGV[1]) return {text, cjson.decode(text) == ARGV[1]}", bytes(range(256)) * 4200)
