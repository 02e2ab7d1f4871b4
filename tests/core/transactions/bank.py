"""A transfer between two groups, in which a node fails after each message in turn."""

from dataclasses import replace
from itertools import count
from urllib.parse import quote

from tests.core.replacing import FAST
from tests.core.transcript import Scene

MOVE = "redis.call('SET', KEYS[1], redis.call('GET', KEYS[1]) - ARGV[1]) return redis.call('INCRBY', KEYS[2], ARGV[1])"
READ = "return {redis.call('GET', KEYS[1]), redis.call('GET', KEYS[2])}"
TIMEOUT_MS = 100
ENDS = {
    "1": ["[89, 11]"],
    "11": ["[89, 11]"],
    "-NOQUORUM": ["[90, 10]"],
    "-UNKNOWN": ["[89, 11]", "[90, 10]"],
}  # by the reply
FAULTS = {"dies": ("crash", "start"), "is paused": ("pause", "resume"), "is cut off": ("cut", "heal")}


class Bank(Scene):
    """a, b and c own k, and none of them owns the other key. The coordinator owns neither."""

    def __init__(self, first="SET"):
        super().__init__(7, replace(FAST, request_timeout_ms=TIMEOUT_MS))
        bucket, serving = self.nodes[0].bucket, self.nodes[0].topology.serving
        keys = (f"j{number}" for number in count())
        self.other = next(
            key for key in keys if {*serving[bucket.slot_of(key.encode())]}.isdisjoint(self.pairs_of("abc"))
        )
        owners = [self.names[each] for each in serving[bucket.slot_of(self.other.encode())]]
        self.other_owners = "".join(owners)
        (spare,) = self.ids.keys() - {*"abc", *owners}
        self.roles = {"the coordinator": spare, "a holder": "a", "the other holder": owners[0], "an owner": "b"}
        self.command("a>", f"{first} k 100; SET {self.other} 0")

    def lock_only_k(self, line):
        """Returns the coordinator, whose order to lock the other key is still under way."""
        self.send(coordinator := self.roles["the coordinator"], line)
        while not any(self.node(name).across_groups.participants.leases for name in self.other_owners):
            self.hop()
        self.command("hold", f"{coordinator}>{self.other_owners}")
        assert any(self.node(name).steps.acceptor.pending_slots() for name in "abc")
        return coordinator

    def pairs_of(self, names):
        return [self.ids[name] for name in names]

    def has_work(self):
        return any(
            node.across_groups.participants.leases
            or node.across_groups.requests.open
            or node.steps.acceptor.pending_slots()
            for node in self.nodes
        )

    def line(self, source, *arguments):
        return " ".join(["EVAL", quote(source), "2 k", self.other, *arguments])

    def reply(self, name, line, patience_ms):
        """Those of other clients are kept for later."""
        output = self.command(f"{name}>", line)
        for _ in range(0, patience_ms, 10):
            if not any(each.startswith(name) for each in output):
                output += self.command("tick", "10")
        self.output = [each for each in output if not each.startswith(name)]
        return next((each[3:] for each in output if each.startswith(name)), None)


class PartlyOwned(Bank):
    """The coordinator owns k, and a is its voter."""

    def __init__(self, first):
        super().__init__(first)
        self.roles |= {"the coordinator": "b", "the voter": "a"}


class Owned(Bank):
    """Three nodes own both keys."""

    def __init__(self, first):
        Scene.__init__(self, 3, replace(FAST, request_timeout_ms=TIMEOUT_MS))
        self.other, self.roles = "j", {"the coordinator": "b", "the voter": "a"}
        self.command("a>", f"{first} k 100; SET j 0")


def problems(victim, fault, first="SET", kind=Bank):
    """The late transfer moves 1, and that of another node 10."""
    for hops in count():
        bank = kind(first)
        late, failing = bank.roles["the coordinator"], bank.roles[victim]
        bank.send(late, bank.line(MOVE, "1"))
        for _ in range(hops):
            bank.hop()
        if bank.output:
            assert hops > (3 if kind is Owned else 10)
            return
        bank.step(bank.node(failing))
        if fault == "is paused":
            bank.do_hold(f"{failing}>*")
        bank.output = bank.command(FAULTS[fault][0], failing)
        meanwhile = bank.reply("c", bank.line(MOVE, "10"), 4 * TIMEOUT_MS)
        before = bank.reply("c", bank.line(READ), 4 * TIMEOUT_MS)
        output = bank.command(FAULTS[fault][1], failing) + bank.command("deliver")
        for _ in range(12 * TIMEOUT_MS // 10):
            output += bank.command("tick", "10") if bank.has_work() else []
        after, told, is_left = (
            bank.reply("c", bank.line(READ), TIMEOUT_MS),
            [each[3:] for each in output],
            bank.has_work(),
        )
        possible = ENDS.get(told[0] if told else "-UNKNOWN", ())
        if is_left or meanwhile not in ("10", "11") or before not in ("[89, 11]", "[90, 10]") or after not in possible:
            yield hops, told, meanwhile, before, after, is_left
        elif meanwhile == "11" and before != "[89, 11]":
            yield hops, "it is undone", meanwhile, before
