"""Runs generators in processes of their own, and yields their items as they come.

A producer waits until its item is taken, so memory stays bounded; the pools of Python's library collect whole results. It ends
when its pipe is closed, and so also when this process is killed.
"""

from __future__ import annotations

import multiprocessing
import signal
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import ExitStack, suppress
from multiprocessing.connection import Connection, wait
from typing import Any, TypeVar

T = TypeVar("T")


def produced(producers: Sequence[Callable[[], Iterable[T]]], continues: Callable[[T], bool]) -> Generator[T]:
    """Runs each producer in a process of its own, and yields the items of all as they arrive. A single producer runs in this
    process.

    If `continues(item)` is true, the next item comes from the same producer. Raises what a producer raises, and
    ChildProcessError if a process dies.
    """
    if len(producers) == 1:
        yield from producers[0]()
        return
    context = multiprocessing.get_context("spawn")  # a fork would lack the threads of RocksDB
    with ExitStack() as stack:
        pipes: list[Any] = []
        for _ in producers:
            ours, theirs = context.Pipe()
            with theirs:
                process = context.Process(target=_produce, args=[theirs])
                process.start()
            stack.callback(process.join)
            pipes.append(stack.enter_context(ours))
        for pipe, producer in zip(pipes, producers, strict=True):  # only now, so that they start side by side
            pipe.send(producer)
        while pipes:
            for pipe in wait(pipes):
                while (item := _receive(pipe)) is not None:
                    yield item
                    if not continues(item):
                        break
                else:
                    pipes.remove(pipe)


def _receive(pipe: Any) -> Any:
    """Returns a producer's next item from its pipe, or None if the producer has finished.

    Raises the exception that the producer has sent, and ChildProcessError if its process has died.
    """
    try:
        item = pipe.recv()
    except (EOFError, OSError) as error:
        raise ChildProcessError("a process of this command has died; has the machine run out of memory?") from error
    if isinstance(item, Exception):
        raise item
    return item


def _produce(pipe: Connection) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the parent gets Ctrl-C, too
    with suppress(ConnectionError):  # the parent wants no more
        try:
            for item in pipe.recv()():
                pipe.send(item)
        except Exception as error:
            pipe.send(error)
        else:
            pipe.send(None)
