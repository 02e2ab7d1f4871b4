"""Commands of all kinds, with known replies. Each client has keys of its own, and all share a counter and a queue."""

import random
from collections import Counter
from collections.abc import Iterator
from itertools import count
from typing import Any

import redis
from harness.ledger import Ledger, NotingClient
from harness.three_machines import MACHINES, ThreeMachines
from harness.trials import Trial

FAMILIES = 8  # of keys, that a client uses at a time
ADD = "local n for _, key in ipairs(KEYS) do n = redis.call('INCR', key) end return n"
SHARED_COUNTER, SHARED_QUEUE = "visits", "jobs"

Lines = list[tuple[list[Any], object]]  # commands, each with its reply


def writes_of(key: str, n: int) -> Lines:
    """Returns the n-th round on a family of keys."""
    return [
        (["SET", f"{key}:value", n], True),
        (["INCR", f"{key}:counter"], n),
        (["APPEND", f"{key}:text", "x"], n),
        (["HSET", f"{key}:hash", n, n], 1),
        (["EXPIRE", f"{key}:hash", 86_400], True),
        (["SADD", f"{key}:set", n], 1),
        (["ZADD", f"{key}:board", n, n], 1),
        (["XADD", f"{key}:stream", f"{n}-0", "field", n], f"{n}-0"),
        (["RPUSH", f"{key}:list", n, n], n + 1),
        (["LPOP", f"{key}:list"], str((n + 1) // 2)),
        (["SET", f"{key}:lock", n, "NX", "PX", 600_000], True),
        (["DEL", f"{key}:lock"], 1),
        (["MSET", f"{key}:left", n, f"{key}:right", n], True),
        (["EVAL", ADD, 1, f"{key}:script"], n),
        (["EVAL", ADD, 2, f"{key}:from", f"{key}:to"], n),
        (["MULTI"], "OK"),
        (["INCR", f"{{{key}}}:a"], "QUEUED"),
        (["INCR", f"{{{key}}}:b"], "QUEUED"),
        (["EXEC"], [n, n]),
    ]


def reads_of(key: str, n: int) -> Lines:
    """Returns what the family shows after n rounds."""
    strings = [f"{key}:{name}" for name in ("counter", "left", "right", "script", "from", "to")] + [f"{{{key}}}:b"]
    sizes = {"STRLEN": "text", "HLEN": "hash", "SCARD": "set", "ZCARD": "board", "XLEN": "stream", "LLEN": "list"}
    return [
        (["GET", f"{key}:value"], str(n)),
        (["MGET", *strings], [str(n)] * len(strings)),
        *(([command, f"{key}:{name}"], n) for command, name in sizes.items()),
    ]


class Assorted:
    """Each of the `roles` sends one command in a call. The `port` of an operation in the ledger is its machine."""

    def __init__(self, cluster: ThreeMachines, clients_each: int) -> None:
        self.ledger = Ledger()
        self._numbers = count()
        self._rounds: dict[str, int] = {}  # by family, unless one of its writes has failed or is unfinished
        self._jobs: list[str] = []  # that were given
        clients = [NotingClient(self.ledger, cluster.client(machine), machine) for machine in clients_each * MACHINES]
        self.roles = [self._work(each).__next__ for each in clients]

    def _work(self, client: NotingClient) -> Iterator[None]:
        families = [""] * FAMILIES
        while True:
            if families[at := random.randrange(FAMILIES)] not in self._rounds:
                families[at] = f"family{next(self._numbers)}"
            key = families[at]
            n = self._rounds.pop(key, 0) + 1
            for words, expected in writes_of(key, n) + reads_of(key, n):
                reply, error = client.send("rmw", *words)
                if not error and reply != expected:
                    self.ledger.wrong.append(f"{words} at machine {client.port} got {reply!r}, and not {expected!r}")
                if error or expected not in ("OK", "QUEUED"):  # In a pause, redis-py could replace the connection.
                    yield
                if error:
                    break
            else:
                self._rounds[key] = n
                client.increment(SHARED_COUNTER)
                client.send("rmw", "RPUSH", SHARED_QUEUE, f"{key} {n}")
                if job := client.send("rmw", "LPOP", SHARED_QUEUE)[0]:
                    self._jobs.append(job)

    def judge(self, trial: Trial, client: redis.Redis) -> None:
        """Reads everything back, while there is no load."""
        lines = [line for key, n in self._rounds.items() for line in reads_of(key, n)]
        lost = [str(words) for words, expected in lines if client.execute_command(*words) != expected]
        trial.expect(lines, "no client has finished a round")
        trial.expect_none([*lost, *self.ledger.lost(client).values()], "writes are lost")
        trial.expect_none(self.ledger.wrong, "replies were wrong")
        trial.expect_none([job for job, times in Counter(self._jobs).items() if times > 1], "jobs were given twice")
