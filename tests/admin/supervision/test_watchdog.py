"""When the supervisor of `--processes` takes a process for hung."""

import asyncio
import socket
from contextlib import suppress
from types import SimpleNamespace

import pytest

from ringwise.admin.supervision import watchdog


@pytest.mark.parametrize(
    ("seconds", "is_hung"),
    [
        pytest.param("+...", True, id="hung"),
        pytest.param("." * 100 + "+..", False, id="starting"),
        pytest.param("+.." * 30, False, id="busy"),
    ],
)
def test_only_a_lasting_silence_after_the_start_is_a_hang(monkeypatch, seconds, is_hung):
    """Each character is the time before one check, with or without a heartbeat."""
    ours, theirs = socket.socketpair()
    left = list(seconds)

    async def sleep(_seconds):
        if not left:
            raise TimeoutError
        if left.pop(0) == "+":
            theirs.send(b"..")

    monkeypatch.setattr(watchdog, "asyncio", SimpleNamespace(sleep=sleep))
    has_returned = False
    with ours, theirs, suppress(TimeoutError):
        asyncio.run(watchdog.until_hung(ours, 3))
        has_returned = True
    assert (has_returned, left) == (is_hung, [])
