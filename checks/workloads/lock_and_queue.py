"""A lock and a queue, as applications build them."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from itertools import count

import redis
from harness.ledger import is_unknown

from checks.consistency.locks import Holder, Result, judge
from checks.workloads.workload import Workload

LOCK_S, HELD_S = 6.0, 0.05
JOBS_OF_A_WORKER = 10  # then another one takes its place
RELEASE = "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1]) or 0"


class Lock(Workload):
    """As redis-py takes and releases it."""

    def __init__(self, title: str, connect: Callable[[], redis.Redis]) -> None:
        super().__init__(title, connect)
        self.roles, self._tokens = [self._hold] * 4, count()
        self._holders: list[Holder] = []

    def _hold(self) -> None:
        token, asked_s = next(self._tokens), time.monotonic()
        is_taken, code = self.send(lambda client: client.set("lock", token, nx=True, px=int(1000 * LOCK_S)))
        if is_taken and (taken_s := time.monotonic()) < asked_s + LOCK_S:
            time.sleep(HELD_S)
            self._holders.append(Holder(0, token, asked_s, taken_s, min(time.monotonic(), asked_s + LOCK_S)))
        while (is_taken or is_unknown(code)) and time.monotonic() < asked_s + LOCK_S:
            if not self.send(lambda client: client.eval(RELEASE, 1, "lock", token))[1]:
                break
            time.sleep(HELD_S)

    def finish(self) -> None:
        judge(result := Result(), self._holders, [])
        self.wrong += [f"two holders: {each}" for each in result.together] if self._holders else ["no holder"]


class Worker:
    """Follows the recipe "Queue" of docs/use/recipes.md. After a RedisError, call the same method again."""

    def __init__(self, name: str, do: Callable[[str], None]) -> None:
        self.own, self._do = f"working:{name}", do

    def work(self, client: redis.Redis, timeout_s: float = 0.5) -> None:
        if job := client.lindex(self.own, 0) or client.blmove("jobs", self.own, timeout_s, "LEFT", "RIGHT"):
            self._finish(client, job)

    def end(self, client: redis.Redis) -> None:
        while not client.set(self.own, "closed", nx=True, ex=86400) and client.type(self.own) != "string":
            if job := client.lindex(self.own, 0):
                self._finish(client, job)

    def _finish(self, client: redis.Redis, job: str) -> None:
        self._do(job)
        client.lrem(self.own, 1, job)


class Queue(Workload):
    """A producer, and workers that come and go."""

    def __init__(self, title: str, connect: Callable[[], redis.Redis]) -> None:
        super().__init__(title, connect)
        self.roles, self._numbers = [self._push, self._work, self._work, self._work], count()
        self._pushed: dict[str, str] = {}  # by job: the code of the error
        self._done: dict[str, str] = {}  # and its worker
        self._workers: list[Worker] = []
        self._this = threading.local()

    def _push(self) -> None:
        job = f"job{next(self._numbers)}"
        self._pushed[job] = self.send(lambda client: client.rpush("jobs", job))[1]

    def _hire(self) -> Worker:
        name = f"w{next(self._numbers)}"

        def do(job: str) -> None:
            if (first := self._done.setdefault(job, name)) != name:
                self.wrong.append(f"{first} and {name} have both got {job}")

        self._workers.append(worker := Worker(name, do))
        return worker

    def _work(self) -> None:
        this = self._this
        if not getattr(this, "worker", None):
            this.worker, this.left = self._hire(), JOBS_OF_A_WORKER
        this.left -= 1
        if this.left >= 0:
            self.send(this.worker.work)
        elif not self.send(this.worker.end)[1]:
            self._workers.remove(this.worker)
            this.worker = None

    def finish(self) -> None:
        client, last = self.connect(), self._hire()
        while client.llen("jobs"):
            last.work(client)
        for worker in self._workers:
            worker.end(client)
        self.wrong += [f"jobs are left in {key}" for key in client.scan_iter(_type="list")]
        for job, code in self._pushed.items():
            if not is_unknown(code) and (job in self._done) == bool(code):
                self.wrong.append(f"{job} was refused, and done" if code else f"{job} is lost")
