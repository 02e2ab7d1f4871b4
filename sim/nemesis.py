"""The nemesis: it causes faults at random times, several at once, and ends each of them after a while.

Each kind of fault is a generator. It breaks something, and yields a description and a duration. Then it mends the damage.
`Nemesis.mend` ends all faults; the links of a partition then heal within a second.

Faults never lose more than the promises allow. Power failures and failed syncs occur only in sync mode `batch`, because
`periodic` does not promise to keep unsynced writes. Only one machine of a history loses data, because no node could restore a
record that all owners have lost.
"""

import random
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import product

from ringwise.core.data.keys import is_page, key_of, split_storage_key
from ringwise.core.data.record import is_intact
from sim.cluster import REPLACE_PAUSE_MS, Cluster
from sim.history import Partition
from sim.machine import SKEW_MS_MAX, Countdown, Machine
from sim.member_changes import CHANGES_MAX, CHANGES_MIN, MemberChanges
from sim.network import Quality

FAULTS_MIN = 5
FAULTS_MAX = 11
# About as many as a node has in a few steps. Most goes wrong while a request is under way.
STRIKE_EVENTS = ("action", 100), ("send", 12), ("send", 24)
DISORDER_LASTS_MS = 2_000.0  # Reordered frames may still be on their way for so long after the fault.
JUMP_MS_MIN = 120_000
JUMP_MS_MAX = 2 * 86_400_000

Fault = Iterator[tuple[str, float]]  # what was done, and how long it lasts


class Nemesis:
    """Injects faults into a simulated cluster. Each fault is a generator that yields a description and how long to wait."""

    def __init__(
        self,
        cluster: Cluster,
        rng: random.Random,
        power: bool,
        kinds: tuple[str, ...] = (),
        machines: Sequence[Machine] = (),
    ) -> None:
        """Chooses the faults that `plan` can draw.

        With `power`, a crash may also be a power failure. `kinds` names the faults to draw from, or is empty for all; a kind
        that is repeated is drawn more often. If `machines` are given, the faults hit only those machines.
        """
        self._cluster = cluster
        self._scheduler = cluster.scheduler
        self._network = cluster.network
        self._history = cluster.history
        self._machines = list(machines) or cluster.machines
        self._rng = rng
        self._power = power
        self._work_ms = [machine.work_ms for machine in self._machines]
        self._over = False
        self.losing = rng.choice(cluster.members)  # the one machine that loses data
        self.wrong_clocks: set[Machine] = set()
        self._replacing = False
        self._partitions = 0
        self._storms = 0
        faults: dict[str, tuple[float, Callable[[], Fault]]] = {
            "crash": (4, self._crash),
            "crash while writing": (3, self._crash_while_writing),
            "crash all": (1.5, self._crash_all),
            "crash after a reply": (1, partial(self._crash_after, "reply")),
            "crash after a send": (1, partial(self._crash_after, "send")),
            "crash all after a reply": (1, partial(self._crash_after, "reply", of_all=True)),
            "stop": (1, self._stop),
            "pause": (2, self._pause),
            "partition": (4, self._partition),
            "one way": (1.5, self._one_way),
            "break": (3, self._break),
            "loss": (2, self._loss),
            "disorder": (2, self._disorder),
            "slow disk": (2, self._slow_disk),
            "full disk": (1, self._full_disk),
            "skew": (2, self._skew),
            "jump": (1, self._jump),
            "damage": (1, self._damage),
            "empty disk": (1, self.empty_disk),
        }
        if "crash several" in kinds:
            faults["crash several"] = (4, self._crash_several)
        if "damaged pages" in kinds:
            faults["damaged pages"] = (4, self.damage_pages)
        if power:
            faults["bad disk"] = (1, self._bad_disk)
        if len(cluster.datacenters) > 1:
            faults["cut data centre"] = (4, self._cut_datacenter)
            faults["crash data centre"] = (3, self._crash_datacenter)
        if any(machine.host != machine.name for machine in cluster.machines):
            faults["cut host"] = (8, self._cut_host)
            faults["crash host"] = (4, self._crash_host)
        self._faults = [each for name, each in faults.items() for _ in range(kinds.count(name) if kinds else 1)]

    def plan(self, from_ms: float, until_ms: float, faults_max: int = FAULTS_MAX, faults_min: int = FAULTS_MIN) -> None:
        """Schedules a random number of random faults to begin between the two times."""
        weights = [weight for weight, _ in self._faults]
        for _ in range(self._rng.randint(faults_min, faults_max)):
            fault = self._rng.choices(self._faults, weights)[0][1]
            self._scheduler.at(self._rng.uniform(from_ms, until_ms), self.begin, fault())

    def plan_member_changes(self, from_ms: float, until_ms: float) -> None:
        """Schedules some changes of the members at random times in this period. Each change is chosen only when its time has
        come.
        """
        changes = MemberChanges(self._cluster, self._rng, self.losing)
        self._history.members_changed = True
        for _ in range(self._rng.randint(CHANGES_MIN, CHANGES_MAX)):
            self._scheduler.at(self._rng.uniform(from_ms, until_ms), self.begin, changes.draw())

    def strike(self, machine: Machine, kinds: Sequence[str]) -> None:
        """Arranges for a fault, drawn from `kinds`, to hit a process in the middle of its work, after a random number of its
        actions.

        The kinds are "pause", "crash", "cut" (from all other machines), "split" (from half of them) and "mute" (nothing that
        it sends arrives). The last three hit all processes of its host.
        """
        fault = self._strike(machine, self._rng.choice(kinds))

        def hit() -> None:
            if not machine.paused and not self._over:
                machine.pause()  # at once, and the fault follows when the present call has ended
                self._scheduler.after(0.0, self.begin, fault)

        event, count_max = self._rng.choice(STRIKE_EVENTS)
        machine.countdown = Countdown(event, self._rng.randint(1, count_max), hit)

    def mend(self) -> None:
        """Ends all faults, restarts the machines that are down, and lets no further fault begin."""
        self._over = True
        self._network.heal()
        for partition in self._history.partitions:
            partition.ended_ms = min(partition.ended_ms, self._scheduler.now_ms)
        self._network.quality = self._network.usual_quality
        for machine, work_ms in zip(self._machines, self._work_ms, strict=True):
            machine.disk.fail_syncs = machine.disk.fail_appends = False
            machine.disk.crash_at_append = 0
            machine.countdown = None
            machine.work_ms = work_ms
            if abs(machine.skew_ms) > SKEW_MS_MAX:
                machine.skew_ms = 0
            machine.resume()
            # Only a restart ends the failure of a store (S3). Nobody would start a machine that stops later.
            if machine.node is not None and (machine.node.store.failed or machine.stopping):
                machine.crash(power=False)
            machine.start()

    def begin(self, fault: Fault) -> None:
        self._history.faults += 1
        self._continue(fault)

    def _continue(self, fault: Fault) -> None:
        step = None if self._over else next(fault, None)
        if step is not None:
            text, duration_ms = step
            if text:
                self._note(text)
            self._scheduler.after(duration_ms, self._continue, fault)

    def _note(self, text: str) -> None:
        self._history.steps.append((self._scheduler.now_ms, text))
        self._cluster.trace.event("nemesis", text)

    def _any(self) -> Machine:
        return self._rng.choice(self._machines)

    def _between(self, low_ms: float, high_ms: float) -> float:
        return self._rng.uniform(low_ms, high_ms)

    # Processes.

    def _crash(self) -> Fault:
        machine = self._any()
        power = self._power and self._rng.random() < 0.7
        machine.crash(power)
        yield f"{machine.name} {'loses power' if power else 'is killed'}", self._between(50, 8_000)
        machine.start()

    def _crash_while_writing(self) -> Fault:
        """Arranges for a random process to die in the middle of an append to its log, and restarts it later."""
        machine = self._any()
        machine.disk.crash_at_append = self._rng.randint(1, 20)
        yield f"{machine.name} will be killed in the middle of a write", self._between(1_000, 5_000)
        machine.disk.crash_at_append = 0
        machine.start()

    def _crash_after(self, event: str, of_all: bool = False) -> Fault:
        """Kills a random process right after one of its next replies or sends, as `event` says, and restarts it later.

        With `of_all`, all processes are killed at that moment. This finds work that should have been durable before the
        message left.
        """
        machine = self._any()
        power = self._power and self._rng.random() < 0.8
        victims = self._machines if of_all else [machine]

        def crash() -> None:
            for victim in victims:
                victim.crash(power)
                self._scheduler.after(self._between(20, 2_000), victim.start)
            self._note(f"{' '.join(victim.name for victim in victims)} {'lose power' if power else 'are killed'}")

        # Right after the event, and not in the middle of the call that has caused it.
        action = partial(self._scheduler.after, 0.0, crash)
        machine.countdown = Countdown(event, self._rng.randint(1, 5), action)
        yield f"{machine.name} will be killed after a {event}", self._between(1_000, 5_000)
        machine.countdown = None

    def _crash_all(self) -> Fault:
        power = self._power and self._rng.random() < 0.7
        for machine in self._machines:
            machine.crash(power)
        yield f"all {'lose power' if power else 'are killed'}", self._between(10, 1_500)
        for machine in self._rng.sample(self._machines, len(self._machines)):
            machine.start()
            yield "", self._between(0, 800)

    def _crash_datacenter(self) -> Fault:
        datacenter = self._any().datacenter
        yield from self._crash_each([machine for machine in self._machines if machine.datacenter == datacenter])

    def _crash_host(self) -> Fault:
        yield from self._crash_each(self._cluster.on_host(self._any().host))

    def _crash_several(self) -> Fault:
        yield from self._crash_each(self._rng.sample(self._machines, self._rng.randint(2, len(self._machines) - 1)))

    def _crash_each(self, machines: list[Machine]) -> Fault:
        names = " ".join(machine.name for machine in machines)
        for machine in machines:
            machine.crash(self._power)
        yield f"{names} {'lose power' if self._power else 'are killed'}", self._between(500, 8_000)
        for machine in machines:
            machine.start()

    def _stop(self) -> Fault:
        machine = self._any()
        machine.stop()
        yield f"{machine.name} is stopped", self._between(200, 4_000)
        machine.start()

    def _pause(self) -> Fault:
        yield from self.pause(self._any(), self._between(100, 6_000))

    def pause(self, machine: Machine, duration_ms: float) -> Fault:
        machine.pause()
        yield f"{machine.name} is paused", duration_ms
        machine.resume()

    def _strike(self, machine: Machine, kind: str) -> Fault:
        """Runs a fault of the given kind on a machine that `strike` has just paused: a longer pause, a crash or a partition.

        The fault usually lasts longer than a lease.
        """
        name = machine.name
        duration_ms = self._between(0.9, 2.8) * self._cluster.config.request_timeout_ms
        if kind == "pause":
            yield f"{name} is paused within its work", duration_ms
            machine.resume()
        elif kind == "crash":
            machine.crash(self._power)
            yield f"{name} {'loses power' if self._power else 'is killed'} within its work", duration_ms / 2
            machine.start()
        else:
            own = [each.name for each in self._cluster.on_host(machine.host)]
            others = [each.name for each in self._machines if each.name not in own]
            others = self._rng.sample(others, len(others) // 2) if kind == "split" else others
            directions = {*product(own, others), *(product(others, own) if kind != "mute" else ())}
            self._scheduler.after(0.0, machine.resume)
            yield from self._block(directions, f"{name} is {kind} within its work: {' '.join(others)}", duration_ms)

    # Disks.

    def _slow_disk(self) -> Fault:
        yield from self.slow_down_disk(self._any(), self._rng.choice((30.0, 200.0, 1_500.0)))

    def slow_down_disk(self, machine: Machine, work_ms: float) -> Fault:
        usual_ms = machine.work_ms
        machine.work_ms = work_ms
        yield f"the disk of {machine.name} takes {machine.work_ms:.0f} ms", self._between(1_000, 8_000)
        machine.work_ms = usual_ms

    def _bad_disk(self) -> Fault:
        """Makes the syncs of a random machine fail for a while, and then restarts it, since its node takes no writes until
        then (S3).
        """
        machine = self._any()
        machine.disk.fail_syncs = True
        yield f"the disk of {machine.name} fails", self._between(500, 4_000)
        machine.disk.fail_syncs = False
        machine.crash(power=False)
        yield f"{machine.name} is restarted with a good disk", self._between(50, 1_000)
        machine.start()

    def _full_disk(self) -> Fault:
        """Makes the disk of a random machine full for a while. Its node must continue by itself when there is room again (S3)."""
        machine = self._any()
        machine.disk.fail_appends = True
        yield f"the disk of {machine.name} is full", self._between(500, 4_000)
        machine.disk.fail_appends = False
        yield f"the disk of {machine.name} has room again", 0.0

    def _damage(self) -> Fault:
        """Flips a bit in up to five stored records of the one machine that may lose data (S4)."""
        medium = self.losing.medium
        keys = [key for key in medium.sorted_keys() if not is_page(key) and is_intact(medium.records[key])]
        damaged = self._rng.sample(keys, min(len(keys), self._rng.randint(1, 5)))
        for key in damaged:
            medium.damage(key)
            self._history.damaged.add(key_of(split_storage_key(key)[1]))
        yield f"{len(damaged)} records of {self.losing.name} are damaged", 0.0

    def damage_pages(self) -> Fault:
        """Flushes the one machine that may lose data, and then damages or removes up to five pages of its large records (S4).

        Only pages in use are chosen, because the removal of unused pages depends on Python's garbage collector.
        """
        machine = self.losing
        medium = self.losing.medium
        if machine.node is not None:
            machine.input(machine.node.store.checkpoint, lambda: None, lambda _: None)
        yield "", self._between(50, 500)
        pages = [(key, page) for key in medium.sorted_keys() if not is_page(key) for page in medium.pages(key)]
        damaged = self._rng.sample(pages, min(len(pages), self._rng.randint(1, 5)))
        for key, page in damaged:
            medium.write([(page, self._rng.choice((b"", medium.records.get(page, b"")[:-1])))])
            self._history.damaged.add(key_of(split_storage_key(key)[1]))
        yield f"{len(damaged)} pages of {machine.name} are damaged", 0.0

    def empty_disk(self) -> Fault:
        """Empties the disk of the one machine that may lose data, and replaces its node as an operator would (T4).

        Does nothing while that machine does not have all its data, such as during an earlier replacement.
        """
        machine = self.losing
        if self._replacing or not machine.complete:
            return
        self._replacing = True
        machine.lose_disk(self._rng.choice([other.name for other in self._cluster.members if other is not machine]))
        self._history.emptied_ms.append(self._scheduler.now_ms)
        start_first = self._rng.random() < 0.5
        yield f"{machine.name} has lost its disk", self._between(50, 3_000)
        if start_first:
            machine.start()
        while machine.node is None or machine.node.id not in machine.node.topology.members:
            self._cluster.ask_to_replace(machine)
            yield "", self._between(0.5, 1) * REPLACE_PAUSE_MS
            machine.start()
        yield f"{machine.name} has its place again", 0.0
        while not machine.complete:
            yield "", REPLACE_PAUSE_MS
        self._replacing = False
        yield f"{machine.name} has its data again", 0.0

    # Clocks.

    def _skew(self) -> Fault:
        machine = self._any()
        skew_ms = self._rng.randint(-SKEW_MS_MAX, SKEW_MS_MAX)
        machine.skew_ms = skew_ms // 6 if skew_ms % 2 else skew_ms  # Half are too small to be corrected (V7).
        self.wrong_clocks.add(machine)
        self._history.skews_ms.append(machine.skew_ms)
        yield f"the clock of {machine.name} is now {machine.skew_ms} ms off", 0.0

    def _jump(self) -> Fault:
        """Lets a random machine's clock jump by more than the maximum clock offset (V7), and sets the clock right later."""
        machine = self._any()
        step_ms = self._rng.choice((-1, 1)) * self._rng.randint(JUMP_MS_MIN, JUMP_MS_MAX)
        usual_ms = machine.skew_ms
        machine.skew_ms = machine.skew_ms + step_ms
        self.wrong_clocks.add(machine)
        self._history.skews_ms.append(machine.skew_ms)
        yield f"the clock of {machine.name} jumps by {step_ms / 1000:.0f} s", self._between(500, 8_000)
        machine.skew_ms = usual_ms
        yield f"the clock of {machine.name} is right again", 0.0

    # The network.

    def _partition(self) -> Fault:
        names = [machine.name for machine in self._machines]
        self._rng.shuffle(names)
        cut = self._rng.randint(1, len(names) - 1)
        yield from self._separate(sorted(names[:cut]))

    def _cut_datacenter(self) -> Fault:
        datacenter = self._any().datacenter
        yield from self._separate([machine.name for machine in self._machines if machine.datacenter == datacenter])

    def _cut_host(self) -> Fault:
        yield from self._separate([machine.name for machine in self._cluster.on_host(self._any().host)])

    def _separate(self, some: list[str]) -> Fault:
        others = [machine.name for machine in self._machines if machine.name not in some]
        directions = {pair for a in some for b in others for pair in ((a, b), (b, a))}
        partition = Partition(some, self._scheduler.now_ms)
        self._history.partitions.append(partition)
        yield from self._block(directions, f"partition: {' '.join(some)} | {' '.join(others)}")
        partition.ended_ms = self._scheduler.now_ms

    def drift_apart(self, some: Sequence[Machine], duration_ms: float) -> Fault:
        """Cuts these machines off from the others. For a short time they still receive requests, but their answers do not get
        through.
        """
        names = [each.name for each in some]
        others = [each.name for each in self._machines if each not in some]
        self._network.block({*product(names, others)})
        yield f"nothing that {' '.join(names)} send to the others arrives", self._between(50, 300)
        yield from self._block(
            {*product(others, names)}, f"partition: {' '.join(names)} | {' '.join(others)}", duration_ms
        )

    def _one_way(self) -> Fault:
        machine = self._any()
        others = [other.name for other in self._machines if other is not machine]
        if self._rng.random() < 0.5:
            directions = {(machine.name, other) for other in others}
            yield from self._block(directions, f"nothing that {machine.name} sends arrives")
        else:
            directions = {(other, machine.name) for other in others}
            yield from self._block(directions, f"nothing sent to {machine.name} arrives")

    def _block(self, directions: set[tuple[str, str]], text: str, duration_ms: float = 0.0) -> Fault:
        self._partitions += 1
        self._network.block(directions)
        yield text, duration_ms or self._between(200, 8_000)
        self._partitions -= 1
        if not self._partitions:
            self._network.heal()
            yield "the partition begins to heal", 0.0

    def _break(self) -> Fault:
        yield from self.break_links(*self._rng.sample(self._machines, 2))

    def break_links(self, first: Machine, second: Machine) -> Fault:
        for _ in range(self._rng.choice((1, 1, 5))):
            self._network.break_between(first.name, second.name)
            yield f"the links between {first.name} and {second.name} break", self._between(5, 500)

    def _loss(self) -> Fault:
        share = self._rng.choice((0.02, 0.1, 0.4))
        yield from self._storm(
            Quality(1.0, 2.0, loss=share, datagram_loss=share), f"{share:.0%} of the frames are lost"
        )

    def _disorder(self) -> Fault:
        jitter_ms = self._rng.choice((2.0, 20.0, 100.0))
        quality = Quality(1.0, jitter_ms, duplicate=0.2, reorder=0.3, datagram_duplicate=0.2, datagram_late=0.1)
        text = f"frames are repeated and reordered, jitter {jitter_ms:.0f} ms"
        for step, duration_ms in self._storm(quality, text):
            now_ms = self._scheduler.now_ms
            self._history.disorder.append((now_ms, now_ms + duration_ms + DISORDER_LASTS_MS))
            yield step, duration_ms

    def _storm(self, quality: Quality, text: str) -> Fault:
        self._storms += 1
        self._network.quality = quality
        yield text, self._between(500, 6_000)
        self._storms -= 1
        if not self._storms:
            self._network.quality = self._network.usual_quality
