"""Real nodes in this process, with the mishaps that befall them, and an operator who does only what `status` says."""

import json
import re
import shlex
from dataclasses import replace
from itertools import count

from msgspec import structs
from tests.cli.in_process import Site
from tests.cli.racks import member_in
from tests.core.nodes import Heard
from tests.core.outages import isolate
from tests.core.replacing import FAST

from ringwise.core.cluster.document import BucketRules
from ringwise.core.cluster.document_changes import first_document, form, join
from ringwise.core.cluster.paxos_messages import Join
from ringwise.core.consistency import ALL

TICK_MS = 100
KEYS = [b"key-%d" % number for number in range(40)]
CHANGE = re.compile(r"ringwise (?:replace|remove|recover|abort)[^']*")


def member_on(number, place):
    """A place is `host` or `dc/host`."""
    dc, _, host = place.rpartition("/")
    return structs.replace(member_in(number, f"{dc}/-"), host=host)


class Operated(Site):
    """`stopped` has the directories that can be started again, by name. `snapshots` has those that are outdated."""

    def __init__(self, monkeypatch, places, copies=3):
        first, second, *rest = (member_on(number, place) for number, place in enumerate(places.split()))
        document = form(join(first_document(b"c" * 16, first, [BucketRules(n=copies)]), second, rest))
        monkeypatch.setattr("tests.core.nodes.document_of", lambda *_: document)
        monkeypatch.setattr("ringwise.cli.recover.SETTLE_S", 0)
        monkeypatch.setattr("ringwise.cli.jobs.POLL_S", 0)
        super().__init__(monkeypatch, len(document.members), replace(FAST, membership="local"))
        self.stopped, self.snapshots, self.refused = {}, {}, set()
        self.addresses = {node.name: node.member for node in self.nodes}
        self._numbers = count(len(self.nodes))
        heard = Heard()
        for index, key in enumerate(KEYS):
            self.nodes[0].put(key, b"v", ALL, heard, index)
        self.run()

    # -- what the runtime does

    def named(self, name):
        return next((node for node in self.nodes if node.name == name), None)

    def members(self):
        """Returns the running members that the others accept."""
        return [node for node in self.nodes if node.id in node.topology.members and node.name not in self.refused]

    def wait(self, seconds):
        for tick in range(int(seconds * 1000 / TICK_MS)):
            for node in list(self.nodes):
                if node.replaced is not None:
                    self.stop(node.name, is_lost=not node.begins_again)
                    if self.stopped.pop(node.name, None):
                        self.start_on_empty_disk(node.name)
                elif not node.topology.epoch and tick % 3 == 0:
                    seeds = self.members()
                    node.paxos.outbox.append((seeds[tick // 3 % len(seeds)].id, Join(node.member)))
            self.pass_time(TICK_MS)
            for store in self.stores:
                store.sync()
            self._report_snapshots()

    def _report_snapshots(self):
        """These nodes exchange no Hellos, so the condition of the copy guard is set here."""
        for node in self.members():
            old = [each.member for each in self.snapshots.values() if each.id in node.topology.members]
            if names := ", ".join(f"{each.name} (at {each.host}:{each.peer_port})" for each in old):
                message = f"an outdated copy of the directory of {names} was refused"
                node.conditions.set("member_outdated", message, "start the member on its newest directory")
            else:
                node.conditions.clear("member_outdated")

    # -- what happens to machines

    def stop(self, name, *, is_lost=False):
        node = self.kill(self.nodes.index(self.named(name)))
        self.refused.discard(name)
        if not is_lost and node.topology.epoch and self.snapshots.get(name) is not node:
            self.stopped[name] = node
        return node

    def start(self, old):
        if self.named(old.name) is not None:
            self.stop(old.name)
        node = self._start(old.member, old.topology.document, old.store)
        self.stores.append(old.store)
        self.by_id[node.id] = node
        for other in self.nodes:
            self.connect(node, other)
            self.connect(other, node)
        self.nodes.append(node)
        self._open(node)

    def start_on_empty_disk(self, name):
        number = next(self._numbers)
        member = structs.replace(self.addresses[name], id=bytes([number]) * 6)
        node = self.start_empty(len(self.nodes), member)
        self._open(node)
        return node

    def add(self):
        number = next(self._numbers)
        member = structs.replace(member_on(number, f"new{number}"), dc=self.members()[0].member.dc)
        self.addresses[member.name] = member
        return self.start_on_empty_disk(member.name)

    def put_back(self, name, *, keeps_running=False):
        """The member starts on a snapshot. It exits, unless its memory was put back too, or healing can refill it."""
        if keeps_running:
            self.snapshots[name] = self.named(name)
            self.refused.add(name)
            isolate(self, self.snapshots[name])
            return
        self.snapshots[name] = self.stop(name, is_lost=True)
        if self.members()[0].maintenance.healer.can_refill():
            self.start_on_empty_disk(name)

    def _open(self, node):
        self.listening |= dict.fromkeys(self.ports_of(node), node)
        self.clients.pop(node.id, None)
        for name in self.refused:
            self.cut(node, self.named(name))

    @staticmethod
    def slow_down(node):
        """The node's copying does not end until `speed_up`."""
        node.store.flush_taken = lambda: False

    def speed_up(self):
        for node in (*self.nodes, *self.stopped.values(), *self.snapshots.values()):
            vars(node.store).pop("flush_taken", None)

    # -- the operator

    def command(self, line, asked=None):
        asked = asked or self.members()[0]
        return self.ringwise(*shlex.split(line), port=asked.member.port, input="y\n")

    def status(self, asked=None):
        return json.loads(self.command("status --json", asked).stdout)

    def follow(self, step, asked):
        """Does what a step says. Returns whether it has taken the last resort, which is for lost directories."""
        names, action = step["members"], step["action"]
        if action == "start" and (startable := [name for name in names if name in self.stopped]):
            for name in startable:
                self.start(self.stopped.pop(name))
        elif step["command"] == "ringwise recover --snapshot":
            for name in sorted(self.snapshots.keys() & names):  # The command needs real directories.
                self.start(self.snapshots.pop(name))
        elif step["command"]:
            told = self.command(step["command"].removeprefix("ringwise "), asked)
            assert told.exit_code == 0, f"{step['command']}: {told.exception}"
            return True
        elif action == "refill" or "use an empty directory" in step["text"]:
            for name in names:
                if self.named(name) is None:
                    self.start_on_empty_disk(name)
        elif action == "stop":
            for name in names:
                self.stop(name)
        elif action == "add":
            self.add()
        else:
            self.speed_up()
            self.wait(2)
        return False

    def missing_keys(self):
        heard = Heard()
        for index, key in enumerate(KEYS):
            self.members()[0].get(key, ALL, heard, index)
        self.wait(0.5)
        assert [outcome for outcome, _ in heard.outcomes.values()] == ["found"] * len(KEYS), heard.outcomes
        return [KEYS[index] for index, (_, record) in heard.outcomes.items() if not record]
