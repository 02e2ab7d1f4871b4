"""A leaderboard of 5 million players, a list of 1 GB and a stream of 1 GB, on nodes with 48 MB of memtable and cache (S10).

    python -m checks.load.large_collections [--share 1] [--types leaderboard,list,stream] [--phases kill,copy,repair,…]

    load      three nodes get the collections
    kill      an owner gets `kill -9` right after the last write, and starts again
    copy      each collection is renamed, and gets its name back: the leaderboard by a `ZUNIONSTORE`
    repair    an owner misses 100 changes of the leaderboard, half of them removals. The others keep no hints, and restart, so
              that they remember no revisions. All bytes on the loopback count, so the machine has to be quiet
    race      one owner alone adds 400,000 players to a second leaderboard. Halfway through, it expires at another owner
    types     one owner alone makes a key a list of 200 MB, and another one makes it a leaderboard of 400,000 players
    join      a fourth node copies all collections
    backup    `ringwise backup`
    restore   `ringwise restore`, into three new nodes

After each phase, the length and samples of each collection are read at each node. During it, a bystander reads and writes
another key. Exits with 1 if a process passes 300 MB, a start takes 10 s, the bystander waits 250 ms, or the repair takes 5 MB.

The players come in the order in which nodes store them, by the hash of their names, with scores that ascend. So the load writes
each page once, and says nothing about the speed of random writes. Some thousand `ZINCRBY`s of random players follow.
"""

from __future__ import annotations

import random
import re
import time
from array import array
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from itertools import islice
from pathlib import Path
from threading import Event
from typing import Any

import redis
from harness import servers
from harness.clients import call, client_of
from harness.servers import RINGWISE, BenchmarkError, Node
from harness.trials import Parser, Trial
from xxhash import xxh3_64_intdigest

from checks.durability.backup import connect, value_of
from ringwise.core.cluster.ring import slot_of

OPTIONS = "--memtable-mb=16", "--cache-mb=32", "--membership=lan"
WITHOUT_HINTS = "env", "RINGWISE_SERVE_HINTS_MAX=0"
PHASES = "kill", "copy", "repair", "race", "types", "join", "backup", "restore"
LIMITS = {"peak_mb": 300, "command_mb": 300, "start_s": 10, "slowest_ms": 250, "traffic_mb": 5}
PLAYERS, INCREMENTS, MISSED = 5_000_000, 5_000, 100
BYTES, JOB_BYTES, EVENT_BYTES = 10**9, 1_000, 4_000
PLAYERS_AT_ONCE, JOBS_AT_ONCE, EVENTS_AT_ONCE = 500, 250, 64
RACED_SHARE = 0.08  # of the players
HIDDEN_SHARE = 0.2  # of the list
SAMPLES = 50
PHASE_S_MAX = 1800.0
LOOK_S = 0.05


def send(port: int, commands: Iterable[Sequence[Any]], depth: int = 1) -> None:
    """In transactions of this depth, and again if the node asks for that. Only a depth of 1 keeps the order."""
    rest, deadline_s = iter(commands), time.monotonic() + PHASE_S_MAX
    refused: list[Sequence[Any]] = []
    with connect(port) as client:
        while batch := refused or list(islice(rest, depth)):
            pipeline, refused = client.pipeline(transaction=depth > 1), []
            for command in batch:
                pipeline.execute_command(*command)
            for command, reply in zip(batch, pipeline.execute(raise_on_error=False), strict=True):
                if isinstance(reply, redis.exceptions.TryAgainError) and time.monotonic() < deadline_s:
                    refused.append(command)
                elif isinstance(reply, Exception):
                    raise BenchmarkError(f"{command[0]}: {reply}")
            time.sleep(LOOK_S if refused else 0)


def ranges(size: int, step: int) -> Iterator[range]:
    return (range(start, min(size, start + step)) for start in range(0, size, step))


def samples(size: int) -> list[int]:
    return [0, size - 1, *random.choices(range(size), k=SAMPLES)]


class Leaderboard:
    """The score of a player is its place in the load, and perhaps a half more."""

    key = "leaderboard"

    def __init__(self, share: float) -> None:
        self.size = max(2 * MISSED, int(PLAYERS * share))
        self._numbers = array("I", sorted(range(self.size), key=lambda each: xxh3_64_intdigest(b"player:%d" % each)))
        self._chosen = random.Random(1).sample(range(self.size), MISSED + int(INCREMENTS * share))
        self._raised: set[int] = set()
        self._removed: list[int] = []

    def _name(self, place: int) -> bytes:
        return b"player:%d" % self._numbers[place]

    def _raise(self, port: int, places: list[int]) -> None:
        send(port, (("ZINCRBY", self.key, 0.5, self._name(place)) for place in places))
        self._raised.update(places)

    def additions(self, key: str, places: range) -> Iterator[Sequence[Any]]:
        for part in ranges(len(places), PLAYERS_AT_ONCE):
            yield "ZADD", key, *(word for at in places[part.start : part.stop] for word in (at, self._name(at)))

    def load(self, port: int) -> None:
        send(port, self.additions(self.key, range(self.size)))
        self._raise(port, self._chosen[MISSED:])

    def change(self, port: int) -> None:
        self._raise(port, self._chosen[0:MISSED:2])
        self._removed = self._chosen[1:MISSED:2]
        send(port, (("ZREM", self.key, self._name(place)) for place in self._removed))

    def compare(self, client: Any) -> Iterator[tuple[object, object]]:
        """Yields replies, each with what it has to be."""
        yield client.zcard(self.key), self.size - len(self._removed)
        for place in (*samples(self.size), *self._chosen[: MISSED + SAMPLES]):
            name, rank = self._name(place), place - sum(each < place for each in self._removed)
            expected = (None, None) if place in self._removed else (place + (place in self._raised) / 2, rank)
            yield (client.zscore(self.key, name), client.zrank(self.key, name)), expected


class Queue:
    key = "list"

    def __init__(self, share: float) -> None:
        self.size = max(1, int(BYTES * share) // JOB_BYTES)

    def additions(self, key: str) -> Iterator[Sequence[Any]]:
        for part in ranges(self.size, JOBS_AT_ONCE):
            yield "RPUSH", key, *(value_of(at, JOB_BYTES) for at in part)

    def load(self, port: int) -> None:
        send(port, self.additions(self.key))

    def compare(self, client: Any) -> Iterator[tuple[object, object]]:
        yield client.llen(self.key), self.size
        for at in samples(self.size):
            yield client.lindex(self.key, at), value_of(at, JOB_BYTES)


class Events:
    """An entry that was refused comes later. So the name of its field tells its value, and its ID does not."""

    key = "stream"

    def __init__(self, share: float) -> None:
        self.size = max(1, int(BYTES * share) // EVENT_BYTES)

    def load(self, port: int) -> None:
        send(
            port, (("XADD", self.key, "1-*", at, value_of(at, EVENT_BYTES)) for at in range(self.size)), EVENTS_AT_ONCE
        )

    def compare(self, client: Any) -> Iterator[tuple[object, object]]:
        yield client.xlen(self.key), self.size
        for at in samples(self.size):
            entries = client.xrange(self.key, f"1-{at}", count=1)
            number = int(next(iter(entries[0][1]))) if entries else at
            yield entries, [(b"1-%d" % at, {b"%d" % number: value_of(number, EVENT_BYTES)})]


TYPES = {each.key: each for each in (Leaderboard, Queue, Events)}


def peak_mb(pid: int) -> int:
    """0 for a process that has just ended."""
    found = re.search(r"VmHWM:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text())
    return int(found[1]) * 1024 // 10**6 if found else 0


def loopback_bytes() -> int:
    return int(re.findall(r"\blo:\s*(\d+)", Path("/proc/net/dev").read_text())[0])


def stand_by(port: int, stop: Event, writes: bool) -> tuple[int, list[str]]:
    """Returns the milliseconds of the slowest reply, and the errors."""
    slowest_s, errors = 0.0, []
    with client_of(port) as client:
        while not stop.wait(LOOK_S):
            for command in [("SET", "bystander", "x"), ("GET", "bystander")] if writes else [("PING",)]:
                began_s = time.monotonic()
                try:
                    client.execute_command(*command)
                except redis.RedisError as error:
                    errors.append(f"{command[0]}: {error}")
                slowest_s = max(slowest_s, time.monotonic() - began_s)
    return round(1000 * slowest_s), errors


class Run:
    """Each phase is a method."""

    def __init__(self, trial: Trial, collections: list[Any], share: float) -> None:
        self.trial, self.collections, self.share = trial, collections, share
        self.nodes = servers.serve(trial, trial.directory / "old", *OPTIONS)

    @contextmanager
    def measured(self, name: str, *, writes: bool = True) -> Iterator[dict[str, float]]:
        """Prints and judges the figures of the block, to which it may add some."""
        trial, stop, began_s = self.trial, Event(), time.monotonic()
        figures = trial.figures[name] = {}
        with ThreadPoolExecutor(1) as pool:
            bystander = pool.submit(stand_by, self.nodes[0].port, stop, writes)
            try:
                yield figures
            finally:
                stop.set()
        slowest_ms, errors = bystander.result()
        peaks = [peak_mb(node.pid) for node in self.nodes]
        figures |= {"seconds": round(time.monotonic() - began_s, 1), "slowest_ms": slowest_ms, "peak_mb": max(peaks)}
        trial.note(f"{name}: {', '.join(f'{what} {figure}' for what, figure in figures.items())} {peaks}")
        trial.expect_none(errors, f"requests of the bystander failed in {name}")
        for what in LIMITS.keys() & figures.keys():
            trial.expect(figures[what] < LIMITS[what], f"{name}: {what} is {figures[what]}")
        for node in self.nodes:
            Path(f"/proc/{node.pid}/clear_refs").write_text("5")  # the next phase has a peak of its own

    def verify(self, phase: str, level: str = "quorum") -> None:
        """At level `one`, an owner answers from its own copy."""
        for node in self.nodes:
            with connect(node.port) as client:
                client.execute_command("RW.CONSISTENCY", level)
                for each in self.collections:
                    wrong = [
                        f"{found!r:.60}, not {right!r:.60}" for found, right in each.compare(client) if found != right
                    ]
                    self.trial.expect_none(wrong, f"wrong replies about the {each.key} at {node.name} after {phase}")

    def load(self) -> None:
        for each in self.collections:
            with self.measured(f"load {each.key}") as figures:
                each.load(self.nodes[0].port)
                figures["members"] = each.size

    def kill(self) -> None:
        with self.measured("kill") as figures:
            node = self.nodes[1]
            node.kill()
            node.start()
            figures["start_s"] = round(servers.until(node.takes_writes, f"{node.name} starts", PHASE_S_MAX), 1)
            self.verify("kill")

    def copy(self) -> None:
        with redis.Redis("127.0.0.1", self.nodes[1].port, socket_timeout=PHASE_S_MAX) as client:
            for each in self.collections:
                with self.measured(f"rename {each.key}"):
                    client.rename(each.key, "renamed")
                with self.measured(f"copy {each.key}"):
                    if isinstance(each, Leaderboard):
                        client.zunionstore(each.key, ["renamed"])
                    else:
                        client.copy("renamed", each.key, replace=True)
                client.delete("renamed")
        self.verify("copy")

    def repair(self) -> None:
        board = next((each for each in self.collections if isinstance(each, Leaderboard)), None)
        if board is None:
            return
        *others, behind = self.nodes
        for each in self.collections:
            self._await(partial(self._is_repaired, behind, each.key), "the copies are equal")
        behind.stop()
        self._restart(others)
        board.change(others[0].port)
        self._restart(others)
        with self.measured("repair") as figures:
            before = loopback_bytes()
            self._start([behind])
            self._await(partial(self._is_repaired, behind, board.key), "the owner is repaired")
            figures["traffic_mb"] = round((loopback_bytes() - before) / 1e6, 3)
            self.verify("repair", "one")

    def race(self) -> None:
        board = next((each for each in self.collections if isinstance(each, Leaderboard)), None)
        if board is None:
            return
        (*others, alone), raced = self.nodes, Leaderboard(RACED_SHARE * board.size / PLAYERS)
        half = raced.size // 2
        self._send_apart(alone, raced.additions("raced", range(half)))
        self._send_apart(others[0], [("ZADD", "raced", 0, "first"), ("PEXPIRE", "raced", 1)])
        self._send_apart(alone, raced.additions("raced", range(half, raced.size)))
        self._start(others)
        with self.measured("race"):
            self._await(partial(self._is_repaired, alone, "raced"), "the copies are equal")
            for node in self.nodes:
                send(node.port, [("RW.AT", "one", "ZCARD", "raced")])  # until the node has purged its copy
                with connect(node.port) as client:
                    found = client.execute_command("RW.AT", "one", "ZCARD", "raced")
                self.trial.expect(found == raced.size - half, f"{node.name} has {found} players after the race")

    def _replace_hidden_type(self, port: int, key: str) -> None:
        with connect(port) as client:
            size = partial(client.execute_command, "RW.AT", "one", "MEMORY", "USAGE", key)
            before = size()
            client.zadd(key, {"next": 0})
            self._await(lambda: size() < before, "the hidden type is purged")

    def types(self) -> None:
        (*others, alone), key = self.nodes, "two types"
        hidden, shown = Queue(HIDDEN_SHARE * self.share), Leaderboard(RACED_SHARE * self.share)
        self._send_apart(others[0], hidden.additions(key))
        self._send_apart(alone, shown.additions(key, range(shown.size)))
        self._start(others)
        for added, name in enumerate(("two types", "the write that ends one")):
            with self.measured(name):
                if added:
                    self._replace_hidden_type(alone.port, key)
                for node in self.nodes:
                    self._await(partial(self._is_repaired, node, key), "the copies are equal")
                    with connect(node.port) as client:
                        found = client.execute_command("RW.AT", "one", "ZCARD", key)
                    self.trial.expect(found == shown.size + added, f"{name}: {node.name} has {found} players")

    def join(self) -> None:
        options = f"--join={self.nodes[0].seed}", *OPTIONS, "--weight=3"  # so it gets all slots
        new = Node.at(self.trial.directory / "old", "n4", *options)
        self.trial.callback(new.stop)
        self.nodes.append(new)

        def has_joined() -> bool:
            status = call(self.nodes[0].port, "RW.MEMBERS", "STATUS")
            return new.answers() and len(status["members"]) == len(self.nodes) and not status["changing"]

        with self.measured("join"):
            new.start()
            self._await(has_joined, "n4 has joined")
            for each in self.collections:
                owners = call(new.port, "RW.RING", "SLOT", str(slot_of(each.key.encode())))["owners"]
                self.trial.expect(new.name in owners, f"n4 does not own the {each.key}")
            self.verify("join", "one")

    def backup(self) -> None:
        with self.measured("backup") as figures:
            figures["command_mb"] = self._command("backup")
            self.verify("backup")

    def restore(self) -> None:
        """A cluster that is being restored refuses writes, so the bystander sends PING."""
        for node in self.nodes:
            node.stop()
        self.nodes = servers.serve(self.trial, self.trial.directory / "new", *OPTIONS, form=False)
        self._await(
            lambda: len(call(self.nodes[0].port, "RW.RING")["members"]) == len(self.nodes), "the nodes have met"
        )
        with self.measured("restore", writes=False) as figures:
            figures["command_mb"] = self._command("restore")
            self.verify("restore", "one")

    def _send_apart(self, only: Node, commands: Iterable[Sequence[Any]]) -> None:
        for node in self.nodes:
            node.stop()
        only.start(WITHOUT_HINTS)
        self._await(only.answers, f"{only.name} starts")
        send(only.port, (("RW.AT", "one", *command) for command in commands))

    def _command(self, action: str) -> int:
        """Returns its peak of memory."""
        words = [str(RINGWISE), action, str(self.trial.directory / "backups"), f"--port={self.nodes[0].port}"]
        process, peak = servers.Process(words, self.trial.directory / f"{action}.log"), 0
        self.trial.callback(process.stop)
        while process.popen.poll() is None:
            peak = max(peak, peak_mb(process.popen.pid))
            time.sleep(LOOK_S)
        if process.popen.returncode:
            raise BenchmarkError(f"ringwise {action}: {process.tail()}")
        return peak

    def _restart(self, nodes: Sequence[Node]) -> None:
        """After a flush, so that the start replays no revisions."""
        for node in nodes:
            with connect(node.port) as client:
                client.save()
            node.stop()
        self._start(nodes)

    def _start(self, nodes: Sequence[Node]) -> None:
        for node in nodes:
            node.start(WITHOUT_HINTS)
        for node in nodes:
            self._await(node.takes_writes, f"{node.name} starts")

    def _is_repaired(self, node: Node, key: str) -> bool:
        """Whether a round of repair finds no difference in the key's slot."""
        call(node.port, "RW.REPAIR", "SLOT", str(slot_of(key.encode())))
        self._await(lambda: "round_differing" in call(node.port, "RW.REPAIR", "STATUS"), "a round of repair")
        status = call(node.port, "RW.REPAIR", "STATUS")
        return not status["round_differing"] and not status["left_out"]

    def _await(self, done: Callable[[], bool], what: str) -> None:
        servers.until(lambda: done() or bool(time.sleep(4 * LOOK_S)), what, PHASE_S_MAX)


def check(trial: Trial, share: float, types: Sequence[str], phases: Sequence[str]) -> None:
    if not 0 < share <= 100:
        raise BenchmarkError("--share must be above 0, and at most 100")
    if "restore" in phases and "backup" not in phases:
        raise BenchmarkError("the phase restore needs the phase backup")
    run = Run(trial, [TYPES[name](share) for name in types], share)
    run.load()
    for phase in PHASES:
        if phase in phases:
            getattr(run, phase)()
    trial.expect_clean_logs()


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--share", type=float, default=1.0, help="of the full sizes")
    parser.add_some_of("--types", TYPES)
    parser.add_some_of("--phases", PHASES)
    parser.run(check)
