"""R21: what counts, and reads whose wait fails, show of a transaction that is stored in only one of its groups."""

from itertools import takewhile
from types import SimpleNamespace

import pytest
from tests.core.transactions.bank import TIMEOUT_MS, Bank
from tests.server.racing import Racing

from ringwise.core.consensus import proposer
from ringwise.core.consistency import ONE, QUORUM
from ringwise.core.errors import Busy, QuorumNotReached, UnknownOutcome
from ringwise.core.keyspace import key_counts
from ringwise.core.local.counts import Counts
from ringwise.core.replication.reads import pending
from ringwise.server.commands.keys import keyspace
from ringwise.server.execute import walk


def half_stored(change="INCR", before="PING"):
    """A client has seen the change of the first key. Returns the bank and the second key, whose owners await the decision."""
    bank = Bank()
    keys, coordinator = ["{k}n", f"{{{bank.other}}}n"], bank.roles["the coordinator"]
    for key in keys:
        bank.command("a>", before.format(key))
    bank.send(coordinator, f"MULTI; {change} {keys[0]}; {change} {keys[1]}; EXEC")
    while sum(bool(bank.node(name).shared.pending_rows.groups) for name in "abc") < 2:
        bank.hop()
    bank.command("hold", f"{coordinator}>{bank.other_owners}")
    assert bank.command("a>", "EXISTS", keys[0]) == [f"a< {change == 'INCR':d}"]
    return bank, keys[1]


@pytest.mark.parametrize(("change", "before", "count"), [("INCR", "PING", 2), ("DEL", "INCR {}", 0)])
def test_the_counts_of_the_owners_show_no_half(change, before, count):
    (bank, _), told = half_stored(change, before), []
    node = bank.node("a")
    node.keyspace.key_counts.count(node.bucket, QUORUM, told.append)
    bank.command("tick", 30)
    bank.command("deliver")
    bank.command("tick", 30)
    assert [counts.keys for counts in told] == [2 + count]


def test_an_owner_gives_no_count_while_a_transaction_stays_pending(monkeypatch):
    monkeypatch.setattr(key_counts, "AGREE_MS", 30)
    (bank, _), exact, estimated = half_stored(), [], []
    node = bank.node(bank.other_owners[0])
    node.keyspace.key_counts.count(node.bucket, QUORUM, exact.append)
    node.keyspace.key_counts.count(node.bucket, ONE, estimated.append)
    bank.command("tick", 70)
    assert exact == [None] and [counts.keys for counts in estimated] == [3]


@pytest.mark.parametrize("nodes", [3, 5])
def test_dbsize_gets_counts_amid_transactions_and_has_all_that_were_seen(nodes, monkeypatch):
    monkeypatch.setattr(keyspace, "READ_KEYS_MAX", 0)
    monkeypatch.setattr(walk, "PAGE_NAMES", 1)
    cluster, sizes = Racing(nodes, turn_ms=0.5), []
    cluster.client()("MSET " + " ".join(f"old{number} 1" for number in range(20)))

    def writer():
        for number in takewhile(lambda _: len(sizes) < 3, range(100)):
            yield f"MULTI; INCR n; SET x{number} 1; SET y{number} 1; EXEC"

    def reader():
        while len(sizes) < 3:
            if seen := int((yield "GET n") or 0):
                sizes.append((seen, (yield "DBSIZE")))

    pages, page = [], walk.Walk.page
    monkeypatch.setattr(walk.Walk, "page", lambda self: pages.append(self.cursor) or page(self))
    cluster.race([writer(), reader()])
    assert all(21 + 2 * seen <= size < 200 for seen, size in sizes)
    assert pages == [0] * 3, "it has not had to read the keys"


def test_dbsize_asks_again_for_counts_that_it_did_not_get(monkeypatch):
    monkeypatch.setattr(keyspace, "COUNT_AT_PAGES", (1, 3))
    monkeypatch.setattr(walk, "PAGE_NAMES", 1)
    ask, answers = Racing().client(), [None, Counts(keys=9_000)]
    monkeypatch.setattr(key_counts.KeyCounter, "count", lambda _self, _bucket, _level, done: done(answers.pop(0)))
    assert ask("MSET a 1 b 1 c 1 d 1 e 1 f 1; DBSIZE") == 9_000


def fail_steps(monkeypatch, node, error):
    def run(_key, _step, _level, sink, index, _bucket):
        sink.failed(index, error)

    monkeypatch.setattr(node.reads.pending, "_steps", SimpleNamespace(run=run))


@pytest.mark.parametrize("error", [Busy("busy"), UnknownOutcome(2, 1), QuorumNotReached(2, 1)], ids=type)
@pytest.mark.parametrize("level", ["strong", "quorum"])
def test_with_all_majorities_a_read_outlasts_a_failed_wait(level, error, monkeypatch):
    bank, key = half_stored()
    fail_steps(monkeypatch, bank.node("a"), error)
    assert bank.command("a>", f"RW.AT {level} GET {key}") == []
    assert "a< 1" in bank.command("deliver") + bank.command("tick", TIMEOUT_MS)


@pytest.mark.parametrize("line", ["GET {}", "KEYS *n", "RW.AT strong KEYS *n", "SCAN 0 COUNT 100 TYPE string"])
def test_with_all_majorities_a_read_fails_rather_than_show_a_half(line, monkeypatch):
    monkeypatch.setattr(pending, "PATIENCE_TIMEOUTS", 0.4)
    bank, key = half_stored()
    fail_steps(monkeypatch, bank.node("a"), Busy("busy"))
    assert bank.reply("a", line.format(key), TIMEOUT_MS) == "-TRYAGAIN"


def test_a_read_outlasts_the_death_of_the_coordinator():
    bank, key = half_stored()
    bank.command("crash", bank.roles["the coordinator"])
    assert bank.reply("a", f"GET {key}", 4 * TIMEOUT_MS) == "1"


def test_only_a_sloppy_level_answers_without_the_majority_of_the_decision_and_is_counted(monkeypatch):
    monkeypatch.setattr(proposer, "NOT_DECIDED", "any words")
    bank, key = half_stored()
    bank.command("cut", bank.other_owners)
    name = bank.other_owners[0]
    assert bank.reply(name, f"RW.AT strong EXISTS {key}", 4 * TIMEOUT_MS) == "-TRYAGAIN"
    assert bank.reply(name, f"EXISTS {key}", 4 * TIMEOUT_MS) == "0"
    assert bank.node(name).reads.pending.passed == 1
    assert "stand_in" in bank.reply(name, f"RW.GET {key}", 4 * TIMEOUT_MS)


def test_a_read_shows_no_half_because_other_keys_lack_a_majority(monkeypatch):
    monkeypatch.setattr(pending, "PATIENCE_TIMEOUTS", 0.4)
    bank, key = half_stored()
    for name in ("c", bank.other_owners[2], bank.roles["the coordinator"]):
        bank.command("cut", f"a>{name}")
    assert bank.node("a").reads.pending._is_cut_off(bank.node("a").bucket)
    fail_steps(monkeypatch, bank.node("a"), Busy("busy"))
    assert bank.reply("a", f"GET {key}", TIMEOUT_MS) == "-TRYAGAIN"
