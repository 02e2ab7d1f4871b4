"""Scripts that run no command get the replies of redis-server, byte for byte."""

import random
import shutil
import socket
from contextlib import ExitStack

import pytest
from harness import servers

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
            ours = interpreter().run(text.encode(), arguments, 0, lambda *_: b"", protocol, 0)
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
