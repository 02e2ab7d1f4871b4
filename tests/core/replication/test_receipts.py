"""R19: a forwarded step takes effect once and gets its reply, after whichever message its owner fails."""

from dataclasses import replace
from itertools import count
from types import SimpleNamespace
from urllib.parse import quote

import pytest
from tests.core.replacing import FAST
from tests.core.transcript import Scene
from tests.server.fake import Connection
from tests.server.racing import encoded

from ringwise.core.cluster.hash_tags import tag_of
from ringwise.core.cluster.ring import slot_of
from ringwise.core.consensus.chosen import Writer
from ringwise.core.data.causal_context import Context
from ringwise.core.data.keys import key_of
from ringwise.core.errors import UnknownOutcome
from ringwise.core.operations import receipt
from ringwise.core.operations.internal_keys import is_internal_key, origin_of, receipt_key
from ringwise.core.replication import receipts

TIMEOUT_MS = 100
FAULTS = {"dies": ("crash", "start"), "is paused": ("pause", "resume"), "is cut off": ("cut", "heal")}
LIST = "LRANGE k 0 -1"
ACROSS = quote("redis.call('INCR', 'other') return redis.call('INCR', KEYS[1])")
POP = quote("return redis.call('RPOP', KEYS[1])")
STEPS = {  # what is there, the step, its reply, a read, and its reply
    "a pop": ("RPUSH k x y z", "BRPOP k 1", "[k, z]", LIST, "[x, y]"),
    "a pop of several keys": ("RPUSH k x y z", "BRPOP none k 1", "[k, z]", LIST, "[x, y]"),
    "a pop by score": ("ZADD k 1 x 2 y", "BZPOPMIN k 1", "[k, x, 1]", "ZRANGE k 0 -1", "[y]"),
    "a plain pop": ("RPUSH k x y z", "RPOP k", "z", LIST, "[x, y]"),
    "a plain pop by score": ("ZADD k 1 x 2 y", "ZPOPMIN k", "[x, 1]", "ZRANGE k 0 -1", "[y]"),
    "a pop of a set": ("SADD k x", "SPOP k", "x", "SCARD k", "0"),
    "a pop in a script": ("RPUSH k x y z", f"EVAL {POP} 1 k", "z", LIST, "[x, y]"),
    "a pop at numbers": ("RPUSH k x y z", "RW.AT r=2,w=2 RPOP k", "z", LIST, "[x, y]"),
    "a linearizable pop": ("RPUSH k x y z", "RW.AT linearizable RPOP k", "z", LIST, "[x, y]"),
    "a linearizable SET": ("SET k 1", "RW.AT linearizable SET k 2", "OK", "GET k", "2"),
    "a lock": ("PING", "SET k mine NX PX 60000", "OK", "GET k", "mine"),
    "a take": ("SET k 1", "GETDEL k", "1", "GET k", "nil"),
    "a push": ("RPUSH k x", "LPUSH k y", "2", LIST, "[y, x]"),
    "a linearizable push": ("RW.AT linearizable RPUSH k x", "LPUSH k y", "2", LIST, "[y, x]"),
    "a batch": ("SET k 1", "MULTI; INCR k; HSET other f v; EXEC", "[2, 1]", "GET k", "2"),
    "a transaction": ("SET k 1", "MULTI; INCR k; INCR {k}b; EXEC", "[2, 1]", "MGET k {k}b", "[2, 1]"),
    "a script that finds more keys": ("SET k 1", f"MULTI; EVAL {ACROSS} 1 k; EXEC", "[2]", "MGET k other", "[2, 1]"),
}


class Queue(Scene):
    """d forwards to a."""

    def __init__(self, first, has_consumer=False):
        super().__init__(5, replace(FAST, request_timeout_ms=TIMEOUT_MS))
        self.command("a>", first)
        assert not has_consumer or self.command("d>", "RPUSH jobs j; BLPOP jobs 1") == ["d< [jobs, j]"]

    def after_hops(self, line, hops):
        """False if it has its reply by then."""
        self.send("d", line)
        for _ in range(hops):
            self.hop()
        self.step(self.node("a"))
        return not self.output

    def strike(self, fault):
        if fault == "is paused":
            self.do_hold("a>*")
        output = self.command(FAULTS[fault][0], "a")
        for _ in range(6 * TIMEOUT_MS // 10):
            output = output or self.command("tick", "10")
        return output

    def mend(self, fault):
        return self.command(FAULTS[fault][1], "a") + self.command("deliver") + self.command("tick", str(3 * TIMEOUT_MS))


def problems(fault, first, line, reply, read, value, meanwhile="PING"):
    for hops in count():
        queue = Queue(first, has_consumer=line.startswith(("LPUSH", "MULTI")))
        if not queue.after_hops(line, hops):
            assert hops > 3
            return
        told = queue.strike(fault)
        queue.command("b>", meanwhile)
        told += queue.mend(fault) + queue.command("c>", f"RW.AT all {read}")
        told = [each for each in told if not each.startswith("b<")]  # b may have had to wait for a
        if told != [f"d< {reply}", f"c< {value}"]:
            yield hops, told


@pytest.mark.long
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("step", STEPS)
def test_a_step_takes_effect_once(step, fault):
    assert [*problems(fault, *STEPS[step])] == []


@pytest.mark.parametrize(
    "step", ["a pop", "a plain pop", "a plain pop by score", "a pop in a script", "a lock", "a linearizable SET"]
)
def test_a_job_survives_the_owner_that_has_popped_it(step):
    assert [*problems("dies", *STEPS[step])] == []


NAMES = {"a brace": "jobs}", "an empty tag": "{}jobs", "swapped braces": "}jobs{", "the longest": "j" * (16 * 1024 - 6)}


def beside_k(start):
    """Returns a key that begins so, and has the owners of k."""
    return next(key for number in count() if slot_of((key := f"{start}{number:06}").encode()) == slot_of(b"k"))


@pytest.mark.parametrize("start", NAMES.values(), ids=list(NAMES))
def test_a_job_survives_its_owner_whatever_the_name_of_its_list(start):
    key = beside_k(start)
    assert [*problems("dies", f"RPUSH {key} x y z", f"RPOP {key}", "z", f"LRANGE {key} 0 -1", "[x, y]")] == []


@pytest.mark.parametrize("start", ["jobs", "jobs}"])
def test_owners_finish_an_open_pop_by_themselves_whatever_the_name_of_its_list(start):
    key = beside_k(start)
    queue = Queue(f"RPUSH {key} x y")
    queue.command("drop", "a>bc", "AcceptStep")
    queue.command("a>", f"RPOP {key}")
    queue.command("crash", "a")
    queue.command("start", "a")
    queue.command("heal")
    node = queue.node("a")
    assert node.steps.acceptor.is_open(name := node.bucket.row_key(key.encode()))
    queue.command("tick", str(10 * TIMEOUT_MS))
    assert not node.steps.acceptor.is_open(name)


@pytest.mark.parametrize("group", [b"jobs", b"jobs}1", b"{}", b"}{", b"a{b", b"a}\n"])
def test_the_key_of_a_receipt_is_in_its_group_and_names_its_origin(group):
    key = receipt_key(group, run := bytes(range(10)), 77, 5)
    assert (tag_of(key), slot_of(key), origin_of(key)) == (group, slot_of(group), (run, 77))


@pytest.mark.parametrize("fault", ["is cut off", "is paused"])
def test_a_late_owner_takes_nothing_for_a_client_that_has_got_nothing(fault):
    assert [*problems(fault, "PING", "RPOP k", "nil", LIST, "[x]", "RPUSH k x")] == []


def test_a_repetition_that_finds_nothing_keeps_the_first_owner_from_popping():
    queue = Queue("PING")
    queue.command("hold", "a>bc")
    assert queue.command("d>", "RPOP k") + queue.command("cut", "a>d") == []
    queue.command("pause", "a")
    assert queue.command("tick", "60") == ["d< nil"]
    queue.command("b>", "RPUSH k x")
    queue.mend("is paused")
    assert queue.command("c>", LIST) == ["c< [x]"]


@pytest.mark.parametrize("step", ["a lock", "a plain pop", "a pop in a script"])
def test_a_lone_step_needs_no_prepare(step):
    first, line, reply, _, _ = STEPS[step]
    queue = Queue(first)
    queue.command("trace", "PrepareStep", "AcceptStep")
    assert queue.command("d>", line) == ["a>b AcceptStep", f"d< {reply}"]
    assert [len(receipts_at(queue, name)) for name in "abc"] == [1, 1, 1]


def receipts_at(queue, name):
    return [row_key for row_key in queue.node(name).store.records if is_internal_key(key_of(row_key))]


@pytest.mark.parametrize("lacking", "ab")
def test_a_first_try_that_comes_last_finds_the_receipt_at_either_owner(lacking, monkeypatch):
    """The repetition has changed nothing, so the records of the key tell nothing of it."""
    queue, late = Queue("PING"), []
    with monkeypatch.context() as patch:
        patch.setattr(queue.node("a").routes, "run_here", lambda *given: late.append(given))
        assert queue.command("d>", "RPOP k") + queue.command("cut", "a>d") == ["d< nil"]
    queue.command("a>", "RPUSH k x")
    del queue.node(lacking).store.records[receipts_at(queue, lacking).pop()]
    queue.node("a").routes.run_here(*late.pop())
    queue.run()
    assert queue.command("c>", LIST) == ["c< [x]"]


def test_a_step_whose_receipt_is_not_stored_stays_pending_and_is_finished(monkeypatch):
    queue, store_chosen = Queue("RPUSH k x y"), Writer.store

    def fail_receipt(writer, change):
        if is_internal_key(key_of(change.row_key)):
            return change.failed(0, UnknownOutcome(2, 1))
        return store_chosen(writer, change)

    monkeypatch.setattr(Writer, "store", fail_receipt)
    assert queue.command("d>", "RPOP k") + queue.command("c>", LIST) == ["d< y", "c< [x]"]
    assert receipts_at(queue, "a")


def test_without_receipts_a_job_is_lost(monkeypatch):
    monkeypatch.setattr(receipts.Receipts, "send", lambda *_: False)
    assert ["d< -UNKNOWN", "c< [x, y]"] in (told for _, told in problems("dies", *STEPS["a pop"]))


def test_the_outcome_is_unknown_if_the_reply_is_too_long_to_keep(monkeypatch):
    monkeypatch.setattr(receipt, "REPLY_BYTES_MAX", 5)
    assert {(*told,) for _, told in problems("dies", *STEPS["a pop"])} == {("d< -UNKNOWN", "c< [x, y]")}


@pytest.mark.parametrize(
    "line", ["RPOP k 60", "MULTI; LRANGE k 1 -1; LTRIM k 0 0; EXEC", "MULTI; LRANGE k 1 -1; DEL k; RPUSH k x; EXEC"]
)
def test_a_batch_of_jobs_fits_into_a_receipt(line):
    queue = Queue("RPUSH k x")
    queue.command(
        "a>", "EVAL", quote("for _ = 1, 60 do redis.call('RPUSH', KEYS[1], string.rep('j', 20000)) end"), "1 k"
    )
    queue.command("hold", "a>d")
    (reply,) = queue.command("d>", line) + queue.strike("dies")
    assert reply.count("j") == 60 * 20_000 and queue.command("c>", LIST) == ["c< [x]"]


def test_a_large_job_fits_into_a_receipt():
    queue = Queue("PING")
    queue.command("a>", "EVAL", quote("redis.call('RPUSH', KEYS[1], 'x', string.rep('j', 900000))"), "1 k")
    queue.command("hold", "a>d")
    (reply,) = queue.command("d>", "RPOP k") + queue.strike("dies")
    assert reply.startswith("d< jjj")
    assert queue.command("c>", LIST) == ["c< [x]"]


@pytest.mark.parametrize(
    ("cut", "line", "reply"),
    [
        ("a>bc", "LPUSH k y", "2"),
        ("a>bc", "RPOP k", "x"),
        ("ad>bce", "LPUSH k y", "2"),
        ("ad>bce", "RW.AT local_quorum RPOP k", "x"),
        ("ad>bce", "RPOP k", "-NOQUORUM"),
    ],
)
def test_a_step_goes_on_at_quorum_although_its_first_owner_has_no_majority(cut, line, reply):
    queue = Queue("RPUSH k x")
    queue.command("cut", cut)
    assert queue.command("d>", line) + queue.command("tick", str(3 * TIMEOUT_MS)) == [f"d< {reply}"]


def test_no_command_sees_a_receipt():
    queue = Queue("PING", has_consumer=True)
    queue.command("d>", "LPUSH k y")
    assert queue.command("d>", "KEYS *") == ["d< [k]"]


def test_no_receipt_is_collected_while_its_sender_may_repeat_the_step():
    """After a pause, the sender may have forgotten the request, and still wait for its step."""
    queue, quiescent = Queue("RPUSH k x y"), []
    peers, owner = queue.node("d").peers, queue.ids["a"]
    queue.command("drop", "a>d", "ForwardReply")
    assert queue.command("d>", "RPOP k") == []
    for request in [*peers.unanswered(owner)]:
        peers.answered(owner, request.id)
    barrier = queue.node("d").maintenance.barrier
    barrier._background, barrier._hints = (), SimpleNamespace(is_quiescent_without=lambda _: True)  # not in a scene
    barrier.ask(lambda: quiescent.append(True))
    assert queue.command("heal") + queue.command("tick", str(TIMEOUT_MS)) == quiescent == []
    assert queue.command("tick", str(2 * TIMEOUT_MS)) == ["d< y"] and quiescent


def test_other_updates_need_no_agreement():
    queue = Queue("PING", has_consumer=True)
    queue.command("trace", "AcceptStep")
    assert queue.command("d>", "INCR k") == ["d< 1"]


def replies_with_key_events(line, rival="PING", event="expired"):
    """Those of b, for each message after which a may die. Before b notices that, a client of c sends `rival`."""
    for hops in count(1):
        scene = Scene(3, replace(FAST, request_timeout_ms=TIMEOUT_MS))
        scene.command("a>", "SET k 1; CONFIG SET notify-keyspace-events EA")
        Connection(scene.node("c")).session.receive(encoded(f"SUBSCRIBE __keyevent@0__:{event}"))
        scene.command("tick", str(2 * TIMEOUT_MS))
        scene.send("b", line)
        for _ in range(hops):
            scene.hop()
        if scene.output:
            return
        scene.do_hold("a>*")
        told = scene.command("cut", "a>c") + scene.command("tick", "10") + scene.command("c>", rival)
        told += scene.command("crash", "a") + scene.command("tick", str(6 * TIMEOUT_MS))
        yield next(each for each in told if each.startswith("b<"))


@pytest.mark.parametrize(
    ("line", "rival", "reply"),
    [
        ("DEL k", "PING", "1"),
        ("DEL k", "SET k 3", "1"),
        ("DEL k; SET k 2", "PING", "OK"),
        ("SET k 2; DEL k", "PING", "1"),
        ("SET k 2", "INCR k", "OK"),
        ("SET k 2; DEL k; SET k 4; GET k", "PING", "4"),
    ],
)
def test_key_events_change_no_reply_at_an_owner_that_survives(line, rival, reply):
    assert {*replies_with_key_events(line, rival)} == {f"b< {reply}"}


@pytest.mark.parametrize("event", ["expired", "set"])
@pytest.mark.parametrize("rival", ["SET k 3", "INCR k", "DEL k"])
def test_key_events_give_no_error_to_a_set_beside_another_write(rival, event):
    assert {*replies_with_key_events("SET k 2", rival, event)} == {"b< OK"}


@pytest.mark.parametrize("line", ["SET k 4; GET k", "SET k 2; SET k 4; GET k", "SET k 3; INCR k"])
def test_a_set_that_is_forwarded_for_its_event_keeps_its_place(line):
    assert {*replies_with_key_events(line, event="set")} == {"b< 4"}


def test_key_events_give_no_error_to_a_write_with_a_context():
    assert "b< -UNKNOWN" not in replies_with_key_events(f"RW.PUT k 2 CONTEXT {Context([]).token(b'k').decode()}")


@pytest.mark.parametrize(("first", "line", "reply"), [("RPUSH k x y z", "RPOP k", "z"), ("PING", "SET k v NX", "OK")])
def test_a_former_owner_passes_a_step_on_with_the_same_receipt(first, line, reply):
    scene = Scene(5, replace(FAST, request_timeout_ms=5000))
    scene.command("a>", first)
    scene.command("drop", "a>*", "AcquireLease")
    steps = ("d>", line), ("move", "bce"), ("settle", "a"), ("heal",), ("tick", "7000")
    assert [each for words in steps for each in scene.command(*words)] == [f"d< {reply}"]
