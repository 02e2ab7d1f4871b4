"""Interrupts a running Lua thread every few milliseconds, so that its hook can look at the clock.

A hook that counts instructions would not do: one instruction may copy or compare megabytes, and a hook on every instruction makes
all scripts many times slower. So the hook is off, and another thread turns it on, as the `lua` program does at Ctrl-C.
`lua_sethook` is made for that. lupa does not offer it, so it is called in lupa's library.
"""

from __future__ import annotations

import ctypes
import os
import threading
import time
from functools import cache

from lupa import lua51  # type: ignore[import-untyped]

TICK_S = 0.01
_AT_CALLS_AND_INSTRUCTIONS = 1 | 8  # LUA_MASKCALL | LUA_MASKCOUNT

_library = ctypes.PyDLL(lua51.__file__)
_library.lua_gethook.argtypes = [ctypes.c_void_p]
_library.lua_gethook.restype = ctypes.c_void_p
_library.lua_sethook.argtypes = [ctypes.c_void_p, ctypes.c_void_p, ctypes.c_int, ctypes.c_int]


class _Clock:
    """The one thread of a process that turns on the hooks every TICK_S. It sleeps while no script runs."""

    def __init__(self) -> None:
        self.running: set[Ticker] = set()
        self.wanted = threading.Event()
        threading.Thread(target=self._tick, name="lua-ticker", daemon=True).start()

    def _tick(self) -> None:
        while self.wanted.wait():
            time.sleep(TICK_S)
            self.wanted.clear()  # before `running` is read, or a script that starts now would be missed
            for ticker in self.running.copy():
                self.wanted.set()
                ticker.turn_hook_on()


_clock = cache(_Clock)
os.register_at_fork(after_in_child=_clock.cache_clear)  # a child has no thread


class Ticker:
    """Turns the hook of one interpreter on and off."""

    def __init__(self) -> None:
        self._running = _clock().running
        self._wanted = _clock().wanted
        self._threads: dict[int, int] = {}  # addresses, by depth (coroutines.lua)
        self._hook = 0  # its address
        self._lock = threading.Lock()  # held while the addresses are used, since Lua may be about to free the threads

    def watch(self, thread: int) -> None:
        """Makes the Lua thread at this address the only one to be interrupted. Lua may free the earlier ones afterwards."""
        with self._lock:
            self._threads = {0: thread}
            self._hook = _library.lua_gethook(thread)
        self.turn_hook_off()

    def watch_coroutine(self, depth: int, name: bytes) -> None:
        """Adds a Lua coroutine to the threads that are interrupted. `name` has its address, as in `thread: 0x55d0`. It
        replaces the coroutine at the same nesting depth, which Lua may free afterwards.
        """
        with self._lock:
            self._threads[depth] = int(name.removeprefix(b"thread: "), 16)

    def forget_coroutines(self) -> None:
        with self._lock:
            self._threads = {0: self._threads[0]}

    def start(self) -> None:
        # hot path
        self._running.add(self)
        if not self._wanted.is_set():
            self._wanted.set()

    def stop(self) -> None:
        # hot path
        self._running.discard(self)

    def close(self) -> None:
        """Forgets all watched Lua threads, so that Lua may free them."""
        with self._lock:
            self._threads = {}

    def turn_hook_on(self) -> None:
        with self._lock:
            for thread in self._threads.values():
                _library.lua_sethook(thread, self._hook, _AT_CALLS_AND_INSTRUCTIONS, 1)

    def turn_hook_off(self) -> None:
        for thread in self._threads.values():
            _library.lua_sethook(thread, None, 0, 0)
