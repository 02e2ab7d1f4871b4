"""Runs a generator function in a process of its own, and yields its items as they come.

The process waits until its item is taken, so memory stays bounded; the pools of Python's library collect whole results. It ends
when its pipe is closed, and so also when this process is killed.
"""

from __future__ import annotations

import multiprocessing
import signal
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from multiprocessing.connection import Connection
from typing import Any

_DIED = "a process of this command has died; has the machine run out of memory?"


@contextmanager
def in_a_process[A, T](function: Callable[[A], Iterable[T]]) -> Iterator[Callable[[A], Iterable[T]]]:
    """Gives the block a stand-in for `function` that runs it in another process. Exhaust the iterator of one call before the next
    call. That iterator raises what `function` raises, and ChildProcessError if the process dies.
    """
    context = multiprocessing.get_context("spawn")  # A fork would lack the threads of RocksDB.
    ours, theirs = context.Pipe()
    with theirs:
        process = context.Process(target=_serve, args=[theirs])
        process.start()
    try:
        with ours:
            ours.send(function)
            yield partial(_items, ours)
    finally:
        process.join()


def _items(pipe: Any, argument: object) -> Iterator[Any]:
    try:
        pipe.send(argument)
    except OSError as error:
        raise ChildProcessError(_DIED) from error
    while (item := _receive(pipe)) is not None:
        yield item


def _receive(pipe: Any) -> Any:
    """Returns the next item, or None after the last one."""
    try:
        item = pipe.recv()
    except (EOFError, OSError) as error:
        raise ChildProcessError(_DIED) from error
    if isinstance(item, Exception):
        raise item
    return item


def _serve(pipe: Connection) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # The parent gets Ctrl-C, too.
    with suppress(ConnectionError, EOFError):  # The parent wants no more.
        function = pipe.recv()
        while True:
            argument = pipe.recv()
            try:
                for item in function(argument):
                    pipe.send(item)
            except Exception as error:
                pipe.send(error)
            else:
                pipe.send(None)
