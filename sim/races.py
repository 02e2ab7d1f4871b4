"""Clients whose steps race on one key, or on three keys, mostly of a group. checks/serial_order.py judges each race by itself.

A race is short, so that all its orders can be tried. But several races share a group, and several groups share a slot.
In a step, @ is the name of the race, {x} and {y} are two of its keys, and {n} is a number that no other step has.

A step that decides or changes several keys keeps its promise at the default level, in any data centre and under any fault (R23).
A plain read or a write that merges does not, so a race at the level `SAFE` sends those at `strong`.
"""

import random
import re
from collections.abc import Callable, Sequence
from functools import partial
from itertools import count, islice
from typing import NamedTuple

from ringwise.core.cluster import ring
from sim.checks.serial_order import check_serial_order
from sim.cluster import Cluster
from sim.history import Operation, Violation
from sim.machine import Machine
from sim.mixed_workload import Pipeline
from sim.nemesis import Nemesis
from sim.network import REMOTE_MS

GROUPED = "grouped"  # the name of that bucket
SAFE = "safe"  # in place of a level
RACE_MS = 1_000.0
ACROSS_MS = 15.0  # About so long after its start, a transaction across groups commits.
SETS = 3  # of a sequence
STRUCK_RACES, EARLY_STEPS = 4, 3  # the races that one fault hits, and the steps of each around the fault
LEAD_MS, STRUCK_MS = 150.0, 3_000.0  # from the start of those races to the fault, and to their last step
_PLAIN_SET = re.compile(r"SET( \S+){1,2}")
# These steps stay available in a partition. So does a script in a run that writes nothing, because that is a plain read.
_AVAILABLE = re.compile(
    rf"{_PLAIN_SET.pattern}|(M?GET|SMEMBERS|[LX]RANGE|EXISTS|SUNION|DEL|INCR|INCRBY|SADD|[LR]PUSH|XGROUP)( .*)?"
    r"|EVAL (transfer|release) .*"
)


class Game(NamedTuple):
    """The commands that the clients of one race draw from."""

    read: str  # the command that shows the state of all its keys
    steps: tuple[str, ...]
    first: str = ""  # a step that prepares the keys
    needs_majority: bool = False  # Its steps are whole only at `SAFE`, `strong` or the default level.
    while_calm: tuple[str, ...] = ()  # further steps, which need one data centre without faults

    def with_steps(self, *more: str) -> Game:
        return self._replace(steps=self.steps + more)

    def without_plain_sets(self) -> Game:
        """Returns the game for the level `SAFE`. There, a step may hide the SET of a silent or distant owner (R11)."""
        return self._replace(steps=tuple(each for each in self.steps if not _PLAIN_SET.fullmatch(each)))


_SWAPS = "GETSET {n}00", "MULTI; GET @; SET @ {n}00; EXEC", "WATCH @; GET @; MULTI; SET @ {n}00; EXEC"
UPDATES = *_SWAPS, "EVAL getset 1 @ {n}00", "GETDEL", "INCR", "APPEND {n}"
STRING = Game("GET", (*UPDATES, "DEL"))
PLAIN = STRING.with_steps("SET {n}05", "SET {n}05")
SET = Game("SMEMBERS", ("SADD a", "SADD {n}", "DEL"))
LIST = Game("LRANGE 0 -1", ("RPUSH {n} {n}b", "LPUSH {n}", "LPOP", "RPOP", "BLPOP 0.5"))
STREAM = Game(
    "XRANGE - +", ("XADD * n {n}", "XREADGROUP GROUP g c{n} COUNT 1 STREAMS @ >"), "XGROUP CREATE @ g 0 MKSTREAM"
)
# A late update that does not decide merges (R11). For these commands, that is the same as if they ran late, or not at all.
UNDER_FAULTS = (
    Game("GET", (*_SWAPS, "EVAL getset 1 @ {n}00", "SET {n}05", "GET")),
    Game("GET", ("APPEND {n},", "EVAL extend 2 @ @ {n},", "GET"), "SET first,"),
    Game("GET", ("INCR", "INCR", "GET")),
    Game("LRANGE 0 -1", ("RPOP", "LPOP", "BLPOP 0.5"), "RPUSH a b c d e f g h i"),
    Game("GET", ("EVAL extend 2 @ @ {n},", "EVAL getset 1 @ {n}00", _SWAPS[2], "GETDEL", "GET"), "SET first,"),
    STREAM,
)
ACCOUNTS = Game(
    "MGET @a @b @c",
    (
        "MULTI; DECRBY {x} {n}; INCRBY {y} {n}; EXEC",
        "MULTI; SET {x} {n}00; SET {y} {n}01; EXEC",
        "WATCH {x} {y}; MGET {x} {y}; MULTI; SET {x} {n}00; SET {y} {n}01; EXEC",
        "EVAL transfer 2 {x} {y} 1{n}",
        "MULTI; GET @a; GET @b; GET @c; EXEC",
        "INCRBY {x} {n}",
        "SET @a {n}05",
        "SET @b {n}05",
    ),
    "MULTI; SET @a 20; SET @b 30; SET @c 40; EXEC",
)
TEXTS = Game(
    "MGET @a @b @c",
    (
        "MULTI; APPEND {x} {n},; APPEND {y} {n},; EXEC",
        "EVAL extend 2 {x} {y} {n},",
        "EVAL extend 2 {y} {x} {n},",
        "MSETNX {x} {n}, {y} {n},",
        "DEL {x} {y}",
        "MGET {x} {y}",
    ),
)
EDITS = Game(
    "MGET @a @b @c",
    (
        "MULTI; SETRANGE {x} {n} r{n}; APPEND {y} {n},; EXEC",
        "SETRANGE {x} 1{n} s{n}",
        "SETBIT {x} {n}0 1",
        "APPEND @a {n},",
        "SET @a plain{n}",
        "MGET {x} {y}",
    ),
    "MULTI; APPEND @a first,; SET @b second,; EXEC",
)
QUEUE = Game(
    "MULTI; LRANGE @a 0 -1; LRANGE @b 0 -1; LRANGE @c 0 -1; EXEC",
    ("BLMOVE @a @b LEFT RIGHT 0.1", "LMOVE {x} {y} LEFT RIGHT", "RPOP @a", "RPUSH {x} {n}"),
    "RPUSH @a a b c",
)
LARGE = Game(
    "MGET @a @b",
    (
        f"MULTI; DEL @a; {'APPEND @a {n}; ' * 260}SET @b {{n}}; EXEC",
        "MULTI; DEL @a; APPEND @a {n}; SET another-group {n}; SET @b {n}; EXEC",
        *["MGET @a @b"] * 4,
    ),
)
LOCK = Game(
    "GET @a", ("SET @a {n} NX PX 864000000",) * 2 + ("EVAL release 1 @a first", "DEL @a", "GET @a"), "SET @a first"
)

# Each key is a group of its own (R17).
_WATCHED = "WATCH {x} {y}; MGET {x} {y}; MULTI; EVAL transfer 2 {x} {y} {n}; EXEC"
_MULTIS = (
    "MULTI; INCRBY @a {n}; INCRBY @b {n}0; INCRBY @c {n}00; EXEC",
    "MULTI; SET {x} {n}00; SET {y} {n}01; EXEC",
    "MULTI; GET {x}; INCRBY {y} {n}; EXEC",
)
ACROSS = (
    Game("MGET @a @b @c", ("EVAL transfer 2 {x} {y} 1{n}",) * 2 + (_WATCHED,), "MSETNX @a 20 @b 30"),
    Game("MGET @a @b @c", ("EVAL transfer 2 {x} {y} 1{n}", "EVAL transfer 2 {y} {x} {n}", "INCRBY {x} {n}0")),
    Game("MGET @a @b @c", ("EVAL extend 2 {x} {y} {n},", "MSETNX {x} {n}, {y} {n},", "GETDEL {x}", "SETNX {x} {n},")),
    Game(
        "MGET @a @b @c", (*_MULTIS, "EVAL transfer 2 {x} {y} 1{n}", "GET {x}", "GET {y}", "GET @a"), needs_majority=True
    ),
    Game("MGET @a @b @c", (*_MULTIS, "SET {x} {n}05", "GET {x}", "GET {y}"), needs_majority=True),
)
# These are transactions only in a bucket that has not chosen availability (R23).
WHOLE = (
    Game(
        "MGET @a @b @c",
        ("MSET {x} {n}00 {y} {n}01", "MSET @a {n}00 @b {n}01 @c {n}02", "RENAME {x} {y}", "GETDEL {x}", "GET {x}"),
        "MSET @a 20 @b 30",
        needs_majority=True,
        while_calm=(*["MGET @a @b @c"] * 3, "EXISTS @a @b @c", "DEL {x} {y}", "SET {x} {n}05"),
    ),
    Game(
        "MULTI; SMEMBERS @a; SMEMBERS @b; SMEMBERS @c; EXEC",
        ("SMOVE {x} {y} m", "SMOVE @a {y} k", "SMOVE @a @b m", "SUNIONSTORE @c @a @b"),
        "SADD @a m k",
        needs_majority=True,
        while_calm=(*["SUNION @a @b @c"] * 2, "EXISTS @a @b @c"),
    ),
    QUEUE._replace(steps=QUEUE.steps[:-1], needs_majority=True),
)


class Races:
    """Plans and checks races: short bursts of concurrent commands on a few keys, whose replies must fit one serial order."""

    def __init__(
        self, cluster: Cluster, rng: random.Random, buckets: Sequence[str], ordered: Sequence[str], edits: bool = False
    ) -> None:
        """Prepares races in these buckets.

        `ordered` names the buckets whose conditional writes need no agreement. With `edits`, some races change parts of
        strings.
        """
        self._games = ACCOUNTS, TEXTS, QUEUE, *[EDITS] * (2 * edits)
        self._cluster = cluster
        self._scheduler = cluster.scheduler
        self._rng = rng
        self._buckets = [name for name in buckets if name != GROUPED]
        self._ordered = ordered
        self._has_grouped = GROUPED in buckets
        self._numbers = count(1)
        self.crosses = False  # the keys of a race are in different groups
        self._unchecked: dict[bytes, tuple[Game, str, str]] = {}  # with its level, and its data centre

    def plan_calm(self, on_keys: int, on_groups: int) -> None:
        """Schedules `on_keys` races on single keys and `on_groups` races on groups of keys, within about the next RACE_MS.

        Half of the latter use keys of different groups. A race uses the default level through the nodes of one data centre,
        or else `SAFE` through those of all.
        """
        rng = self._rng
        has_datacenters = len(self._cluster.datacenters) > 1
        races = [self._group() for _ in range(on_groups // 2 - 1)] + [(self._group()[0], LARGE)]
        for game in rng.choices(WHOLE, (3, 2, 1), k=on_groups // 2):
            key = self._key(rng.choice([each for each in self._buckets if each not in self._ordered]))
            races.append((key, game if has_datacenters else game.with_steps(*game.while_calm)))
        for bucket in rng.choices(self._buckets, k=on_keys):
            game = rng.choice((STRING, PLAIN, PLAIN, SET, LIST, STREAM))
            is_conditional = game in (STRING, PLAIN) and bucket in self._ordered
            races.append((self._key(bucket), game.with_steps(*["SETNX {n}07"] * 3 * is_conditional)))
        for key, game in races:
            at_ms = rng.uniform(RACE_MS / 2, RACE_MS)
            mean_ms = rng.choice((2.0, ACROSS_MS)) if game.needs_majority else 2.0
            times_ms = [at_ms + rng.expovariate(1 / mean_ms) for _ in range(rng.randint(4, 8))]
            if has_datacenters and not self._is_ordered(key) and (game.needs_majority or rng.random() < 0.3):
                self._plan(key, game, SAFE, "", times_ms)
            else:
                self._plan(key, game, "default", rng.choice(self._cluster.members).datacenter, times_ms)

    def strike(self, nemesis: Nemesis, faults: Sequence[str], level: str, victims: int = 1) -> None:
        """Starts several races, and arranges for one of `faults` to hit each of up to `victims` nodes while the races run.

        Most of the first commands of a race go through a node that is about to be hit. Later commands go through any node.
        """
        rng = self._rng
        if not (machines := self._staying()):
            return
        races = [self._group() for _ in range(STRUCK_RACES - 1)]
        races.append((self._key(rng.choice(self._buckets)), rng.choice(UNDER_FAULTS)))
        owners = [each for each in machines if _owns(each, races[0][0])] or machines
        victim, *others = rng.sample(owners, min(victims, len(owners)))
        datacenter = victim.datacenter if rng.random() < 0.5 and level != SAFE else ""
        for key, game in races:
            times_ms = [LEAD_MS + rng.expovariate(1.0) for _ in range(EARLY_STEPS)]
            times_ms += [LEAD_MS + rng.triangular(0, STRUCK_MS - LEAD_MS) for _ in range(5)]
            needs_strong = self._is_ordered(key) if level == SAFE else game.needs_majority
            if needs_strong:
                self._plan(key, game, "strong", "", times_ms, victim)
            else:
                self._plan(key, game, f"local_{level}" if datacenter else level, datacenter, times_ms, victim)
        for each in (victim, *others):
            self._scheduler.after(LEAD_MS, nemesis.strike, each, faults)

    def plan_sequence(self, remote: Machine) -> None:
        """Schedules plain SETs of a new key through random nodes, each followed by an update through the distant node
        `remote`.

        Each SET overlaps with another command of the distant node, which often changes nothing.
        """
        rng = self._rng
        scheduler = self._scheduler
        key = self._key(rng.choice(self._buckets), rng.choice(("%d", "{%d}", "{%d}x")))
        self._unchecked[key] = STRING, "default", remote.datacenter

        def send(words: str, then: Callable[[], None] = lambda: None) -> None:
            if remote in (machines := self._staying(remote.datacenter)):
                machine = rng.choice(machines) if words.startswith("SET") else remote
                Pipeline(self._cluster, machine, [(key, words, "default")], partial(scheduler.after, 0.1, then))

        def go_on(left: int) -> None:
            if left:
                update = partial(send, rng.choice(UPDATES).format(n=left), partial(go_on, left - 1))
                send(rng.choice(("PERSIST", rng.choice(UPDATES).format(n=left + SETS))))
                scheduler.after(rng.uniform(0, 2 * REMOTE_MS), send, f"SET {left}5", update)

        scheduler.after(rng.uniform(0, RACE_MS / 10), go_on, SETS)

    def read(self) -> bool:
        """Sends a final read for each race that has no successful final read yet. Returns whether there was such a race."""
        by_key = self._operations()
        unread = [key for key, each in by_key.items() if each and (each[-1].kind, each[-1].outcome) != ("last", "ok")]
        for key in unread:
            game, level, datacenter = self._unchecked[key]
            if operation := self._send(key, game.read, level, datacenter):
                operation.kind = "last"
        return bool(unread)

    def check(self, has_faults: bool) -> list[Violation]:
        """Returns the violations of serial order in the races that were planned since the last check."""
        by_key = self._operations()
        self._unchecked = {}
        return [found for each in by_key.values() if each for found in check_serial_order(each, has_faults)]

    def _operations(self) -> dict[bytes, list[Operation]]:
        by_key: dict[bytes, list[Operation]] = {key: [] for key in self._unchecked}
        for operation in self._cluster.history.operations:
            by_key.get(operation.key, []).append(operation)
        return by_key

    def _key(self, bucket: str, form: str = "%d") -> bytes:
        return f"{bucket}:race:{form % next(self._numbers)}".encode()

    def _is_ordered(self, key: bytes) -> bool:
        return key.decode().partition(":")[0] in self._ordered

    def _group(self) -> tuple[bytes, Game]:
        rng = self._rng
        if self.crosses:
            key = self._key(rng.choice(self._buckets))
            return key, rng.choice(ACROSS if self._is_ordered(key) else ACROSS + WHOLE)
        if self._has_grouped and rng.random() < 0.75:
            return self._key(GROUPED), rng.choice((*self._games, LOCK))
        tags = islice((tag for tag in count() if ring.slot_of(b"t%d" % tag) == ring.slot_of(b"t0")), 2)
        key = self._key(rng.choice(self._buckets), f"{{t{rng.choice(list(tags))}}}%d")
        return key, rng.choice(self._games)

    def _plan(
        self, key: bytes, game: Game, level: str, datacenter: str, times_ms: list[float], victim: Machine | None = None
    ) -> None:
        rng = self._rng
        game = game.without_plain_sets() if level == SAFE else game
        self._unchecked[key] = game, level, datacenter
        if game.first:
            self._send(key, game.first, level, datacenter)
        for number, time_ms in enumerate(times_ms, 1):
            x, y = rng.sample(("@a", "@b", "@c"), 2)
            words = rng.choice(game.steps).format(x=x, y=y, n=number)
            through = victim if number <= EARLY_STEPS and rng.random() < 0.7 else None
            self._scheduler.after(time_ms, self._send, key, words, level, datacenter, through)

    def _send(
        self, key: bytes, words: str, level: str, datacenter: str, through: Machine | None = None
    ) -> Operation | None:
        if not (machines := self._staying(datacenter)):
            return None
        machine = through if through and through in machines else self._rng.choice(machines)
        safe_level = "strong" if _AVAILABLE.fullmatch(words) else "default"
        line = [(key, words, safe_level if level == SAFE else level)]
        # A second read follows, since only a later read can miss the rest of a transaction that this read shows.
        if self.crosses and words in ("GET @a", "GET @b"):
            again = partial(self._scheduler.after, 0.1, self._send, key, "GET @c", level, datacenter)
            return Pipeline(self._cluster, machine, line, again).operations[0]
        return Pipeline(self._cluster, machine, line).operations[0]

    def _staying(self, datacenter: str = "") -> list[Machine]:
        """Returns the running members that are not leaving, in this data centre or, for "", in all of them.

        A node that leaves is left out because it ends its connections.
        """
        members = [node.topology.members.get(node.id) for node in self._cluster.nodes]
        names = [each.name for each in members if each and each.weight and datacenter in ("", each.dc)]
        return list(map(self._cluster.machine, names))


def _owns(machine: Machine, key: bytes) -> bool:
    node = machine.node
    assert node is not None
    bucket = node.buckets.find(key.decode().partition(":")[0])
    return bucket is not None and node.id in node.topology.owners[bucket.slot_of(key)]
