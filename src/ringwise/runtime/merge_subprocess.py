"""The process that runs merge functions for `merging.py`: it reads requests from stdin and writes replies to stdout.

The output of a function goes to stderr, so that it cannot be taken for a reply. The node kills this process when a function is
late. If the node is dead, an alarm does it.
"""

from __future__ import annotations

import os
import resource
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from importlib.metadata import entry_points

import msgspec

GROUP = "ringwise.merge"
MEMORY_BYTES_MAX = 1 << 30
ALARM_S = 10.0


def main() -> None:
    replies = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)
    requests = sys.stdin.buffer
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C in a terminal is for the node
    with suppress(ValueError):  # the limit is lower already, or this is macOS, where each process has more addresses
        resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
    functions: dict[str, Callable[[list[bytes]], bytes]] = {}
    while head := requests.read(4):
        kind, name, values = msgspec.msgpack.decode(requests.read(int.from_bytes(head, "big")))
        signal.setitimer(signal.ITIMER_REAL, ALARM_S)
        try:
            if kind == "load":
                functions[name] = _load(name)
                reply = True, b""
            else:
                reply = True, _check_bytes(functions[name](values))
        except Exception as error:
            reply = False, f"{type(error).__name__}: {error}"[:500].encode("utf-8", "replace")
        signal.setitimer(signal.ITIMER_REAL, 0.0)
        body = msgspec.msgpack.encode(reply)
        replies.write(len(body).to_bytes(4, "big") + body)
        replies.flush()


def _load(name: str) -> Callable[[list[bytes]], bytes]:
    for entry_point in entry_points(group=GROUP, name=name):
        function = entry_point.load()
        assert callable(function), f"the entry point {name} is no function"
        return function  # type: ignore[no-any-return]
    raise LookupError(f"no installed package has an entry point {name} in group {GROUP}")


def _check_bytes(value: object) -> bytes:
    if isinstance(value, bytes):
        return value
    raise TypeError(f"it returned {type(value).__name__}, not bytes")


if __name__ == "__main__":
    main()
