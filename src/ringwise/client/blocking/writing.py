# Generated from ../asynchronous/writing.py by scripts/generate_blocking_client.py: change that file.
"""`put`, `delete` and `compare_and_set`, which first read what their arguments do not tell."""

from __future__ import annotations

import time

from ringwise.client import commands
from ringwise.client.blocking.handles import Run
from ringwise.client.commands import Command, Text, Value
from ringwise.client.errors import ContextOvertaken
from ringwise.client.results import UNREAD, Reply, Unread, Written

NO_CONTEXT = b"none"  # It replaces nothing.


class Writing:
    """One call that writes a key. The deadline is in monotonic seconds."""

    def __init__(self, run: Run, key: Text, level: str | None, deadline: float) -> None:
        self._run = run
        self._key = key
        self._level = level
        self._deadline = deadline

    def put(self, value: Value, seen: Reply | Unread | None, context: bytes | None, if_current: bool) -> Written:
        context = self._context(seen, context)
        value = self._with_ttl(value, seen)
        return self._send(commands.put(self._key, value, self._level, context, if_current))

    def delete(self, seen: Reply | Unread | None, context: bytes | None) -> Written:
        return self._send(commands.delete(self._key, self._level, self._context(seen, context)))

    def compare_and_set(self, value: Value, seen: Reply | None) -> bool:
        if seen is not None:
            return self._put_if_current(value, seen, seen.context)
        # The key may have come and gone between a read and its write.
        while (context := self._send(commands.context_if_missing(self._key, self._level))) is not None:
            if self._put_if_current(value, UNREAD, context):
                return True
        return False

    def _put_if_current(self, value: Value, seen: Reply | Unread, context: bytes) -> bool:
        value = self._with_ttl(value, seen)
        try:
            self._send(commands.put(self._key, value, self._level, context, if_current=True))
        except ContextOvertaken:
            return False
        return True

    def _context(self, seen: Reply | Unread | None, context: bytes | None) -> bytes | None:
        """Returns the context of a write.

        The None of a missing key has no context, so the key is read again. If it is still missing, the write replaces its
        tombstones and expired values, which would otherwise pile up, and could hide the write if clocks differ.
        """
        if seen is UNREAD:
            return context
        if context is not None:
            raise ValueError("pass seen or context, but not both")
        if seen is None:
            return self._send(commands.context_if_missing(self._key, self._level)) or NO_CONTEXT
        if not isinstance(seen, Reply):
            raise TypeError(f"seen is what get has returned, a Reply or None, not {type(seen).__name__}")
        return seen.context

    def _with_ttl(self, value: Value, seen: Reply | Unread | None) -> Value:
        """Gives the value the key's time to live, if it keeps that. If the key has gone, that is the time which was `seen`."""
        if not value.keeps_ttl:
            return value
        left_ms = self._send(commands.ttl_ms(self._key, self._level))
        if left_ms == commands.NO_KEY:
            return value.living(seen.ttl if isinstance(seen, Reply) else None)
        return value.living(None if left_ms == commands.NO_EXPIRY else left_ms / 1000)

    def _send[T](self, command: Command[T]) -> T:
        return self._run(command, self._deadline - time.monotonic())
