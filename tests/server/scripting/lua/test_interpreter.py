"""A script is untrusted input: what it can reach, what it leaves, and its limits."""

import random
import threading
import time
import weakref

import pytest
from msgspec import json

from ringwise.core.fibers import Cancelled, Fibers, wait
from ringwise.server.errors import CommandError
from ringwise.server.scripting.lua import interpreter as module
from ringwise.server.scripting.lua.interpreter import (
    IDLE_CHECKS_MAX,
    Interpreter,
    ScriptLimit,
    interpreter,
    shrink_pool,
)
from ringwise.server.scripting.lua.readers import JsonReader


def run(text, *arguments, call=lambda _line, _protocol: b"+OK\r\n", protocol=2):
    return interpreter().run(text.encode(), arguments, min(1, len(arguments)), call, protocol, 7)


def test_a_script_gets_its_arguments_and_runs_commands():
    lines = []

    def call(line, protocol):
        lines.append((line, protocol))
        return b"*2\r\n:1\r\n$2\r\n\r\n\r\n"

    many = [b"%d" % number for number in range(200)]
    reply = run("return redis.call('x', KEYS[1], 1e3, 0.1, unpack(ARGV))", b"k\0", *many, call=call)
    assert (reply, lines) == (b"*2\r\n:1\r\n$2\r\n\r\n\r\n", [([b"x", b"k\0", b"1000", b"0.1", *many], 2)])


ABSENT = "python io os debug package require module dofile loadfile getfenv setfenv newproxy print"


@pytest.mark.parametrize("name", ABSENT.split())
def test_a_script_has_no_way_out(name):
    assert b"nonexistent global variable '%b'" % name.encode() in run(f"return {name}")
    assert b"nonexistent global variable" in run(f"return loadstring('return {name}')()")


def test_all_that_a_script_can_reach_is_read_only_and_no_python_object():
    walk = """
        local seen, count = {}, 0
        local function walk(value)
            assert(type(value) ~= 'userdata' or value == cjson.null and getmetatable(value) == nil)
            if type(value) ~= 'table' or seen[value] or value == KEYS or value == ARGV then return end
            seen[value], count = true, count + 1
            assert(not pcall(function() value.x = 1 end) and not pcall(rawset, value, 'x', 1))
            assert(not pcall(table.insert, value, 1) and not pcall(setmetatable, value, {}))
            walk(getmetatable(value))
            for _, each in pairs(value) do walk(each) end
        end
        walk(_G) walk(getmetatable(''))
        return count"""
    assert run(walk) == b":12\r\n"


def test_bytecode_is_not_loaded():
    assert b"bytecode is not loaded" in run("return select(2, loadstring(string.dump(function() end)))")
    with pytest.raises(CommandError, match="bytecode is not loaded"):
        interpreter().check(b"\x1bLuaQ")


def test_what_would_overrun_the_memory_of_lua_is_refused():
    assert b"more than 3 parameters" in run("local x = 'a' local function f(a, b, c, d, ...) return ... end")
    assert run("local function f(a, b, c, ...) return ... end return f(1, 2, 3, 4)") == b":4\r\n"
    assert b"too many results" in run("return unpack({}, -2, 2^31 - 1)")


def test_a_script_leaves_no_setting():
    probe = "return {cjson.encode(1/3), math.random(1e9), tostring(KEYS[1]), false, collectgarbage('setpause', 1)}"
    before = run(probe, protocol=3)
    run("cjson.encode_number_precision(2) math.randomseed(1) KEYS[1] = 1 redis.setresp(3) error()")
    assert run(probe, protocol=3) == before


CATCHERS = [
    "f()",
    "while true do pcall(f) end",
    "while true do xpcall(f, f) end",
    "while true do xpcall(error, f) end",
    "while true do coroutine.resume(coroutine.create(f)) end",
    "coroutine.wrap(function() coroutine.wrap(f)() end)()",
    "coroutine.wrap(function() coroutine.wrap(function() end)() collectgarbage() f() end)()",
    "coroutine.wrap(function() coroutine.resume(coroutine.running()) coroutine.wrap(function() end)() f() end)()",
    "local g = coroutine.wrap(function() coroutine.yield() coroutine.wrap(function() end)() f() end) "
    "coroutine.wrap(function() g() end)() g()",
    "while true do pcall(load, f) end",
    "local function deep() while true do pcall(deep) pcall(f) end end deep()",
]


@pytest.fixture
def little_time(monkeypatch):
    monkeypatch.setattr(module, "TIME_MS_MAX", 5)


@pytest.mark.parametrize("catcher", CATCHERS)
@pytest.mark.usefixtures("little_time")
def test_a_script_cannot_catch_its_stop(catcher):
    with pytest.raises(ScriptLimit, match="ran for more than"):
        run(f"local function f() while true do end end {catcher}")
    assert run("return 1") == b":1\r\n"


@pytest.mark.parametrize("catcher", CATCHERS[:-1])
def test_nor_a_lack_of_memory_or_what_a_command_raises(catcher):
    def call(_line, _protocol):
        raise Cancelled

    with pytest.raises(Cancelled):
        run(f"local function f() redis.pcall('get', 'k') end {catcher}", call=call)
    with pytest.raises(ScriptLimit, match="memory"):
        run(f"local function f() local s = ('x'):rep(1e5) return s{'..s' * 180} end {catcher}")


@pytest.mark.usefixtures("little_time")
def test_a_script_is_stopped_among_coroutines_that_are_freed():
    for _ in range(30):
        with pytest.raises(ScriptLimit, match="ran for more than"):
            run("local function f(n) if n > 0 then coroutine.wrap(f)(n - 1) end end while true do f(5) end")
        assert run("collectgarbage() return coroutine.wrap(function() return 1 end)()") == b":1\r\n"


def test_a_coroutine_is_about_as_fast_as_the_script():
    def seconds(call):
        began = time.thread_time()
        assert (
            run(f"local function f() local n = 0 for _ = 1, 5e5 do n = n + 1 end return n end return {call}")
            == b":500000\r\n"
        )
        return time.thread_time() - began

    assert min(seconds("coroutine.wrap(f)()") for _ in range(5)) < 5 * min(seconds("f()") for _ in range(5))


def test_a_reply_of_a_command_may_be_what_fills_the_memory():
    replies = (b"$3000000\r\n%b\r\n" % (bytes([number]) * 3_000_000) for number in range(9))
    with pytest.raises(ScriptLimit, match="memory"):
        run("local t = {} for i = 1, 9 do t[i] = redis.call('get', i) end", call=lambda *_: next(replies))
    assert interpreter().memory_bytes < 9_000_000


def bulk(value):
    return b"$%d\r\n%b\r\n" % (len(value), value)


@pytest.mark.parametrize("mebibytes", [1, 3, 8, 16])
@pytest.mark.parametrize(
    ("text", "head"),
    [
        ("return {{{redis.call('get')}}}", b"*1\r\n" * 3),
        ("return {cjson.encode(cjson.decode(redis.call('get')))}", b"*1\r\n"),
        ("return cmsgpack.unpack(cmsgpack.pack({{redis.call('get')}}))", b"*1\r\n" * 2),
        ("for _ = 1, 20 do redis.call('other') end return redis.call('get')", b""),
    ],
    ids=["nested", "cjson", "cmsgpack", "after others"],
)
def test_a_script_has_room_for_a_large_value(text, head, mebibytes):
    rng, size = random.Random(1), mebibytes * 2**20
    value = b'["%b"]' % rng.randbytes(size // 2 - 2).hex().encode()

    def call(line, _protocol):
        return bulk(value if line == [b"get"] else rng.randbytes(8) + value[8:])

    is_right = Interpreter().run(text.encode(), (), 0, call, 2, 7, time_ms_max=60_000) == head + bulk(value)
    assert is_right


def test_the_garbage_of_a_growing_string_does_not_fill_the_memory():
    text = b"local s, x = '', ('x'):rep(1e4) for _ = 1, 200 do s = s .. x end return #s"
    assert Interpreter().run(text, (), 0, lambda *_: b"", 2, 7, time_ms_max=60_000) == b":2000000\r\n"


@pytest.mark.parametrize("seed", range(8))
def test_a_long_table_is_concatenated_in_order(seed):
    rng = random.Random(seed)
    sizes = [*rng.choices([0, 3, 200], k=rng.choice([1, 2000, 2001, 4500])), *rng.choices([99_999, 300_000], k=seed)]
    parts, separator = [rng.randbytes(size) for size in rng.sample(sizes, len(sizes))], rng.choice([b"", b", "])
    text = b"ARGV[#ARGV + 1] = 7 return table.concat(ARGV, KEYS[1])"
    reply = Interpreter().run(text, [separator, *parts], 1, lambda *_: b"", 2, 7, time_ms_max=60_000)
    is_right = reply == bulk(separator.join([*parts, b"7"]))
    assert is_right


@pytest.mark.parametrize("may_pause", [True, False])
def test_others_come_first_while_the_garbage_of_a_script_is_collected(may_pause):
    lua, sizes, has_ended = Interpreter(), [], []

    def call(*_):
        has_ended.append(True)
        return b"+OK\r\n"

    def check():
        if has_ended and lua.memory_bytes < 8_000_000:
            sizes.append(lua.memory_bytes)
            if not may_pause:
                raise Cancelled

    script = b"local t for _ = 1, 150000 do t = {t} end return redis.call('ping')"
    assert lua.run(script, (), 0, call, 2, 7, check, time_ms_max=60_000) == b"+OK\r\n"
    assert len(set(sizes)) >= (3 if may_pause else 1) and lua.memory_bytes < 2_000_000


def test_a_reply_has_a_greatest_depth():
    nested = "local t = 1 for i = 1, ARGV[1] do t = {t} end return t"
    assert run(nested, b"k", b"128") == b"*1\r\n" * 128 + b":1\r\n"
    with pytest.raises(ScriptLimit, match="nested more than 128"):
        run(nested, b"k", b"129")


@pytest.mark.long
def test_compiled_scripts_do_not_pile_up():
    for number in range(24):
        assert run(f"return #'{number:0>500000}'") == b":500000\r\n"
        assert interpreter().memory_bytes < 9_000_000


SPARSE = "local t = {%s} " % ", ".join(f"[{2**n}] = 1" for n in range(31))  # noqa: UP031
SLOW = [
    "string.find(('a'):rep(40), ('a?'):rep(40) .. ('a'):rep(40) .. 'b')",
    "string.match(('a'):rep(5000), '.-.-.-.-b')",
    "string.find(('a'):rep(1e6), ('a?'):rep(1e6))",
    "('a'):rep(5000):gsub('a*a*a*b', '')",
    "for _ in ('('):rep(1e6):gmatch('%b()') do end",
    "string.find(('a'):rep(2e6), ('a'):rep(1e6) .. 'b', 1, true)",
    "string.gsub(('a'):rep(1e6), '', ('%0'):rep(1e5))",
    "string.gsub(('a'):rep(1e6), '.', {a = 0.1})",
    "local s = ('\\0'):rep(4e6) while s <= s do end",
    "local s = ('1'):rep(4e6) while s + 1 do end",
    "local s = ('x'):rep(2e6) while s:upper() do end",
    "local s, t = ('1'):rep(2e6), {} for i = 1, 7000 do t[i] = s end math.max(unpack(t))",
    "local s, t = ('\\0'):rep(2e6), {} for i = 1, 7000 do t[i] = s end table.sort(t)",
    "local s, t = ('x'):rep(2e6), {} for i = 1, 7000 do t[i] = s end redis.call(unpack(t))",
    "local t = {} for i = 1, 5e5 do t[i] = i / 7 end while table.concat(t) do end",
    "local t = {} for i = 1, 499 do t[i] = 1e308 end while ('%99.99f'):rep(499):format(unpack(t)) do end",
    "table.insert({}, -2^31, 1)",
    SPARSE + "while true do table.remove(t, 1) end",
    "while string.rep('', 2^31 - 1) do end",
    "local t = {} for i = 1, 60 do t = {t, t} end return t",
    "local t = {} for i = 1, 60 do t = {t, t} end return cjson.encode(t)",
    "local s = ('\"'):rep(3e6) while true do cjson.encode(s) end",
    "local s = '[' .. ('[],'):rep(1e6) .. '1]' while true do cjson.decode(s) end",
    "local s = '[' .. ('1.5,'):rep(29e4) .. '1]' while true do cjson.decode(s) end",
    "local s = '\"' .. ('a\\\\n'):rep(1e6) .. '\"' while true do cjson.decode(s) end",
    "local s = ('1'):rep(4e6) while true do pcall(cjson.decode, s) end",
    "local s = ('\\145'):rep(4e6) while true do cmsgpack.unpack(s) end",
    "local s = ('\\221\\255\\255\\255\\255'):rep(3e3) while true do pcall(cmsgpack.unpack, s) end",
    "loadstring('return ' .. ('a or '):rep(2e5) .. 'a')",
    "local t = {} while true do t = {t} end",
    "while true do redis.call('ping') end",
]


@pytest.mark.long
@pytest.mark.parametrize("text", SLOW, ids=lambda text: text[-50:])
def test_no_script_holds_the_processor_for_a_quarter_of_a_second(text):
    interpreter()
    began = time.thread_time()
    with pytest.raises(ScriptLimit):
        run(text)
    assert time.thread_time() - began < 0.25


def test_a_job_of_half_a_megabyte_is_decoded_by_msgspec(monkeypatch):
    monkeypatch.setattr(JsonReader, "_next", None)
    job = {"attempts": 1, "items": [{"id": n, "url": f"a/{n}", "note": 'say "é"', "tags": [1.5]} for n in range(9000)]}
    script = b"local job = cjson.decode(ARGV[1]) job.attempts = job.attempts + 1 return cjson.encode(job)"
    reply = interpreter().run(script, [json.encode(job)], 0, lambda *_: b"", 2, 0, time_ms_max=5000)
    assert len(reply) > 500_000 and json.decode(reply.split(b"\r\n")[1]) == job | {"attempts": 2}


@pytest.mark.parametrize(
    "text", ["cjson.decode('[' .. ('{},'):rep(4e4) .. '1]')", "cmsgpack.unpack(('\\145'):rep(4e4))"]
)
def test_what_is_decoded_counts_towards_the_memory(monkeypatch, text):
    monkeypatch.setattr("ringwise.server.scripting.lua.interpreter.MEMORY_BYTES_MAX", 2**20)
    lua = Interpreter()
    with pytest.raises(ScriptLimit, match="memory"):
        lua.run(f"pcall(function() {text} end)".encode(), (), 0, lambda *_: b"", 2, 0, time_ms_max=5000)
    assert lua.run(b"return cjson.decode('[7]')", (), 0, lambda *_: b"", 2, 0) == b"*1\r\n:7\r\n"


def test_scripts_that_wait_share_a_thread_and_their_interpreters_go_afterwards(monkeypatch):
    monkeypatch.setattr("ringwise.server.scripting.lua.interpreter._INTERPRETERS", pool := [])
    fibers, waiting, replies = Fibers(), [], []
    for _ in range(8):
        fibers.start(lambda: replies.append(run("return redis.call('ping')", call=lambda *_: wait(waiting.append))))
    made = list(map(weakref.ref, pool))
    assert len(made) == 8 and [each.name for each in threading.enumerate()].count("lua-ticker") == 1
    for resumed, left in (waiting[:-1], 2), (waiting[-1:], 1):
        for resume in resumed:
            resume(b":1\r\n")
        for _ in range(IDLE_CHECKS_MAX + 8):
            shrink_pool()
        assert sum(each() is not None for each in made) == left
    assert replies == [b":1\r\n"] * 8
