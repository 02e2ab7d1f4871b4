"""The clients of checks.exact_steps: banks, a lock and a queue. Each notes what it was told, and knows what must not be."""

from __future__ import annotations

import random
import threading
import time
from collections import Counter
from collections.abc import Callable
from itertools import count, pairwise
from typing import Any

import redis
from harness.ledger import Increments, code_of, is_unknown

from checks.locks import Holder, Result, judge

# A transfer is between the first account and another one. So any two conflict, and a half of one is not soon overwritten.
ACCOUNTS, TOTAL = 64, 6400
SET_ACCOUNTS = 4  # of a bank by SETs
LOOK_PAUSE_S = 0.1
LOCK_S, HELD_S = 6.0, 0.05
JOBS_OF_A_WORKER = 10  # then another one takes its place
TRANSFER = """
local from, to = tonumber(redis.call('GET', KEYS[2])), tonumber(redis.call('GET', KEYS[3]))
if from >= tonumber(ARGV[1]) then
    redis.call('SET', KEYS[2], from - ARGV[1])
    redis.call('SET', KEYS[3], to + ARGV[1])
end
return redis.call('INCR', KEYS[1])"""
RELEASE = "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1]) or 0"


class Load:
    """`connect` gives a client of any node, at `strong`. Each of `roles` is called again and again by a thread of its own."""

    roles: list[Callable[[], None]]

    def __init__(self, title: str, connect: Callable[[], redis.Redis]) -> None:
        self.title, self.connect = title, connect
        self.outcomes: list[str] = []  # of requests: the code of the error, or ""
        self.wrong: list[str] = []

    def send(self, request: Callable[[redis.Redis], Any]) -> tuple[Any, str]:
        """The reply, and the code of the error."""
        reply, code = None, ""
        try:
            reply = request(self.connect())
        except redis.WatchError as error:  # redis-py raises it for a broken connection, too
            code = "changed" if str(error) == "Watched variable changed." else "ConnectionError"
        except redis.RedisError as error:
            # In a transaction, redis-py writes the number of the command before its error.
            code = code_of(error) if " caused error: " not in str(error) else "UNKNOWN"
        self.outcomes.append(code)
        return reply, code

    def finish(self) -> None:
        """After the faults and the threads. Raises RedisError."""


class Bank(Load):
    """Accounts with a fixed total. Each transfer also takes the next number of a counter."""

    def __init__(self, title: str, connect: Callable[[], redis.Redis], prefix: str, way: str) -> None:
        """`way`: one of `WAYS`."""
        super().__init__(title, connect)
        self._counter = f"{prefix}:count"
        self._accounts = [f"{prefix}:{number}" for number in range(SET_ACCOUNTS if way == "SETs" else ACCOUNTS)]
        self._way, self.roles = WAYS[way], [self._transfer] * 3 + [self._look]
        self._numbers: list[int] = []
        self._unknown: list[str] = []

    def open(self) -> bool:
        balances = dict.fromkeys(self._accounts, TOTAL // len(self._accounts))
        return not self.send(lambda client: client.mset(balances))[1]

    def by_sets(self, client: redis.Redis) -> int:
        """It reads nothing, so it shares out the whole total anew."""
        cuts, transaction = sorted(random.choices(range(TOTAL), k=SET_ACCOUNTS - 1)), client.pipeline()
        for account, (low, high) in zip(self._accounts, pairwise([0, *cuts, TOTAL]), strict=True):
            transaction.set(account, high - low)
        return transaction.incr(self._counter).execute()[-1]

    def by_script(self, client: redis.Redis) -> int:
        return client.eval(TRANSFER, 3, self._counter, *self._pair(), random.randint(1, 30))

    def by_watch(self, client: redis.Redis) -> int:
        source, target = self._pair()
        with client.pipeline() as transaction:
            transaction.watch(source, target)
            had, other = map(int, transaction.mget(source, target))
            amount = random.randint(0, max(0, had))
            transaction.multi()
            return transaction.set(source, had - amount).set(target, other + amount).incr(self._counter).execute()[-1]

    def _pair(self) -> list[str]:
        return random.sample([self._accounts[0], random.choice(self._accounts[1:])], 2)

    def _transfer(self) -> None:
        number, code = self.send(lambda client: self._way(self, client))
        if not code:
            self._numbers.append(number)
        elif is_unknown(code):
            self._unknown.append(code)

    def _look(self) -> None:
        time.sleep(LOOK_PAUSE_S)
        self.send(self._read)

    def _snapshot(self, client: redis.Redis) -> list[str | None]:
        return client.mget(self._counter, *self._accounts)

    def _read(self, client: redis.Redis) -> int:
        before = max(self._numbers, default=0)
        number, *balances = (int(each or 0) for each in self._snapshot(client))
        if sum(balances) != TOTAL or min(balances) < 0:
            self.wrong.append(f"the accounts show {sum(balances)} in all, and at least {min(balances)} each")
        if number < before:
            self.wrong.append(f"a read shows transfer {number} after {before} was acknowledged")
        return number

    def finish(self) -> None:
        self.wrong += [f"{times} transfers got number {n}" for n, times in Counter(self._numbers).items() if times > 1]
        if not (told := Increments(len(self._numbers), len(self._unknown))).allows(made := self._read(self.connect())):
            self.wrong.append(f"{made} transfers were made; the clients know of {told}")


class ScatteredBank(Bank):
    """Each account is a group of its own, so only a script sees them all at one moment."""

    def _snapshot(self, client: redis.Redis) -> list[str | None]:
        return client.eval_ro("return redis.call('MGET', unpack(KEYS))", ACCOUNTS + 1, self._counter, *self._accounts)


WAYS = {"SETs": Bank.by_sets, "script": Bank.by_script, "WATCH": Bank.by_watch}


class Lock(Load):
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


class Queue(Load):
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
