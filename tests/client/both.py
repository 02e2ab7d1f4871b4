"""Lets one test run with each of the two clients."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import pytest

from ringwise import AsyncClient, Client

type Connect = Callable[..., Client]
WAIT_S = 60


class Awaited:
    """Stands for an `AsyncClient` or one of its handles, and runs each call to its end."""

    def __init__(self, runner: asyncio.Runner, target: object) -> None:
        self._runner = runner
        self._target = target

    def __getattr__(self, name: str) -> Callable[..., Any]:
        def call(*arguments: object, **options: object) -> object:
            result = getattr(self._target, name)(*arguments, **options)
            if inspect.isasyncgen(result):
                return self._each(result)
            return self._runner.run(result) if inspect.iscoroutine(result) else Awaited(self._runner, result)

        return call

    def _each(self, items: AsyncIterator[object]) -> Iterator[object]:
        while True:
            yield self._runner.run(asyncio.wait_for(anext(items), WAIT_S))


@contextmanager
def awaited(*arguments: Any, **options: Any) -> Iterator[Any]:
    """An `AsyncClient` that is called like a `Client`."""
    with asyncio.Runner() as runner:
        kv = AsyncClient(*arguments, **options)
        try:
            yield Awaited(runner, kv)
        finally:
            runner.run(kv.close())


@pytest.fixture(params=[Client, awaited], ids=["blocking", "asyncio"])
def connect(request: pytest.FixtureRequest) -> Iterator[Connect]:
    """Makes clients, and closes them after the test."""
    with ExitStack() as stack:
        yield lambda *arguments, **options: stack.enter_context(request.param(*arguments, **options))
