"""Histories in which a bucket is flushed under load, and the flush is undone amid faults (S13).

    writes and deletions ─▶ a minority is cut off, so the copies differ ─▶ FLUSHDB ─▶ the snapshots are saved
        ─▶ the undo, while clients go on, and donors, receivers and the command die ─▶ the check ─▶ a run that changes nothing

The seed chooses the mode. checks/undo.py has what must hold.
"""

import random
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import partial
from itertools import count
from math import inf
from typing import Any
from unittest.mock import patch

import hiredis

from ringwise.core.cluster.document import Document
from ringwise.core.consistency import ONE
from ringwise.core.operations import saved_values
from ringwise.core.undo import writer
from ringwise.core.undo.order import Mode, Order, Progress, Tally, share_out
from ringwise.storage.backups.old_copies import MergedCopies
from sim.checks.undo import INCREMENT, Change, Flush, check_undo
from sim.connection import Connection
from sim.history import Operation, Violation
from sim.machine import Countdown, Machine
from sim.nemesis import Nemesis
from sim.network import Quality
from sim.scenario import Scenario
from sim.simulator import Report, Simulation
from sim.small_ring import small_ring
from sim.small_trees import small_trees
from sim.workload import encode_command

FLUSH = 1  # The nodes keep only one flush, so any number will do.
PATIENCE_MS = 120_000.0
COMMANDS_OF_A_PHASE = 120
ROUNDS_MAX = 30  # So often, the members get orders in one undo.
# By type: the command that adds a token, the one that removes it, and the one that shows all.
TYPES = {
    "set": ("SADD {key} {token}", "SREM {key} {token}", "SMEMBERS {key}"),
    "hash": ("HSET {key} {token} v", "HDEL {key} {token}", "HKEYS {key}"),
    "zset": ("ZADD {key} 1 {token}", "ZREM {key} {token}", "ZRANGE {key} 0 -1"),
    "list": ("RPUSH {key} {token}", "LREM {key} 0 {token}", "LRANGE {key} 0 -1"),
    "stream": ("XADD {key} * f {token}", "", "XRANGE {key} - +"),
    "counter": ("INCR {key}", "", "GET {key}"),
    "field": ("HINCRBY {key} f 1", "", "HGET {key} f"),
    "score": ("ZINCRBY {key} 1 m", "", "ZSCORE {key} m"),
    "string": ("SET {key} {token}", "DEL {key}", "GET {key}"),
    "lock": ("SET {key} {token} NX", "DEL {key}", "GET {key}"),
}
COUNTERS = "counter", "field", "score"
# This is a script, because a MULTI may run in pieces during a partition.
TRANSFER = "EVAL return(redis.call('INCR',KEYS[1])+redis.call('INCR',KEYS[2])) 2 {} {}"
PAIR = "cold-a:counter", "cold-b:counter"  # Only transactions increment these two, so they stay equal.


class _Caller:
    """A client that sends one command, and hands its reply to a function."""

    number = 0

    def __init__(self, machine: Machine, line: str, then: Callable[[Any], None]) -> None:
        self.open: deque[list[Operation]] = deque()
        self._reader = hiredis.Reader(encoding="ascii")
        self._then = then
        machine.connect(self).send(encode_command(*line.encode().split()))

    def received(self, connection: Connection, data: bytes) -> None:
        self._reader.feed(data)
        if (reply := self._reader.gets()) is not False:
            connection.close()
            self._then(reply)

    def disconnected(self, connection: Connection, reason: str) -> None:
        self._then(hiredis.ReplyError(reason))


class UndoSimulation(Simulation):
    """A history with one flush and its undo."""

    def __init__(self, seed: int, write: Callable[[str], None] | None = None) -> None:
        rng = random.Random(seed)
        scenario = Scenario(
            nodes=rng.choice((3, 5)),
            power=True,
            work_ms=rng.choice((0.3, 5.0)),
            network=Quality(rng.choice((0.1, 2.0))),
            cache_bytes=rng.choice((1, 1 << 20)),
            hints=True,
            witnessed=False,
        )
        super().__init__(seed, scenario, rng, write)
        self.command += " --undo"
        self._mode = (Mode.MERGE, Mode.KEEP, Mode.MERGE, Mode.REPLACE)[seed % 4]
        self._changes: list[Change] = []
        self._numbers = count()
        self._unanswered = 0
        self._copies = ExitStack()  # A killed node does not close its own.
        self._flush = Flush(inf, inf)
        self._without_flush = rng.choice([None, rng.choice(self.cluster.machines)])  # It has erased its snapshot.

    def run(self) -> None:
        with (
            self._copies,
            small_ring(),
            small_trees(300),
            patch.object(writer, "STAGED_FROM_BYTES", 600),
            patch.object(writer, "KEYS_AT_ONCE", 4),
            patch.object(saved_values, "PART_MEMBERS_MAX", 4),
        ):
            self.form()
            for machine in self.cluster.machines:
                machine.kept_flush.is_on = True
            self._until(self.cluster.is_linked)
            before = self._write_and_flush()
            self._undo_amid_faults(before)
            self._check_keys()
            if (
                self._mode is Mode.REPLACE
            ):  # Clients have written some keys again after the first run had replaced them.
                self._undo(before)
            if (tally := self._undo(before)).written or tally.merged:
                self._note(f"another run has changed keys: {tally}")
            self._check_keys()

    # -- the phases

    def _write_and_flush(self) -> Document:
        """Writes, flushes while a minority is cut off, and has the snapshots saved. Returns the topology from before."""
        cluster = self.cluster
        rng = self._rng
        self._load(1_000.0)
        self._until(lambda: not self._unanswered)
        minority = rng.sample(cluster.machines, len(cluster.machines) // 2)
        nemesis = Nemesis(cluster, rng, True)
        nemesis.begin(nemesis.drift_apart(minority, PATIENCE_MS))
        self._load(4_000.0)
        if self._mode is Mode.MERGE:  # Only a merge has to bring back the commands that are under way.
            self._load(30.0, self._rng.uniform(15, 30), COMMANDS_OF_A_PHASE // 4)
        else:
            self._until(lambda: not self._unanswered)
        first = next(each for each in cluster.machines if each not in minority)
        assert first.node is not None and first.node.topology.document is not None
        before = first.node.topology.document
        began_ms = self._scheduler.now_ms
        # At `quorum`, two members that are cut off would have it refused. Its outcome is unknown if they own a slot together.
        first.input(partial(first.node.flush, level=ONE), lambda _: None)
        self._until(lambda: first.kept_flush.prefixes)
        nemesis.mend()
        self._until(lambda: all(each.kept_flush.prefixes for each in cluster.machines))
        self._flush = Flush(began_ms, self._scheduler.now_ms)
        if rng.random() < 0.5:
            for machine in cluster.machines:
                machine.crash(power=True)
                machine.start()
        for machine in cluster.machines:
            machine.input(machine.kept_flush.save, machine.medium)
        self._until(lambda: all(each.kept_flush.saved for each in cluster.machines) and cluster.is_linked())
        return before

    def _undo_amid_faults(self, before: Document) -> None:
        self._load(300.0, commands=COMMANDS_OF_A_PHASE // 3)
        self._load(3_000.0, 0.0)
        self._undo(before, faults=self._rng.randint(2, 4))
        self._until(lambda: not self._unanswered and self.cluster.is_linked())

    def _check_keys(self) -> None:
        shown = {key: self._tokens_of(key) for key in dict.fromkeys([*(each.key for each in self._changes), *PAIR])}
        for text in check_undo(self._changes, shown, self._flush, self._mode):
            self._note(text)
        if shown[PAIR[0]] != shown[PAIR[1]]:
            self._note("a transaction has come back in part")

    # -- the operator

    def _undo(self, before: Document, faults: int = 0) -> Tally:
        """Does what `ringwise undo` does, and goes on when the members that have died are back.

        It begins anew if the command dies. Each of the first rounds meets a fault.
        """
        cluster = self.cluster
        slots = [*cluster.nodes[0].bucket.slots]
        left = set(slots)
        tally = Tally()
        rounds = count()
        while left:
            assert next(rounds) < ROUNDS_MAX, "the undo does not end"
            stops: list[str] = []
            orders = self._give_orders(before, sorted(left), partial("".join, stops))
            if faults:
                faults -= 1
                self._strike(stops)
            lives = {machine: machine.life for machine in orders}
            self._until(lambda: all(each[1].has_ended or it.life != lives[it] for it, each in orders.items()))  # noqa: B023
            for order, progress in orders.values():
                tally.add(progress.tally)
                left.difference_update(order.slots[: progress.slots])
            if stops:
                left = set(slots)
            self._start_all()
        if tally.left_out:
            self._note(f"keys are left out: {tally.left_out_keys}")
        return tally

    def _give_orders(
        self, before: Document, slots: list[int], why_stop: Callable[[], str]
    ) -> dict[Machine, tuple[Order, Progress]]:
        working = {machine.node.id: (machine, machine.node) for machine in self.cluster.machines if machine.node}
        keepers = [member for member, (machine, _) in working.items() if machine is not self._without_flush]
        for machine, _ in working.values():
            if machine.kept_flush.opened is None:
                machine.kept_flush.open()
        first = self.cluster.nodes[0]
        orders: dict[Machine, tuple[Order, Progress]] = {}

        def begin(member: bytes, order: Order) -> None:
            machine, node = working[member]
            copies = self._copies.enter_context(closing(MergedCopies(order, member, machine.kept_flush.opened)))
            orders[machine] = order, node.services.undo.start(order, copies, why_stop)

        head = FLUSH, before.encode(), before.bucket(0).prefix, keepers
        for member, share in share_out(slots, first.topology, working, keepers).items():
            order = Order(*head, share, self._rng.choice((4, 64)), first.bucket.prefix, self._mode)
            working[member][0].input(begin, member, order)
        return orders

    def _strike(self, stops: list[str]) -> None:
        """Kills the command or a node, or cuts the power of all, after some actions of a node. So each stage is hit."""
        rng = self._rng
        machines = [each for each in self.cluster.machines if each.up]
        victim = rng.choice(machines)
        kind = rng.choice(("the command", "a node", "a node", "all nodes"))

        def hit() -> None:
            self.history.faults += 1
            self.cluster.trace.event(victim.name, f"the fault hits {kind}")
            if kind == "the command":
                stops.append("the command was killed")
            for machine in {"a node": [victim], "all nodes": machines}.get(kind, ()):
                machine.crash(power=rng.random() < 0.7)
            if len(self.cluster.nodes) < len(self.cluster.machines) - 1:
                self._scheduler.after(rng.uniform(0, 2_000), self._start_all)

        victim.countdown = Countdown(
            "action", rng.randint(1, rng.choice((10, 150))), partial(self._scheduler.after, 0.0, hit)
        )

    def _start_all(self) -> None:
        for machine in self.cluster.machines:
            machine.countdown = None
            machine.start()

    # -- clients

    def _load(self, within_ms: float, waited_ms: float | None = None, commands: int = COMMANDS_OF_A_PHASE) -> None:
        """Sends commands at random times `within_ms`, and waits for so long, or for `waited_ms`."""
        for _ in range(commands):
            self._unanswered += 1
            self._scheduler.after(self._rng.uniform(0, within_ms), self._send)
        self._scheduler.run(self._scheduler.now_ms + (within_ms if waited_ms is None else waited_ms))

    def _send(self) -> None:
        machine = self._rng.choice(self.cluster.machines)
        if not machine.up:
            self._unanswered -= 1
            return
        line, changes = self._draw()
        self._changes += changes

        def answered(reply: Any) -> None:
            self._unanswered -= 1
            is_done = reply not in (None, 0) and not any(isinstance(each, Exception) for each in _flat(reply))
            self._acknowledged += is_done
            for change in changes if is_done else ():
                change.acknowledged_ms = self._scheduler.now_ms

        _Caller(machine, line, answered)

    def _draw(self) -> tuple[str, list[Change]]:
        """Returns the next command line of a client, with the changes that it makes."""
        rng = self._rng
        now_ms = self._scheduler.now_ms
        is_later = now_ms > self._flush.ended_ms
        token = f"t{next(self._numbers)}"
        old = [each for each in self._changes if each.acknowledged_ms < inf and not each.removes]
        if not is_later and rng.random() < 0.1:
            return TRANSFER.format(*PAIR), [Change(key, INCREMENT, now_ms) for key in PAIR]
        if not is_later and old and rng.random() < 0.3 and TYPES[_type_of((earlier := rng.choice(old)).key)][1]:
            line = TYPES[_type_of(earlier.key)][1].format(key=earlier.key, token=earlier.token)
            return line, [Change(earlier.key, earlier.token, now_ms, removes=True)]
        kind = rng.choice([*TYPES, "string", "string", "lock"])
        key = f"{'hot' if is_later else rng.choice(('hot', 'cold'))}:{kind}"
        if kind in ("string", "lock"):
            touched = {
                each.key
                for each in self._changes
                if each.acknowledged_ms == inf or each.began_ms > self._flush.ended_ms
            }
            settled = [each.key for each in old if _type_of(each.key) == kind and each.key not in touched]
            key = rng.choice(settled) if is_later and settled else f"{kind}{token}:{kind}"
        # The undo asks a majority of the owners, so it may not see a write for which fallback nodes have counted.
        level = "RW.AT strong " if is_later and kind != "lock" else ""
        line = level + TYPES[kind][0].format(key=key, token=token)
        return line, [Change(key, INCREMENT if kind in COUNTERS else token, now_ms)]

    def _tokens_of(self, key: str) -> list[str]:
        kind = _type_of(key)
        replies: list[Any] = []

        def is_answered() -> bool:
            if replies and isinstance(replies[-1], Exception):
                replies.append(ask)
                ask()
            return bool(replies) and replies[-1] is not ask

        ask = partial(_Caller, self.cluster.machines[0], "RW.AT all " + TYPES[kind][2].format(key=key), replies.append)
        ask()
        self._until(is_answered)
        if kind in COUNTERS:
            return [INCREMENT] * int(replies[-1] or 0)
        return [each for each in _flat(replies[-1]) if each is not None and each.startswith("t")]

    def _until(self, condition: Callable[[], object]) -> None:
        if not self._scheduler.run_until(condition, PATIENCE_MS, 5):
            raise AssertionError("the history does not go on")

    def _note(self, text: str) -> None:
        self.violations.append(Violation("undo", b"", f"{self._mode.name.lower()}: {text}"))

    def report(self) -> Report:
        return replace(super().report(), operations=next(self._numbers))

    def _counts(self) -> bool:
        return self._acknowledged >= COMMANDS_OF_A_PHASE and self.history.faults > 0


def _type_of(key: str) -> str:
    return key.partition(":")[2]


def _flat(reply: Any) -> Iterator[Any]:
    """Yields the strings, numbers and errors in a reply."""
    if isinstance(reply, list):
        for each in reply:
            yield from _flat(each)
    else:
        yield reply


def run_undo(seed: int, write: Callable[[str], None] | None = None) -> Report:
    """Runs the history of a seed in which a flush is undone amid faults, and returns its report."""
    return UndoSimulation(seed, write).run_and_report()
