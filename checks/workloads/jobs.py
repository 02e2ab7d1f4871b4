"""Queues with every kind of pop, and two counters. Each gives out things that only one client may get."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count
from typing import Any, NamedTuple

import redis
from harness.ledger import code_of, is_unknown

STOCK = 20  # jobs of one push
SCRIPT = "return redis.call(unpack(ARGV))"
_RPUSH, _ZADD = "RPUSH @ job", "ZADD @ 1 job"
POPS = {  # a push, and a pop. @ is the key
    "RPOP": (_RPUSH, "RPOP @"),
    "LMPOP": (_RPUSH, "LMPOP 2 @:empty @ LEFT"),
    "BRPOP": (_RPUSH, "BRPOP @ 0.2"),
    "BLMOVE": (_RPUSH, "BLMOVE @ @:taken LEFT RIGHT 0.2"),
    "BLMOVE with a tag": (_RPUSH, "BLMOVE @ {@}:taken LEFT RIGHT 0.2"),
    "ZPOPMIN": (_ZADD, "ZPOPMIN @"),
    "BZPOPMIN": (_ZADD, "BZPOPMIN @ 0.2"),
    "SPOP": ("SADD @ job", "SPOP @"),
    "XREADGROUP": ("XADD @ * name job", "XREADGROUP GROUP workers any COUNT 1 STREAMS @ >"),
}
WAYS = "alone", "script", "pipeline"


class Take(NamedTuple):
    """One command of a worker."""

    node: int
    way: str
    began_s: float
    ended_s: float
    got: str | None
    error: str = ""  # its text
    is_unknown: bool = False

    def __str__(self) -> str:
        return f"n{self.node} ({self.way}, {self.began_s:.2f} to {self.ended_s:.2f} s) {self.error}".strip()


class Source:
    """Notes who has got what from one key. `connect` gives the client of a node."""

    def __init__(self, title: str, key: str, connect: Callable[[int], redis.Redis]) -> None:
        self.title, self._key, self._connect = title, key, connect
        self.takes: list[Take] = []

    def take(self, node: int, way: str) -> None:
        began_s = time.monotonic()
        for reply in self._ask(self._connect(node), way):
            take = Take(node, way, began_s, time.monotonic(), reply)
            if isinstance(reply, Exception):
                take = take._replace(got=None, error=str(reply), is_unknown=is_unknown(code_of(reply)))
            self.takes.append(take)

    def _ask(self, client: redis.Redis, way: str) -> list[Any]:
        """For each command: what it has got, None, or its error."""
        raise NotImplementedError

    def given(self) -> dict[str, list[Take]]:
        takers = defaultdict(list)
        for take in self.takes:
            if take.got is not None:
                takers[take.got].append(take)
        return takers


class Increments(Source):
    def _ask(self, client: redis.Redis, way: str) -> list[Any]:
        return _in_way(client, way, ["INCR", self._key], [self._key])


class Watches(Source):
    """A client gets the state on which its EXEC succeeds."""

    def _ask(self, client: redis.Redis, way: str) -> list[Any]:
        try:
            with client.pipeline() as transaction:
                transaction.watch(self._key)
                state = int(transaction.get(self._key) or 0)
                transaction.multi()
                transaction.set(self._key, state + 1).execute()
        except redis.WatchError:
            return [None]
        except redis.RedisError as error:
            return [error]
        return [state]


class Jobs(Source):
    """A queue with one of the `POPS`."""

    def __init__(self, title: str, key: str, connect: Callable[[int], redis.Redis], kind: str) -> None:
        super().__init__(title, key, connect)
        self._push, self._pop = (line.replace("@", key) for line in POPS[kind])
        self._numbers, self._is_empty = count(), True
        self._pushed: set[str] = set()
        if kind == "XREADGROUP":
            connect(1).xgroup_create(key, "workers", "0", mkstream=True)

    def refill(self, node: int) -> None:
        """Only when a worker has found nothing, so that blocking pops sometimes wait."""
        if self._is_empty:
            jobs = [f"job{next(self._numbers)}" for _ in range(STOCK)]
            replies = replies_to(self._connect(node), [self._push.replace("job", job).split() for job in jobs])
            pushed = {job for job, reply in zip(jobs, replies, strict=True) if not isinstance(reply, Exception)}
            self._pushed |= pushed
            self._is_empty = not pushed

    def _ask(self, client: redis.Redis, way: str) -> list[Any]:
        words = self._pop.split()
        replies = _in_way(client, way, words, [word for word in words if self._key in word])
        jobs = [each if isinstance(each, Exception) else next(_jobs_in(each), None) for each in replies]
        self._is_empty |= None in jobs
        return jobs

    def drain(self) -> set[str]:
        """After the faults. Returns the jobs that nobody has got."""
        self.take(1, "pipeline")
        while self.takes[-1].got is not None:
            self.take(1, "pipeline")
        return self._pushed - self.given().keys()


KINDS = {**{kind: partial(Jobs, kind=kind) for kind in POPS}, "INCR": Increments, "WATCH": Watches}


def replies_to(client: redis.Redis, commands: list[list[str]]) -> list[Any]:
    """Of a pipeline. Errors are among them."""
    pipeline = client.pipeline(transaction=False)
    pipeline.response_callbacks = {}
    for words in commands:
        pipeline.execute_command(*words)
    try:
        return pipeline.execute(raise_on_error=False)
    except redis.RedisError as error:
        return [error] * len(commands)


def _in_way(client: redis.Redis, way: str, words: list[str], keys: list[str]) -> list[Any]:
    ways = {"alone": [words], "script": [["EVAL", SCRIPT, str(len(keys)), *keys, *words]], "pipeline": [words] * 2}
    return replies_to(client, ways[way])


def _jobs_in(reply: object) -> Iterator[str]:
    if isinstance(reply, list | dict):
        for part in reply.values() if isinstance(reply, dict) else reply:
            yield from _jobs_in(part)
    elif isinstance(reply, str) and reply.startswith("job"):
        yield reply
