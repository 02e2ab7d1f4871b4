"""Copies that the owners of their target stage (V11). A few hundred members stand for millions."""

import random
import re
from functools import partial
from unittest.mock import Mock

import pytest
from sim.small_trees import small_trees
from tests.server.fake import Connection
from tests.server.racing import Grouped, says

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.config import NodeConfig
from ringwise.core.consensus.agreement import Agreement
from ringwise.core.data.collections import amending, building, collection_sync, tree
from ringwise.core.data.collections.head import collection_in
from ringwise.core.data.collections.indexed_collection import index_state
from ringwise.core.data.collections.pages import hash_of
from ringwise.core.data.merging.versions import merge
from ringwise.core.data.record import order
from ringwise.core.data.types.or_stream import stream_in
from ringwise.core.errors import UnknownOutcome
from ringwise.core.fibers import Cancelled, wait
from ringwise.core.leases.mutex import Mutexes
from ringwise.core.operations.copy_sources import source_in
from ringwise.core.operations.large_copy import NOT_STAGED, content_of
from ringwise.core.transactions import orders, participant
from ringwise.core.transactions.coordinator import Attempt
from ringwise.core.transactions.leaseholders import Leaseholders
from ringwise.core.transactions.participant import Participant
from ringwise.core.transactions.participants import Participants
from ringwise.core.transfer import copying
from ringwise.core.transfer.tree_transfer import Transfer
from ringwise.server.commands.collections import combined
from ringwise.server.commands.keys import copy as copy_commands
from ringwise.server.execute import large_copies, long_replies, renaming, shapes
from ringwise.server.execute.plan import PlanView

COUNT = 120
KINDS = ["plain", "tagged", "grouped"]


def words(pattern, numbers=range(COUNT)):
    return " ".join(pattern.format(n=n, score=n * 37 % 50) for n in numbers)


BOARD = f"ZADD $a {words('{score} m{n}')}"
TYPES = {  # how each is made, read, and changed
    "set": (f"SADD $a {words('m{n}')};SREM $a m3", "SSCAN $ 0 COUNT 999", "SADD $ m4 new"),
    "hash": (
        f"HSET $a {words('m{n} {n}')};HINCRBY $a m3 4;HINCRBY $a x 1;HDEL $a x",
        "HSCAN $ 0 COUNT 999",
        "HINCRBY $ m3 1",
    ),
    "zset": (f"{BOARD};ZINCRBY $a 9 m3;ZINCRBY $a 1 x;ZREM $a x", "ZRANGE $ 0 -1 WITHSCORES", "ZINCRBY $ 5 m3"),
    "list": (f"LPUSH $a {words('m{n}')};LINSERT $a AFTER m7 x", "LRANGE $ 0 -1", "LPUSH $ first;RPUSH $ last"),
    "stream": (
        words("XADD $a 1-{n} f v;") + "XGROUP CREATE $a g 0;XREADGROUP GROUP g c COUNT 9 STREAMS $a >",
        "MULTI;XRANGE $ - +;XINFO GROUPS $;XPENDING $ g;EXEC",
        "XADD $ 2-1 f v;XREADGROUP GROUP g d COUNT 2 STREAMS $ >;XGROUP DELCONSUMER $ g c",
    ),
}


@pytest.fixture(autouse=True)
def small_parts(monkeypatch):
    """No large result may go in the ordinary way."""
    with small_trees(200), monkeypatch.context() as patch:
        patch.setattr(tree, "CHILDREN_MAX", 8)
        patch.setattr(collection_sync, "SENT_WHOLE_MAX", 2_000)
        patch.setattr(participant, "SENT_WHOLE_MAX", 2_000)
        patch.setattr(building, "CHUNK_BYTES", 1_500)
        patch.setattr(building, "RUN_BYTES", 3_000)
        patch.setattr(large_copies, "FROM_BYTES", 1_000)
        patch.setattr(copy_commands, "RECORD_BYTES_MAX", 1_000)
        patch.setattr(combined, "_bytes_max", lambda _view: 1_000)
        yield patch


class Copies(Grouped):
    """A $ in a line begins the name of a key."""

    def __init__(self, kind, count=5, rules=""):
        super().__init__(kind, count, rules=rules)
        for node in self.nodes:
            node.store.writes_pages = True
        self.until(
            lambda: all(node.hints.ready for node in self.nodes)
        )  # before that, owners fetch each new collection

    def line(self, text):
        return text.replace("$", "{k}" if self.kind == "tagged" else "")

    def owners_of(self, name):
        bucket = self.nodes[0].buckets.find("1" if self.selects else "0")
        return [self.by_id[each] for each in self.nodes[0].topology.serving[bucket.slot_of(self.line(name).encode())]]

    def states(self, name):
        row_key = self.nodes[0].buckets.find("1" if self.selects else "0").row_key(self.line(name).encode())
        return [collection_in(node.store.records.get(row_key, b"")) for node in self.owners_of(name)]

    def begin_copy(self, line, node=None):
        """The copy stops behind its first part. Returns a function that lets it end, and returns its reply."""
        held, begun, build = [], set(), copying._Copy._build_chunk

        def build_first(copy, parts):
            if copy in begun:
                wait(held.append)
            begun.add(copy)
            return build(copy, parts)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(copying._Copy, "_build_chunk", build_first)
            client = self.client(node).start(says(self.line(line)))
            self.until(lambda: held)

        def finish():
            held.pop()()
            return self.finish([client])[-1].reply

        return finish

    def wait(self, ms):
        end_ms = self.now_ms + ms
        self.until(lambda: self.now_ms >= end_ms)

    def check(self, name):
        """All owners have one state, with the checksum and the trees that its versions give."""
        self.until(lambda: len(set(self.states(name))) == 1)
        for state in self.states(name):
            anew = index_state(state.with_siblings(sorted(state.versions(), key=order)))
            if state.content_type == "\0z":
                anew.in_order(), state.in_order()
            assert anew == state and [hash_of(each.root) for each in anew.trees] == [
                hash_of(each.root) for each in state.trees
            ]


@pytest.mark.parametrize("kind", KINDS)
def test_each_type_is_copied_and_renamed_through_any_node(kind):
    cluster = Copies(kind)
    for node, (make, read, change) in zip(cluster.nodes, TYPES.values(), strict=True):
        assert cluster.ask(f"DEL $a;{make};EXPIREAT $a 4000000000;COPY $a $b REPLACE", node) == 1
        assert cluster.ask("RENAME $b $c", node) == "OK"  # in the place of the type before
        assert (cluster.ask("EXISTS $b"), cluster.ask("EXPIRETIME $c")) == (0, 4000000000)
        cluster.check("$c")
        for line in read, change, read:
            reply = cluster.ask(line.replace("$", "$a"))
            assert isinstance(reply, (list, int)) or reply[0] != "-"
            assert cluster.ask(line.replace("$", "$c")) == reply
    cluster.until(lambda: not any(node.transfer.copying.local._copies for node in cluster.nodes))


@pytest.mark.parametrize("kind", KINDS)
def test_results_are_stored(kind):
    cluster, rng = Copies(kind), random.Random(kind)
    a, b = ({f"m{n}": rng.randrange(20) for n in rng.sample(range(200), COUNT)} for _ in "ab")
    for key, scores in ("a", a), ("b", b):
        cluster.ask(f"SADD $s{key} {' '.join(scores)};ZADD ${key} " + " ".join(f"{scores[m]} {m}" for m in scores))
    ranked = sorted(a.items(), key=lambda each: each[::-1])
    for line, expected in {
        "SUNIONSTORE $t $sa $sb": {*a, *b},
        "SINTERSTORE $t $sa $sb": {*a} & {*b},
        "SDIFFSTORE $t $sa $sa": set(),
        "SDIFFSTORE $t $sa $sb": {*a} - {*b},
        "ZUNIONSTORE $t 2 $a $b WEIGHTS 2 3": {m: 2 * a.get(m, 0) + 3 * b.get(m, 0) for m in a | b},
        "ZINTERSTORE $t 2 $a $sb AGGREGATE MAX": {m: max(a[m], 1) for m in a if m in b},
        "ZDIFFSTORE $t 2 $a $b": {m: a[m] for m in a if m not in b},
        "ZRANGESTORE $t $a +inf -inf BYSCORE REV LIMIT 5 90": dict(ranked[::-1][5:95]),
        f"ZRANGESTORE $t $a [{min(a)} [{min(a)} BYLEX": {min(a): a[min(a)]},
        "ZRANGESTORE $t $a 0 -1": a,
        "ZUNIONSTORE $t 2 $t $b": {m: a.get(m, 0) + b.get(m, 0) for m in a | b},
    }.items():
        assert cluster.ask(line) == len(expected), line
        if isinstance(expected, set):
            assert set(cluster.ask("SMEMBERS $t")) == expected
        else:
            pairs = sorted(expected.items(), key=lambda each: each[::-1])
            assert cluster.ask("ZRANGE $t 0 -1 WITHSCORES") == [str(part) for pair in pairs for part in pair]
    cluster.check("$t")


@pytest.mark.parametrize("kind", KINDS)
def test_of_two_conditional_copies_one_wins(kind):
    cluster = Copies(kind)
    cluster.ask(f"{BOARD};SADD $s {words('m{n}')}")
    finish = cluster.begin_copy("RENAMENX $a $b")
    assert cluster.ask("COPY $s $b") == 1 and finish() == 0
    assert [cluster.ask(each) for each in ("SCARD $b", "ZCARD $a", "COPY $a $b")] == [COUNT, COUNT, 0]
    assert cluster.ask("RENAME $a $b") == "OK" and cluster.ask("ZCARD $b") == COUNT
    cluster.check("$b")


@pytest.mark.parametrize("level", ["quorum", "linearizable"])
def test_a_store_into_its_source_loses_no_increment(level):
    cluster = Copies("plain")
    cluster.ask(f"RW.AT {level} {BOARD};ZADD b 100 m0")
    cluster.race([says("ZUNIONSTORE a 2 a b"), *[says(*["ZINCRBY a 1 m0"] * 20) for _ in range(3)]])
    assert cluster.ask("ZSCORE a m0") == "160"


@pytest.mark.parametrize("kind", KINDS)
def test_the_old_target_serves_during_a_copy_that_outlasts_all_deadlines(kind):
    cluster = Copies(kind)
    cluster.ask(f"{BOARD};ZADD $b 1 old")
    finish = cluster.begin_copy(
        "RENAME $a $b;SET $after 1", next(each for each in cluster.nodes if each not in cluster.owners_of("$b"))
    )
    cluster.wait(3_000)
    assert cluster.ask("ZRANGE $b 0 -1") == ["old"] and cluster.ask("DEL $b") == 1
    assert kind == "plain" or not cluster.ask("EXISTS $after")
    assert cluster.ask("ZINCRBY $a 7 m0") == "7"
    assert finish() == "OK"
    assert [cluster.ask(each) for each in ("ZCARD $b", "ZSCORE $b m0", "EXISTS $a")] == [COUNT, "7", 0]


@pytest.mark.parametrize("kind", ["plain", "tagged"])
def test_one_of_two_renames_finds_the_source_without_a_mutex(kind, monkeypatch):
    monkeypatch.setattr(Mutexes, "enter", lambda *_: pytest.fail("a mutex"))
    cluster = Copies(kind)
    cluster.ask(BOARD)
    history = cluster.race([says(cluster.line(each)) for each in ("RENAME $a $b", "RENAME $a c")])
    outcomes = [(each.reply, cluster.ask(f"ZCARD {key}")) for each, key in zip(history, ("$b", "c"), strict=True)]
    assert sorted(outcomes) == [("-ERR no such key", 0), ("OK", COUNT)]


@pytest.mark.parametrize("at", range(5))
def test_a_rename_across_groups_is_one_step_among_busy_clients(at):
    cluster, lengths = Copies("plain"), "WATCH w;MULTI;LLEN a;LLEN b;EXEC"
    cluster.ask(f"RPUSH a {words('m{n}')}")
    programs = [says("RENAME a b"), says(*["RPUSHX a x"] * 60), says(*[lengths] * 20)]
    history = cluster.race(programs, [cluster.nodes[at]] * 2 + [cluster.nodes[at - 1]])
    total = max(COUNT, *[each.reply for each in history if each.line == "RPUSHX a x"])
    assert history[0].reply == "OK" and cluster.ask(lengths) == [0, total]
    assert all(each.reply.count(0) == 1 for each in history if each.line == lengths)


@pytest.mark.parametrize(
    ("cut", "are_bodies_lost", "lengths"),
    [
        ("before the placement", False, [COUNT, 1]),
        ("amid the placement", True, [COUNT, 1]),
        ("amid the placement", False, [0, COUNT]),
        ("before the decision", True, [0, COUNT]),
    ],
)
def test_a_rename_whose_coordinator_dies_follows_its_placement(monkeypatch, cut, are_bodies_lost, lengths):
    cluster, ended = Copies("plain"), []

    def die(attempt, *_, **__):
        attempt._last_word = None
        ended.append(attempt.end())
        raise Cancelled

    cluster.ask(f"{BOARD};ZADD b 1 old")
    with monkeypatch.context() as patch:
        if cut == "before the placement":
            patch.setattr(
                Attempt, "prepare", lambda attempt, *given, go=Attempt.prepare: go(attempt, *given) and die(attempt)
            )
        patch.setattr(Attempt, "_decide", die)
        if cut == "amid the placement":
            patch.setattr(Participant, "_store", Mock(side_effect=UnknownOutcome(2, 1)))
        cluster.client().start(says("RENAME a b"))
        cluster.until(lambda: ended)
    for node in cluster.nodes if are_bodies_lost else ():
        node.transfer.copying.local._copies.clear()
    assert cluster.ask("WATCH w;MULTI;ZCARD a;ZCARD b;EXEC") == lengths


def test_a_rename_whose_last_request_is_lost_begins_again(monkeypatch):
    cluster, take, lost = Copies("plain"), Participants.take_order, []

    def take_all_but_one(participants, link, request):
        if orders.decode_order(request.commands).kind != orders.PLACE or lost:
            take(participants, link, request)
        else:
            lost.append(request)

    monkeypatch.setattr(Participants, "take_order", take_all_but_one)
    monkeypatch.setattr(Leaseholders, "_choose", lambda own, slot: own._peers.up(own._topology.serving[slot])[0])
    assert cluster.ask(f"{BOARD};RENAME a b") == "OK" and lost
    assert (cluster.ask("ZCARD a"), cluster.ask("ZCARD b")) == (0, COUNT)


@pytest.fixture
def in_several_steps(small_parts):
    """As without a majority, where availability is chosen."""
    small_parts.setattr(Bucket, "prefers_availability", lambda *_: True)
    small_parts.setattr(shapes, "moves_across", lambda _call: False)


BUSY = {  # what clients do to each type, and what of that only takes away
    "set": (words("SADD $ n{n};") + words("SREM $ m{n};", range(50)), "SREM $ m60 m61"),
    "hash": (words("HINCRBY $ m{n} 2;", range(80, 160)) + "HDEL $ m1 m3;", "HDEL $ m60"),
    "zset": (words("ZINCRBY $ 1 m{n};", range(80, 160)) + "ZREM $ m1;", "ZPOPMIN $ 2"),
    "list": (words("RPUSH $ n{n};LPOP $;", range(150)) + "LSET $ 3 y;LINSERT $ AFTER n99 z;", "LPOP $ 2;RPOP $"),
    "stream": (
        words("XADD $ 2-{n} f v;XREADGROUP GROUP g d COUNT 2 STREAMS $ >;", range(20)) + "XTRIM $ MAXLEN 130;",
        "XREADGROUP GROUP g c COUNT 2 STREAMS $ >;XACK $ g 1-1 1-2",
    ),
}


def before_step(cluster, monkeypatch, name, line):
    """Renames a to b in several steps. Another client sends a line just before the first step with this name."""
    held, step = [], PlanView.step

    def held_step(view, key, each, *rest):
        begin = step(view, key, each, *rest)
        return begin if held or each.name != name else lambda *sink: held.append(partial(begin, *sink))

    with monkeypatch.context() as patch:
        patch.setattr(PlanView, "step", held_step)
        patch.setattr(Bucket, "prefers_availability", lambda *_: True)
        patch.setattr(shapes, "moves_across", lambda _call: False)
        node = next(each for each in cluster.nodes if each not in cluster.owners_of("b"))
        client = cluster.client(node).start(says("RENAME a b"))
        cluster.until(lambda: held)
        cluster.ask(line)
        cluster.due[node.id].append(held[0])
        return cluster.finish([client])[-1].reply


@pytest.mark.parametrize("level", ["quorum", "linearizable"])
@pytest.mark.parametrize("name", TYPES)
@pytest.mark.parametrize("is_one_step", [False, True])
def test_the_changes_of_a_busy_source_follow_to_the_target(name, level, is_one_step, monkeypatch):
    monkeypatch.setattr(Bucket, "prefers_availability", lambda *_: not is_one_step)
    monkeypatch.setattr(shapes, "moves_across", lambda _call: is_one_step)
    cluster, (make, read, _) = Copies("plain"), TYPES[name]
    cluster.ask(f"RW.AT {level} {make}")
    finish = cluster.begin_copy("RENAME a b")
    expected = cluster.ask(f"{''.join(BUSY[name])};EXPIREAT $ 4000000000;{read}".replace("$", "a"))
    assert finish() == "OK" and cluster.ask(read.replace("$", "b")) == expected
    assert (cluster.ask("EXISTS a"), cluster.ask("EXPIRETIME b")) == (0, 4000000000)
    cluster.check("b")


CHANGES = {  # {n} is the number of a member, and {next} a new number
    "set": ["SADD $ m{n}", "SADD $ n{next}", "SREM $ m{n}"],
    "hash": ["HSET $ m{n} {next}", "HINCRBY $ m{n} 2", "HDEL $ m{n}", "HEXPIREAT $ 4000000{next} FIELDS 1 m{n}"],
    "zset": ["ZADD $ {next} m{n}", "ZINCRBY $ 1.5 m{n}", "ZREM $ m{n}", "ZPOPMIN $", "ZADD $ -0 n{next}"],
    "list": ["LPUSH $ n{next}", "RPOP $", "LSET $ 5 n{next}", "LINSERT $ AFTER m{n} n{next}", "LREM $ 1 m{n}"],
    "stream": ["XADD $ {next}-1 f v", "XDEL $ 1-{n}", "XREADGROUP GROUP g d COUNT 3 STREAMS $ >", "XACK $ g 1-{n}"],
}
EARLIER_TARGETS = ["PING", "COPY $a $b", "COPY $a $b;DEL $b", "SET $b 1", "SADD $b m1 old", "HINCRBY $b m1 5"]


def counted(monkeypatch, owner, name):
    """Returns a list that gets the arguments of each call of a function."""
    calls, function = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *given: calls.append(given) or function(*given))
    return calls


@pytest.mark.parametrize("seed", [*range(10), *(pytest.param(each, marks=pytest.mark.long) for each in range(10, 150))])
def test_a_collection_that_is_renamed_to_and_fro_among_writes_equals_one_that_stays(seed, monkeypatch):
    rng, name, numbers = random.Random(seed), [*TYPES][seed % 5], iter(range(100, 1000))
    cluster, (make, read, _) = Copies(rng.choice(KINDS), rng.choice((3, 5))), TYPES[name]
    level = rng.choice(("quorum", "linearizable"))
    read += f";HEXPIRETIME $ FIELDS 20 {words('m{n}', range(20))};EXEC" * (name == "hash")
    read = "MULTI;" * (name == "hash") + read

    def change_both(key, count):
        for _ in range(count):
            line = rng.choice(CHANGES[name]).format(n=rng.randrange(20), next=next(numbers))
            replies = [cluster.ask(line.replace("$", each)) for each in (key, "$stays")]
            if line.startswith("XREADGROUP"):  # its reply names the key
                replies = [reply and reply[0][1] for reply in replies]
            assert replies[0] == replies[1], line

    cluster.ask(f"RW.AT {level} {make};{make.replace('$a', '$stays')}")
    change_both("$a", 5)
    cluster.ask(rng.choice(EARLIER_TARGETS))
    builds = counted(monkeypatch, copying, "build")
    for source, target in ("$a", "$b"), ("$b", "$a"):
        finish = cluster.begin_copy(f"RENAME {source} {target}", rng.choice(cluster.nodes))
        change_both(source, rng.choice((1, 4, 20)))
        cluster.ask(rng.choice(("PING", f"DEL {target}", f"SET {target} 1", f"PEXPIRE {target} 1")))
        assert finish() == "OK" and cluster.ask(f"EXISTS {source}") == 0
        cluster.check(target)
        dots = [each.dot for each in cluster.states(target)[0].versions()]
        assert len(set(dots)) == len(dots) and all(map(cluster.states(target)[0].progress.has_seen, dots))
        change_both(target, 4)
        assert cluster.ask(read.replace("$", target)) == cluster.ask(read.replace("$", "$stays"))
    assert len(builds) == 2
    cluster.until(lambda: not any(node.transfer.copying.local._copies for node in cluster.nodes))


@pytest.mark.parametrize("reason", ["an owner lacks the copy", "a new source", "another type"])
def test_a_copy_that_cannot_be_amended_is_built_anew(reason, monkeypatch):
    cluster, builds = Copies("tagged", 3), counted(monkeypatch, copying, "build")
    cluster.ask(BOARD)
    finish = cluster.begin_copy("RENAME $a $b", cluster.nodes[2])
    cluster.wait(50)
    if reason == "an owner lacks the copy":
        cluster.nodes[0].transfer.copying.local._copies.clear()
    elif reason == "a new source":
        cluster.ask(f"DEL $a;ZADD $a {words('{score} n{n}')}")
    else:
        cluster.ask(f"DEL $a;SADD $a {words('m{n}')}")
    line = "SADD $ new" if reason == "another type" else "ZADD $ 1 new"
    assert cluster.ask(line.replace("$", "$a")) == 1
    assert finish() == "OK" and len(builds) == 2
    assert cluster.ask(line.replace("$", "$b")) == 0
    cluster.check("$b")


def test_the_parts_of_a_node_of_the_release_before_are_taken(monkeypatch):
    """They do not say where their leaves end."""
    monkeypatch.setattr(
        building.CollectionChunk,
        "of",
        lambda tree, leaves: building.CollectionChunk(tree, *building.columns_in(leaves)),
    )
    cluster = Copies("plain", 3)
    expected = cluster.ask(f"{BOARD};ZRANGE a 0 -1")
    assert cluster.ask("RENAME a b;ZRANGE b 0 -1") == expected
    cluster.check("b")


def test_a_node_without_the_source_makes_one_mirror_although_that_changes(monkeypatch):
    cluster = Copies("plain")
    cluster.ask(f"RW.AT all {BOARD}")
    finish = cluster.begin_copy(
        "RENAME a b", next(each for each in cluster.nodes if each not in cluster.owners_of("a"))
    )
    mirrors = counted(monkeypatch, Transfer, "join_mirror")
    cluster.ask("ZINCRBY a 7 m0")
    assert finish() == "OK" and cluster.ask("ZSCORE b m0") == "7" and not mirrors


def concurrent_records(*lines):
    """Returns the records that these lines leave under the keys a, b, …, to be merged as those of one key."""
    cluster, records = Copies("plain", 3), []
    for node, key, line in zip(cluster.nodes, "abc", lines, strict=False):
        cluster.ask(line.replace("$a", key), node)
        cluster.wait(10)
        records.append(node.store.records[node.bucket.row_key(key.encode())])
    return records


def test_a_group_of_an_amended_stream_delivers_an_entry_that_has_appeared_below_its_cursor():
    first, other = concurrent_records(TYPES["stream"][0], "XADD $a 0-5 f late")
    actor, further, body = bytes(16), b"\1" * 16, building.Growing.empty("\0x")
    for part in building.build(content := content_of("\0x", first, 0), actor, 1, 10**6):
        body = body.with_chunk(actor, part)
    for amendment in amending.amend(content.source, body.vector, source_in("\0x", merge(first, other), 0), further, 1):
        body = amending.amended(body, further, amendment)
    stream = stream_in(body.body(), 0)
    assert next(stream.undelivered(stream.group(b"g"))).value.endswith(b"late")


def test_a_copy_is_not_amended_if_the_cut_of_its_source_has_changed():
    deleted, board = concurrent_records("SET $a 1;DEL $a", BOARD)
    before, after = (source_in("\0z", each, 0) for each in (board, merge(board, deleted)))
    assert amending.can_amend(before, before) and not amending.can_amend(before, after)


def test_a_target_that_has_seen_the_first_body_refuses_the_amended_one(monkeypatch):
    """It would take the members that both bodies have for removed ones."""
    cluster, amend = Copies("tagged", 3), copying.amend

    def amend_after_a_placement(*given):
        for node in cluster.nodes:
            (node.store.records[node.bucket.row_key(b"{k}b")],) = node.bucket.staged.values()
        return amend(*given)

    monkeypatch.setattr(copying, "amend", amend_after_a_placement)
    cluster.ask(BOARD)
    finish = cluster.begin_copy("RENAME $a $b")
    cluster.ask("ZADD $a 1 new")
    assert NOT_STAGED in finish() and cluster.ask("ZCARD $a") == COUNT + 1


def test_an_amendment_drops_the_last_expiry_of_a_hash():
    cluster = Copies("tagged", 3)
    cluster.ask(f"HSET $a {words('m{n} 1')};HPEXPIRE $a 900 FIELDS 1 m1")
    finish = cluster.begin_copy("RENAME $a $b")
    assert cluster.ask("HPERSIST $a FIELDS 1 m1") == [1] and finish() == "OK"
    cluster.wait(1_000)
    assert cluster.ask("HLEN $b") == COUNT and cluster.states("$b")[0].totals.last_expiry_ms == 0


@pytest.mark.parametrize("last_step", ["leave", "move_out"])
@pytest.mark.parametrize("name", TYPES)
def test_what_is_taken_from_the_source_in_the_last_moment_does_not_come_back(monkeypatch, small_parts, name, last_step):
    if last_step == "move_out":
        small_parts.setattr(large_copies, "FROM_BYTES", 10**6)
        small_parts.setattr(copy_commands, "RECORD_BYTES_MAX", 10**6)
    cluster, (make, read, _), removal = Copies("plain"), TYPES[name], BUSY[name][1]
    expected = cluster.ask(f"{make};COPY a c;" + f"{removal};{read}".replace("$", "c"))
    assert before_step(cluster, monkeypatch, last_step, removal.replace("$", "a")) == "OK"
    assert cluster.ask(read.replace("$", "b")) == expected


@pytest.mark.parametrize("line", ["DEL a", f"LPOP a {COUNT}"])
def test_a_source_that_goes_during_its_copy_leaves_the_target_alone(line):
    cluster = Copies("plain", 3)
    cluster.ask(f"RPUSH a {words('m{n}')};SET b old")
    finish = cluster.begin_copy("RENAME a b")
    cluster.ask(line)
    assert finish() == "-ERR no such key" and cluster.ask("GET b") == "old"


@pytest.mark.parametrize(
    ("line", "lengths"),
    [
        ("RPUSH a x y", [2, COUNT]),
        ("DEL a", [0, COUNT]),
        (f"LPOP a {COUNT}", [0, 0]),
        ("RPUSH a x;" * 200 + "PING", [0, COUNT + 200]),
    ],
    ids=["pushes", "deleted", "emptied", "another round"],
)
def test_a_list_changes_in_the_last_moment(monkeypatch, line, lengths):
    cluster = Copies("plain")
    cluster.ask(f"RPUSH a {words('m{n}')}")
    assert before_step(cluster, monkeypatch, "leave", line) == "OK"
    assert [cluster.ask("LLEN a"), cluster.ask("LLEN b")] == lengths


def test_an_old_state_of_the_source_takes_nothing_from_the_target():
    cluster = Copies("plain", 3)
    cluster.ask(f"RW.AT all RPUSH a {words('m{n}')}")
    node, row_key = cluster.nodes[0], cluster.nodes[0].bucket.row_key(b"a")
    old = node.store.records[row_key]
    cluster.ask("RW.AT all RPUSH a x y")
    finish = cluster.begin_copy("RW.AT one RENAME a b", node)
    node.store.records[row_key] = old
    assert finish() == "OK" and cluster.ask("RW.AT all LLEN b") == COUNT + 2


@pytest.mark.usefixtures("in_several_steps")
def test_a_source_that_was_emptied_and_collected_leaves_only_its_new_elements():
    cluster = Copies("plain", 3)
    cluster.ask(f"RPUSH a {words('m{n}')}")
    finish = cluster.begin_copy("RENAME a b")
    cluster.ask(f"RW.AT all LPOP a {COUNT}")
    for node in cluster.nodes:
        node.shared.dots.retire(node.store.records.pop(node.bucket.row_key(b"a")))
    cluster.ask("RPUSH a x")
    assert finish() == "OK" and cluster.ask("LRANGE b 0 -1") == ["x"]


@pytest.mark.usefixtures("in_several_steps")
def test_the_changes_of_a_source_at_its_limit_fit_into_the_target(monkeypatch):
    cluster = Copies("plain", 3)
    cluster.ask(f"RW.AT all SADD a {words('m{n}')}")
    limit = cluster.states("a")[0].encoded_size + 500
    monkeypatch.setattr(NodeConfig, "collection_limit", lambda *_given, **_named: limit)
    finish = cluster.begin_copy("RENAME a b")
    assert cluster.ask(f"SREM a {words('m{n}', range(50))};SADD a {words('n{n}', range(50))}") == 50
    assert finish() == "OK" and cluster.ask("SCARD b") == COUNT


def test_a_source_that_is_too_busy_stays(monkeypatch):
    monkeypatch.setattr(renaming, "ROUNDS_MAX", 1)
    cluster = Copies("plain")
    cluster.ask(f"RPUSH a {words('m{n}')}")
    reply = before_step(cluster, monkeypatch, "leave", "RPUSH a x;" * 200 + "PING")
    assert re.match("-UNKNOWN.*too much was written", reply) and cluster.ask("LLEN a") == COUNT + 200


@pytest.mark.parametrize(
    ("name", "line", "read"),
    [
        ("hash", "HINCRBY a m0 1;HINCRBY b m0 2;HDEL a m1;HSET b m1 7", "HMGET b m0 m1"),
        ("zset", "ZINCRBY a 1 m0;ZINCRBY b 2 m0;ZREM a m1;ZADD b 7 m1", "ZMSCORE b m0 m1"),
    ],
)
def test_writes_to_the_target_survive_the_changes_that_follow(monkeypatch, name, line, read):
    cluster = Copies("plain")
    cluster.ask(TYPES[name][0])
    assert before_step(cluster, monkeypatch, "leave", line) == "OK" and cluster.ask(read) == ["3", "7"]


@pytest.mark.parametrize("lost", [1, 2])
def test_owners_lose_their_parts(lost):
    cluster = Copies("plain", 3)
    cluster.ask(f"{BOARD};ZADD b 1 old")
    finish = cluster.begin_copy("RENAME a b", cluster.nodes[2])
    cluster.wait(50)
    for node in cluster.nodes[:lost]:
        node.transfer.copying.local._copies.clear()
    if lost == 1:
        assert finish() == "OK" and cluster.ask("ZCARD b") == COUNT
        cluster.check("b")
    else:
        assert finish().startswith("-NOQUORUM") and (cluster.ask("ZCARD a"), cluster.ask("ZCARD b")) == (COUNT, 1)


def accept_unnoticed(agreement, *given, accept=Agreement.accept, **named):
    accept(agreement, *given, **named)
    raise UnknownOutcome(2, 1)


@pytest.mark.parametrize("are_bodies_lost", [False, True])
def test_a_rename_in_a_group_that_is_cut_short_is_finished_or_dropped(monkeypatch, are_bodies_lost):
    cluster = Copies("grouped", 3)
    cluster.ask(f"{BOARD};ZADD b 1 old")
    with monkeypatch.context() as patch:
        patch.setattr(Agreement, "accept", accept_unnoticed)
        assert cluster.ask("RENAME a b", cluster.nodes[0]).startswith("-UNKNOWN")
    for node in cluster.nodes if are_bodies_lost else cluster.nodes[:1]:
        node.transfer.copying.local._copies.clear()
    if not are_bodies_lost:
        assert cluster.ask("ZCARD a", cluster.nodes[0]).startswith("-TRYAGAIN")
    assert cluster.ask("MULTI;ZCARD a;ZCARD b;EXEC", cluster.nodes[1]) == (
        [COUNT, 1] if are_bodies_lost else [0, COUNT]
    )


def test_a_rename_whose_copy_is_lost_keeps_its_source_if_the_target_has_become_linearizable(monkeypatch):
    cluster = Copies("tagged", 3)
    cluster.ask(BOARD)
    with monkeypatch.context() as patch:
        patch.setattr(Agreement, "accept", accept_unnoticed)
        assert cluster.ask("RENAME $a $b", cluster.nodes[0]).startswith("-UNKNOWN")
    for node in cluster.nodes:
        node.transfer.copying.local._copies.clear()
    assert cluster.ask("RW.AT linearizable ZADD $b 1 new") == 1
    assert cluster.ask("ZADD $a 1 new;ZCARD $a") == COUNT + 1


def test_a_transaction_refuses_a_large_copy_whole():
    cluster = Copies("tagged", 3)
    cluster.ask(BOARD)
    for line in "RENAME $a $b", "ZUNIONSTORE $b 1 $a":
        assert "send the command by itself" in cluster.ask(f"MULTI;SET $x 1;{line};EXEC")
    assert "send the command by itself" in cluster.ask("EVAL redis.pcall('rename',KEYS[1],KEYS[2]) 2 $a $b")
    assert cluster.ask("EXISTS $x $b") == 0


def test_a_key_moves_into_a_bucket_and_gets_its_time_to_live():
    cluster = Copies("plain", rules="TTL 500")
    assert cluster.ask(f"SELECT 0;{BOARD};RW.AT local_quorum MOVE a 1") == 1
    assert (
        cluster.ask("ZCARD a") == COUNT and 490 < cluster.ask("TTL a") <= 500 and cluster.ask("SELECT 0;EXISTS a") == 0
    )


def test_a_small_operand_is_looked_up_in_a_large_one(monkeypatch):
    """Through each node: an owner does not walk the large one, and no other node fetches it."""
    cluster = Copies("plain")
    cluster.ask(f"{BOARD};SADD s {words('m{n}')};SADD few m1 m2 x")
    cluster.check("a")
    cluster.check("s")
    walked, runs = [], tree.Tree.runs
    monkeypatch.setattr(tree.Tree, "runs", lambda *each: walked.append(each[2] - each[1]) or runs(*each))
    for node in cluster.nodes:
        for line, reply in {
            "SINTERCARD 2 s few": 2,
            "SINTER s absent": [],
            "SDIFF few s": ["x"],
            "ZINTER 3 a few s WITHSCORES": ["m2", "26", "m1", "39"],
            "ZDIFF 2 few a": ["x"],
            "ZINTERSTORE t 2 a few": 2,
            "ZRANGESTORE t a 0 1;ZRANGE t 0 -1": ["m0", "m100"],
        }.items():
            assert cluster.ask(line, node) == reply, line
            assert max(walked, default=0) < COUNT // 10, line
        assert cluster.ask("SINTER few a", node).startswith("-WRONGTYPE")
    assert walked


def test_a_large_operand_is_of_one_moment():
    """It always has one of two members, which lie far apart in the small operand."""
    cluster, few = Copies("plain"), [f"x{number}" for number in range(600)]
    cluster.ask(f"SADD few {' '.join(few)};SADD s {words('m{n}', range(3_000))}")
    cluster.check("s")
    first, *_, last = cluster.states("few")[0].rows
    pair = first.decode(), last.decode()
    cluster.ask(f"SADD s {pair[0]}")
    swaps = [f"MULTI;SREM s {old};SADD s {new};EXEC" for old, new in (pair, pair[::-1])]
    stranger = next(node for node in cluster.nodes if node not in cluster.owners_of("s"))
    history = cluster.race([says(*swaps * 30), says(*["SINTER few s"] * 12)], [cluster.owners_of("s")[0], stranger])
    assert {tuple(each.reply) for each in history if each.line.startswith("SINTER")} == {pair[:1], pair[1:]}


def test_a_long_union_is_computed_while_it_is_sent(monkeypatch):
    monkeypatch.setattr(combined, "KEPT_BYTES_MAX", 500)
    monkeypatch.setattr(long_replies, "PIECE_ELEMENTS", 7)
    cluster = Copies("plain")
    cluster.ask(f"SADD s {words('m{n}')};SADD few m1 x")
    for node in cluster.nodes:
        assert sorted(cluster.ask("SUNION few s", node)) == sorted([*words("m{n}").split(), "x"])


def test_fields_keep_their_expiries():
    cluster = Copies("plain", 3)
    cluster.ask(f"HSET a {words('m{n} 1')};HEXPIREAT a 4000000000 FIELDS 60 {words('m{n}', range(60))}")
    finish = cluster.begin_copy("RENAME a b")
    cluster.ask("HINCRBY a m1 1;HEXPIREAT a 5000000000 FIELDS 1 m70")
    assert finish() == "OK" and cluster.ask("HGET b m1") == "2"
    assert cluster.ask("HEXPIRETIME b FIELDS 4 m0 m1 m70 m71") == [4000000000, 4000000000, 5000000000, -1]
    cluster.check("b")


@pytest.mark.parametrize("kind", KINDS)
def test_a_given_limit_holds_for_the_result(monkeypatch, kind):
    cluster = Copies(kind, 3)
    cluster.ask(f"{BOARD};ZADD $b 1 old")
    monkeypatch.setattr(NodeConfig, "collection_limit", lambda *_given, **_named: 3_000)
    assert "--collection-bytes-max" in cluster.ask("ZUNIONSTORE $b 1 $a") and cluster.ask("ZCARD $b") == 1


@pytest.mark.parametrize("kind", KINDS)
def test_a_rename_has_its_events_once_and_holds_no_other_back(kind):
    cluster = Copies(kind, 3)
    cluster.ask(f"{BOARD};CONFIG SET notify-keyspace-events EA")
    cluster.until(lambda: all(node.events.letters for node in cluster.nodes))
    listener = Connection(cluster.nodes[0])
    listener.run("PSUBSCRIBE", "__keyevent*")
    cluster.until(lambda: listener.output)
    finish = cluster.begin_copy("RENAME $a $b")
    cluster.ask("ZINCRBY $a 1 m0")
    cluster.until(lambda: b"zincr" in listener.output)
    assert finish() == "OK" and cluster.ask("SET $a 1;DEL $b") == 1
    cluster.until(lambda: b":set" in listener.output and b":del" in listener.output)
    assert sorted(re.findall(rb"__:(\w+)", listener.output)) == b"del rename_from rename_to set zincr".split()
