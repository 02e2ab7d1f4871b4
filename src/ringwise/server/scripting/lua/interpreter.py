"""Runs scripts within limits of time, memory and reply depth.

    run ─▶ main.lua ─▶ the script, with the globals of globals.lua ─▶ redis.lua ─▶ `call`
    ticker.py ─▶ the hook of guard.lua ─▶ `_is_late`

Only strings, numbers and booleans pass between Python and Lua: replies go both ways in the Redis protocol (resp.lua). No
exception enters Lua, and Lua's memory has no limit while Python pushes a string, since lupa survives no refused allocation.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from functools import lru_cache
from importlib import resources
from time import thread_time
from typing import Any, TypeAlias, cast

from lupa.lua51 import LuaRuntime  # type: ignore[import-untyped]

from ringwise.core.errors import OverLimit
from ringwise.core.fibers import Work, current
from ringwise.core.peers.scripts import digest_of
from ringwise.server.errors import CommandError
from ringwise.server.scripting.lua.ticker import Ticker
from ringwise.server.scripting.lua.values import Values
from ringwise.wire.replies import Double
from ringwise.wire.resp import Request

# Runs a command line, and returns its encoded reply in this version of the protocol. An exception ends the script.
RunCommand: TypeAlias = Callable[[Request, int], bytes]

# A script pauses or stops after one more instruction, which takes longer the larger its strings are.
TIME_MS_MAX = 100  # of the processor, for code that cannot pause. Steps have the limit of their node (core/config.py)
MEMORY_BYTES_MAX = 16 * 1024 * 1024
# What passes at once: the arguments of a script or of a command, or a reply. The largest value fits, with its key.
PASSED_BYTES_MAX = 17 * 1024 * 1024
# A script has room for so many copies of the most that was passed. To decode, encode and return JSON takes up to five.
COPIES = 6
REPLY_DEPTH_MAX = 128  # clients decode replies by recursion
_KEPT_BYTES_MAX = 8 * 1024 * 1024  # between scripts: compiled ones, and garbage
_HASHED_ONCE_BYTES_MAX = 128 * 1024  # of a text whose digest is remembered; the scripts of job queues have up to 50 KB
SHRINK_EVERY_S = 0.5  # one interpreter at a time, since it may take milliseconds to free it
# A spare interpreter is freed after so many checks. A new one takes milliseconds, and has to compile each script again.
IDLE_CHECKS_MAX = 20
_SLICE = 64  # of arguments: Python must not push more strings than that without a look at the clock
# They are read now, because no descriptor may be free when a script needs a new interpreter.
_SOURCES = {
    file.name[:-4].encode(): file.read_bytes()
    for file in resources.files(__package__).iterdir()
    if file.name.endswith(".lua")
}

STOPPED = "the script was stopped at a limit and has changed nothing"
_LIMITS = {
    b"time": "it ran for more than {} ms (--script-ms-max)",
    b"memory": f"it needs more than {MEMORY_BYTES_MAX // 2**20} MiB of memory, or {COPIES} times what it has read",
    b"depth": f"its reply is nested more than {REPLY_DEPTH_MAX} deep",
}

_remembered_digest = lru_cache(maxsize=16)(digest_of)


class ScriptLimit(OverLimit):
    """A script has exceeded its limit of time, memory or reply depth. The caller has to drop the script's changes."""

    def __init__(self, limit: bytes, time_ms_max: int = 0) -> None:
        reason = _LIMITS[limit].format(time_ms_max)
        super().__init__(f"{STOPPED}: {reason}")


class Interpreter:
    """A Lua state that runs one script at a time. Only compiled scripts stay in it, so the nodes of a process can share it."""

    def __init__(self) -> None:
        self.ticker = Ticker()
        self.is_in_use = False
        self.idle_checks = 0  # calls of `shrink_pool` since its last script
        self._text, self._digest = b"", digest_of(b"")  # of the last script
        self._arguments: Sequence[bytes] = ()
        self._call: RunCommand | None = None
        self._raised: BaseException | None = None  # by `_call` or `_check`
        self._check: Callable[[], None] | None = None
        self._line: Request = []
        self._began_s = self._time_ms_max = 0.0
        self._bytes_max = self._held_bytes = 0
        self._passed_bytes = 0  # the largest transfer between Python and Lua that `_bytes_max` has room for
        self._open()

    def run(
        self,
        text: bytes,
        arguments: Sequence[bytes],
        key_count: int,
        call: RunCommand | None,
        protocol: int,
        seed: int,
        check: Callable[[], None] | None = None,
        function: bytes | None = None,
        time_ms_max: int | None = None,
    ) -> bytes:
        """Runs a script, and returns its encoded reply or error. Raises ScriptLimit, or whatever `call` or `check` raises.

        `arguments` has KEYS, then ARGV. `call` runs the script's commands; without it, the script is only compiled. With
        `function`, the text is a library, and that function of it runs. `check` is called every few milliseconds, and may pause
        the script.
        """
        # hot path
        assert not self.is_in_use, "a script runs no script"
        self._bytes_max = self._lua.get_memory_used() + MEMORY_BYTES_MAX
        self._held_bytes = 0
        self._passed_bytes = MEMORY_BYTES_MAX // COPIES
        if (size := len(text) + sum(map(len, arguments))) > self._passed_bytes:
            self._make_room(size)
        if text != self._text:
            self._text = text
            self._digest = _remembered_digest(text) if len(text) <= _HASHED_ONCE_BYTES_MAX else digest_of(text)
        self._arguments = arguments
        self._call = call
        self._check = check
        self._raised = None
        time_ms_max = time_ms_max or TIME_MS_MAX
        self._began_s = thread_time()
        self._time_ms_max = time_ms_max
        self.ticker.start()
        fiber = current()
        watchers = getattr(fiber, "watchers", ())
        self.is_in_use = True
        fiber.watchers = (*watchers, self._stop_clock)
        try:
            first = arguments[:_SLICE]
            reply, limit = self._enter(
                self._digest, call is not None, function, protocol, seed, key_count, len(arguments), *first
            )
            if self._lua.get_memory_used() > _KEPT_BYTES_MAX:
                self._collect()
        finally:
            self.ticker.stop()
            self.is_in_use = False
            self.idle_checks = 0
            fiber.watchers = watchers
            self._arguments = ()
            self._call = None
            self._check = None
            self._line = []
        if reply is not None:
            return cast(bytes, reply)
        raised = self._raised
        self._raised = None
        try:
            raise raised or ScriptLimit(limit, time_ms_max)
        finally:
            del raised  # or it would form a circle with its traceback

    def _stop_clock(self) -> Work:
        """Stops counting processor time while the script's fiber waits, and returns a function that resumes the count."""
        used_s = thread_time() - self._began_s
        self.ticker.stop()
        self.ticker.turn_hook_on()  # a script that always waits before the next tick has a limit, too

        def go_on() -> None:
            self._began_s = thread_time() - used_s
            self.ticker.start()

        return go_on

    def _make_room(self, passed_bytes: int) -> None:
        """Raises the memory limit for arguments or a reply of this size. Beyond PASSED_BYTES_MAX, it raises ScriptLimit."""
        if passed_bytes > PASSED_BYTES_MAX:
            raise ScriptLimit(b"memory")
        self._bytes_max += COPIES * (passed_bytes - self._passed_bytes)
        self._passed_bytes = passed_bytes

    def hold(self, size: int) -> None:
        """Counts `size` bytes outside Lua towards the script's memory, in place of the last size. It may raise ScriptLimit."""
        self._bytes_max = self._bytes_max + self._held_bytes - size
        self._held_bytes = size
        if self._lua.get_memory_used() > self._bytes_max:
            raise ScriptLimit(b"memory")

    def check(
        self,
        text: bytes,
        is_library: bool = False,
        check: Callable[[], None] | None = None,
        time_ms_max: int | None = None,
    ) -> bytes:
        """Compiles a script, or raises CommandError. For a library, it returns the functions as an encoded reply."""
        reply = self.run(text, (), 0, None, 2, 0, check, b"" if is_library else None, time_ms_max)
        if reply[:1] == b"-":
            raise CommandError(reply[1:-2].decode("utf-8", "backslashreplace"))
        return reply

    @property
    def memory_bytes(self) -> int:
        return self._lua.get_memory_used(total=True) or 0

    def close(self) -> None:
        """Frees Lua's memory now, because the garbage collector would hardly ever find the reference cycle through Lua."""
        self.ticker.close()
        del self._lua, self._enter

    def _open(self) -> None:
        lua: Any = LuaRuntime(
            encoding=None, register_eval=False, register_builtins=False, unpack_returned_tuples=True, max_memory=0
        )
        self._lua = lua
        host = {
            b"command": self._command,
            b"take": self._take,
            b"joined": self._joined,
            b"has_room": self._has_room,
            b"text": self._get_text,
            b"arguments": self._get_arguments,
            b"sha1": self._sha1,
            b"double": self._double,
            b"limit_memory": self._limit_memory,
            b"lift_limit": self._lift_limit,
            b"is_late": self._is_late,
            b"watch_coroutine": self.ticker.watch_coroutine,
            b"forget_coroutines": self.ticker.forget_coroutines,
            **Values(self._lift_limit).functions(),
            b"MEMORY_BYTES_MAX": MEMORY_BYTES_MAX,
            b"PASSED_BYTES_MAX": PASSED_BYTES_MAX,
            b"REPLY_DEPTH_MAX": REPLY_DEPTH_MAX,
            b"SLICE": _SLICE,
        }
        package = lua.globals()[b"package"]
        package[b"loaded"][b"host"] = lua.table_from(host)
        for module, source in _SOURCES.items():
            package[b"preload"][module] = lua.compile(source, name=b"=ringwise")
        enter, thread = lua.execute(b"local main = require 'main' return main.enter, main.thread")
        self.ticker.watch(int(thread, 16))
        self._enter = enter

    def _collect(self) -> None:
        """Collects Lua's garbage, or opens a new state. This can take as long as the script did, so it pauses like a script."""
        raised = self._raised
        for _ in range(2):  # a cycle that is under way keeps what it has seen
            while not self._lua.execute(b"return collectgarbage('step')"):
                self._is_late()
        self._raised = raised
        if self._lua.get_memory_used() > _KEPT_BYTES_MAX // 2:
            self._open()

    # -- what Lua calls. After a function that returns strings, it calls `_limit_memory`

    def _limit_memory(self) -> None:
        self._lua.set_max_memory(self._bytes_max)

    def _lift_limit(self) -> None:
        self._lua.set_max_memory(0)

    def _is_late(self) -> bool:
        """Calls `check` for Lua's hook, and returns whether the script has to stop."""
        try:
            if self._check is not None and self._raised is None:
                self._check()
        except BaseException as error:  # `run` raises it
            self._raised = error
        self.ticker.turn_hook_off()
        return self._raised is not None or 1000 * (thread_time() - self._began_s) > self._time_ms_max

    def _command(self, protocol: int, *line: bytes) -> bytes | None:
        """Runs a command for Lua, and returns its encoded reply. The words that `_take` has collected come before `line`.
        After an exception it returns None, which stops the script.
        """
        # hot path
        self._lua.set_max_memory(0)
        try:
            assert self._call is not None
            whole = [*self._line, *line]
            self._line = []
            reply = self._call(whole, protocol)
            if len(reply) > self._passed_bytes:
                self._make_room(len(reply))
        except BaseException as error:  # `run` raises it
            self._raised = error
            return None
        return reply

    def _take(self, *parts: bytes) -> None:
        """Collects some arguments for the next call of `_command` or `_joined`. Lua passes long lists in slices, because
        lupa's time grows with the square of the number of arguments.
        """
        self._line += parts

    def _joined(self, separator: bytes) -> bytes:
        self._lua.set_max_memory(0)
        parts = self._line
        self._line = []
        return separator.join(parts)

    def _has_room(self, size: int) -> bool:
        return bool(self._lua.get_memory_used() + size <= self._bytes_max)

    def _get_text(self) -> bytes:
        self._lua.set_max_memory(0)
        return self._text

    def _get_arguments(self, start: int) -> tuple[bytes, ...]:
        self._lua.set_max_memory(0)
        return tuple(self._arguments[start : start + _SLICE])

    def _sha1(self, text: bytes) -> bytes:
        self._lua.set_max_memory(0)
        return digest_of(text)

    def _double(self, number: float) -> bytes:
        self._lua.set_max_memory(0)
        return Double(number).text if number == number else b"nan"


_INTERPRETERS: list[Interpreter] = []


def interpreter() -> Interpreter:
    """Returns an interpreter of the pool that is not in use, and adds a new one if all are busy."""
    # hot path
    for each in _INTERPRETERS:
        if not each.is_in_use:
            return each
    _INTERPRETERS.append(Interpreter())
    return _INTERPRETERS[-1]


def shrink_pool() -> None:
    """Frees an interpreter that has long been idle, but never the first. A node calls it every SHRINK_EVERY_S."""
    spare = [each for each in _INTERPRETERS[1:] if not each.is_in_use]
    for each in spare:
        each.idle_checks += 1
    if spare and spare[-1].idle_checks > IDLE_CHECKS_MAX:
        _INTERPRETERS.remove(spare[-1])
        spare[-1].close()


os.register_at_fork(after_in_child=_INTERPRETERS.clear)  # a child has no ticker
