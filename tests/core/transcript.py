"""Plays a transcript on a cluster in one process. docs/internals/testing.md has an example.

Nodes are driven only as they are in life: by clients, messages, time and their disks.

Nodes a, b and c own the key k, and all keys with the tag {k}. d, e, … are its fallback nodes, in their order. Repair is off.
After each command, messages travel until all is quiet, but no time passes. A PATH is a>b, ab>cd or a>*. Without >, as in ab, it
means both ways between these nodes and all others.

    cluster 5 hints_max=0         makes the nodes, with fields of NodeConfig. Other words are their data centres
    a> INCR k                     a new client of a sends a command, or several with ; between them. The last reply appears
                                  when it comes; of an error, only its code
    hold PATH, deliver [PATH]     messages wait, and go on
    stall PATH KIND …             each connection stands still at its next message of these kinds, until deliver. The requests
                                  and the answers of a node have a connection each
    drop PATH [KIND …]            messages are lost, while their links stand
    cut PATH, congest PATH        links break in both directions, or have a full buffer
    heal [PATH]                   ends drop, cut and congest
    crash a, start a [FIELD=…]    a node ends, and starts again on its disk
    pause a, resume a             a node stands still, and what is sent to it waits
    disk a STATE                  slow (it does not sync), overloaded, failed, failing (at its next write),
                                  unlistable or ok
    unload a [KEY], load a        the copy of k is only on the disk, whose reads wait, and end
    move abd                      plans these owners for the slot of k
    tick MS                       time passes
    settle [a]                    time passes until no slot moves, and no hint or surplus copy is left; or only until a knows
                                  that the move is over
    trace [KIND …]                from now on, shows these kinds of messages when they arrive. Name only those that the
                                  scenario is about
    show [KEY]                    the copy on each node, and its numbers of hints
    info a FIELD …                fields of INFO
"""

import re
from dataclasses import replace
from functools import cache
from math import ceil
from pathlib import Path
from string import ascii_lowercase

from msgspec import structs
from tests.core.rebalancing.moves import SLOT, Moves
from tests.core.replacing import FAST, LIVE
from tests.server.racing import Client

from ringwise.core.cluster.document import Document
from ringwise.core.cluster.document_changes import make_table
from ringwise.core.data.merging.reading import value_of

FOLDER = Path(__file__).with_name("transcripts")
INDENT = "    "
TICK_MS = 10
# Other forms of the same message.
KINDS = {"Sets": "Write", "SyncedWrite": "Write", "SpareWrite": "Write", "AcceptSteps": "AcceptStep"}
DISKS = {
    "ok": {"sync_mode": "off", "overloaded": False, "failed": False, "fail_next_append": False, "fail_walks": False},
    "slow": {"sync_mode": "batch"},
    "overloaded": {"overloaded": True},
    "failed": {"failed": True},
    "failing": {"fail_next_append": True},
    "unlistable": {"fail_walks": True},
}


def play(text):
    """The transcript, with the output that its commands have now."""
    lines, scene = [], None
    for number, line in enumerate(text.splitlines(), 1):
        if line.startswith(INDENT):
            continue
        lines.append(line)
        if not (words := line.partition("#")[0].split()):
            continue
        try:
            if words[0] == "cluster":
                datacenters = tuple(word for word in words[2:] if "=" not in word)
                config = replace(FAST, **settings(word for word in words[2:] if "=" in word))
                scene = Scene(int(words[1]), config, datacenters or ("",))
            else:
                lines += [INDENT + each for each in scene.command(*words)]
        except Exception as error:
            error.add_note(f"in line {number}: {line}")
            raise
    return "\n".join(lines) + "\n"


def plays_as_written(name):
    text = (FOLDER / f"{name}.txt").read_text()
    return play(text) == text


def kind_of(message):
    return KINDS.get(name := type(message).__name__, name)


def settings(words):
    return {name: int(value) for name, value in (word.split("=") for word in words)}


@cache
def with_first_owners(encoded, count):
    document = Document.decode(encoded)
    owners = list(document.owners())
    owners[SLOT] = tuple(each.id for each in document.members[:count])
    return structs.replace(document, table=make_table(document.members, owners, document.changed()))


class Scene(Moves):
    """a, b and c own the key k, in the order of their ids. d, e, … are its fallback nodes, in their order."""

    owner_count = 3

    def __init__(self, count, config, datacenters=("",)):
        self.ids = {}  # by name
        super().__init__(count, config, datacenters)
        first = self.nodes[0]
        fallbacks = first.replication.fallbacks.order(first.topology.sets[first.topology.owner_set[SLOT]])
        self.ids = dict(zip(ascii_lowercase, [*(node.id for node in self.owners), *fallbacks], strict=False))
        self.names = {node: name for name, node in self.ids.items()}
        self.due, self.busy = {}, set()  # as a Client needs them
        self.output, self.crashed, self.traced = [], {}, ()
        self.held = set()  # pairs of ids: sender and receiver
        self.dropped = {}  # by pair: kinds of messages, or () for all
        self.stalls, self.stalled = {}, {}  # by pair: kinds of messages; by link: the messages that wait

    def _start(self, member, document, store):
        """In the first document, the key has the same owners whatever the placement is."""
        if not self.ids:
            document = with_first_owners(document.encode(), self.owner_count)
        return super()._start(member, document, store)

    def command(self, name, *words):
        """Runs it, and then all nodes until they are quiet. Returns the output."""
        if name.endswith(">"):
            self.send(name[0], " ".join(words))
        else:
            getattr(self, f"do_{name}")(*words)
        self.run()
        output, self.output = self.output, []
        return output

    def send(self, name, line):
        self._client(name, line, lambda reply: self.output.append(f"{name}< {shown(reply)}"))

    def send_in_one_turn(self, name, lines):
        for line in lines:
            self.send(name, line)
        while actions := self.due[self.ids[name]]:
            actions.pop(0)()

    def hop(self):
        """Each node has a turn, and its messages arrive."""
        for node in self.nodes:
            self.step(node)
        self.deliver()

    def node(self, name):
        return self.by_id[self.ids[name]]

    def pairs(self, pattern):
        """Ids of senders and receivers: `a>b`, `ab>cd`, `a>*`; or `ab` for both ways between these and all others."""
        if ">" not in pattern:
            others = "".join(self.ids.keys() - set(pattern))
            return self.pairs(f"{pattern}>{others}") + self.pairs(f"{others}>{pattern}")
        senders, receivers = (sorted(self.ids if names == "*" else names) for names in pattern.split(">"))
        return [(self.ids[one], self.ids[other]) for one in senders for other in receivers if one != other]

    # -- the network

    def do_cut(self, pattern):
        for pair in self.pairs(pattern):
            if pair in self.links and self.links[pair].up:
                self.cut(*map(self.by_id.get, pair))

    def do_drop(self, pattern, *kinds):
        self.dropped |= dict.fromkeys(self.pairs(pattern), kinds)

    def do_congest(self, pattern):
        for pair in self.pairs(pattern):
            self.links[pair].full = True

    def do_heal(self, pattern="*>*"):
        for pair in sorted(self.links.keys() & self.pairs(pattern)):
            self.dropped.pop(pair, None)
            self.links[pair].full = False
            if not self.links[pair].up:
                self.connect(*map(self.by_id.get, pair))

    def do_hold(self, pattern):
        self.held.update(self.pairs(pattern))

    def do_stall(self, pattern, *kinds):
        self.stalls |= dict.fromkeys(self.pairs(pattern), kinds)

    def do_deliver(self, pattern="*>*"):
        for pair in self.pairs(pattern):
            self.held.discard(pair)
            self.stalls.pop(pair, None)

    def do_trace(self, *kinds):
        self.traced = kinds

    def deliver(self):
        moved = self.deliver_datagrams()
        for sender, receiver in sorted(self.links.keys() - self.held, key=lambda pair: [*map(self.names.get, pair)]):
            for link in (self.links[sender, receiver], self.back[receiver, sender]):
                if link.up and (link.wire or link in self.stalled):
                    for message in self._arriving(link, self.stalls.get((sender, receiver), ())):
                        moved = True
                        self._receive(sender, receiver, link.other, message)
        return moved

    def _arriving(self, link, stalling_kinds):
        """Returns the messages before the first one of these kinds. The others wait."""
        messages = self.stalled.pop(link, []) + link.take()
        for at, message in enumerate(messages):
            if kind_of(message) in stalling_kinds:
                self.stalled[link] = messages[at:]
                return messages[:at]
        return messages

    def _receive(self, sender, receiver, way_back, message):
        kind, kinds = kind_of(message), self.dropped.get((sender, receiver))
        is_dropped = kinds is not None and (not kinds or kind in kinds)
        if kind in self.traced:
            self.output.append(f"{self.names[sender]}>{self.names[receiver]} {kind}" + " dropped" * is_dropped)
        if not is_dropped:
            self.by_id[receiver].receive(way_back, message)

    # -- nodes and time

    def do_crash(self, name):
        self.crashed[name] = self.die(self.nodes.index(self.node(name)))

    def do_start(self, name, *words):
        old, common = self.crashed.pop(name), self.config
        self.wall_ms += 1
        self.config = replace(common, **settings(words))
        node = self.by_id[old.id] = self._start(old.member, old.topology.document, old.store)
        self.config = common
        for other in self.nodes:
            self.connect(node, other)
            self.connect(other, node)
        self.nodes.append(node)
        self.stores.append(node.store)

    def do_pause(self, name):
        self.nodes.remove(self.node(name))
        self.do_hold(f"*>{name}")

    def do_resume(self, name):
        self.nodes.append(self.node(name))
        self.begin(self.node(name))
        self.do_deliver(f"*>{name}")

    def do_disk(self, name, state):
        store = self.node(name).store
        vars(store).update(DISKS[state])
        store.sync()

    def do_unload(self, name, key="k"):
        node = self.node(name)
        node.store.cold.add(node.bucket.row_key(key.encode()))

    def do_load(self, name):
        self.begin(node := self.node(name))
        node.store.loaded()
        node.end_turn()

    def do_move(self, names):
        self.move(*map(self.node, names))

    def do_tick(self, ms):
        """Jumps from deadline to deadline."""
        end_ms = self.now_ms + int(ms) // TICK_MS * TICK_MS
        while self.now_ms < end_ms:
            due_ms = min(end_ms, *(node.timers.due_ms for node in self.nodes))
            self.pass_time(TICK_MS * max(1, ceil((due_ms - self.now_ms) / TICK_MS)))

    def do_settle(self, name=None):
        self.until(self.is_quiescent if name is None else lambda: not self.is_moving(self.node(name)))

    def step(self, node):
        super().step(node)
        while actions := self.due.get(node.id):
            actions.pop(0)()
            super().step(node)

    # -- looking

    def do_show(self, key="k"):
        """The copy on each disk, and the hints that INFO tells."""
        for name in sorted(self.ids.keys() - self.crashed.keys()):
            record = self.node(name).store.records.get(LIVE.row_key(key.encode()), b"")
            parts = [(value_of(record, self.wall_ms) or b"(deleted)").decode()] if record else []
            hints = re.findall(r"hints_for_(\w+):(\d+)", self._info(name))
            parts += sorted(f"[{count} for {self.names[bytes.fromhex(owner)]}]" for owner, count in hints)
            self.output += [f"{name}: {' '.join(parts)}"] if parts else []

    def do_info(self, name, *fields):
        self.output += [re.search(rf"^{field}:\S*", self._info(name), re.MULTILINE)[0] for field in fields]

    def _info(self, name):
        replies = []
        self._client(name, "INFO ringwise", replies.append)
        self.run()
        return replies[0]

    def _client(self, name, line, then):
        def program():
            then((yield line))

        Client(self, self.node(name)).start(program())


def shown(reply):
    """Of an error, only its code."""
    if isinstance(reply, list):
        return f"[{', '.join(map(shown, reply))}]"
    return "nil" if reply is None else str(reply).split()[0] if str(reply).startswith("-") else str(reply)
