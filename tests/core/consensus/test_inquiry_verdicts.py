"""Which steps with an unknown outcome get their reply, which run again, and which fail (R12, R14)."""

from types import SimpleNamespace

import pytest
from tests.core.nodes import Heard
from tests.core.rebalancing.moves import SLOT
from tests.core.replacing import FAST, LIVE
from tests.core.transcript import Scene

from ringwise.core.consensus.inquiry import Inquiry
from ringwise.core.consensus.key_queue import Ending, Undecided, Waiting
from ringwise.core.consistency import QUORUM
from ringwise.core.data.record import CHECKSUM
from ringwise.core.errors import Busy, UnknownOutcome
from ringwise.core.operations.table import READ_LATEST, Step

ROW_KEY = LIVE.row_key(b"k")
UNKNOWN = UnknownOutcome(2, 1)
STEP = Step(READ_LATEST)


class Client(Heard):
    """Remembers its outcome. Like a blocking pop, it may offer to keep its reply for later."""

    def __init__(self, *, keeps=False, forwards=False):
        super().__init__()
        self.keeps, self.forwards, self.deliver = keeps, forwards, None

    def is_forwarded(self):
        return self.forwards

    def holds_on(self, index, deliver):
        self.deliver = deliver
        return self.keeps

    def replied(self, index, reply):
        self._tell(index, ("replied", reply))

    @property
    def told(self):
        return self.outcomes[0][1] if self.outcomes else None


class Asking(Scene):
    """Node a inquires. Its question finds the record `agreed`, or fails if that is None."""

    def __init__(self):
        super().__init__(3, FAST)
        self.a = self.node("a")
        self.dots = self.a.shared.dots
        self.old = self.dots.put(b"", b"old", 1)
        self.new = self.dots.put(self.old, b"new", 2)
        self.agreed, self.run_again = None, []
        self.keys = SimpleNamespace(terms=SimpleNamespace(is_late=lambda *_: False), inquiries=0)

    def inquire(self, ending, client, outcome=b"job", *, decides=True, is_exact=True):
        lease = SimpleNamespace(level=QUORUM, is_exact=is_exact)
        queue = SimpleNamespace(bucket=self.a.bucket, slot=SLOT, row_key=ROW_KEY, lease=lease)
        steps = [Waiting(b"k", STEP, QUORUM, client, 0, self.now_ms, None, decides, QUORUM, outcome)]
        Inquiry(self.a.shared, self._run_step, self.keys, queue, ending, steps, UNKNOWN).begin()
        return client

    def _run_step(self, _key, step, _level, sink, index, bucket):
        if step is STEP:
            self.run_again.append(sink)
        elif self.agreed is None:
            sink.failed(index, Busy("no lease"))
        else:
            sink.replied(index, step.run(SimpleNamespace(bucket=bucket, record=self.agreed)))

    def keep_on_disk(self, record):
        """With None, the record is not in memory."""
        if record is None:
            self.a.store.cold.add(ROW_KEY)
        else:
            self.a.store.records[ROW_KEY] = record


def proposed(before, after, *, is_traceable=True):
    return Ending(undecided=Undecided(b"k", ROW_KEY, before, after, is_traceable))


def test_an_earlier_dot_of_the_node_does_not_prove_a_change_that_has_issued_none():
    scene = Asking()
    scene.agreed = scene.old
    assert scene.inquire(proposed(scene.old, scene.old), Client()).told is UNKNOWN


def test_a_change_with_dots_of_two_actors_is_known_by_the_last_one():
    scene = Asking()
    scene.dots.retire(scene.new)
    last = scene.dots.put(scene.new, b"last", 3)
    scene.agreed = scene.new
    client = scene.inquire(proposed(scene.old, last), Client())
    assert scene.run_again == [client] and client.told is None
    scene.agreed = last
    assert scene.inquire(proposed(scene.old, last), Client()).told == b"job"


def test_a_forwarded_step_that_was_dropped_is_refused_because_its_sender_may_have_given_up():
    scene = Asking()
    scene.agreed = scene.old
    client = scene.inquire(proposed(scene.old, scene.new), Client(forwards=True))
    assert isinstance(client.told, Busy) and not scene.run_again


@pytest.mark.parametrize(
    ("decides", "forwards", "waits"), [(True, False, True), (False, False, False), (True, True, False)]
)
def test_only_a_deciding_step_of_an_own_client_waits_for_a_second_question(decides, forwards, waits):
    scene = Asking()
    client = scene.inquire(proposed(scene.old, scene.new), Client(forwards=forwards), decides=decides)
    scene.agreed = scene.new
    scene.command("tick", FAST.request_timeout_ms)
    assert client.told == (b"job" if waits else UNKNOWN)


@pytest.mark.parametrize("outcome", [b"", (b"before", b"after"), Busy("refused")])
def test_a_client_can_keep_only_a_reply_for_later(outcome):
    client = Asking().inquire(Ending(), Client(keeps=True), outcome)
    assert client.told is (outcome if isinstance(outcome, Busy) else UNKNOWN)


@pytest.mark.parametrize(
    ("stored", "is_traceable", "told"),
    [("new", True, b"job"), ("old", True, UNKNOWN), ("cold", True, UNKNOWN), ("new", False, UNKNOWN)],
)
def test_the_kept_reply_of_a_proposed_change_is_delivered_only_if_the_record_proves_it(stored, is_traceable, told):
    scene = Asking()
    ending = proposed(scene.old, scene.new, is_traceable=is_traceable)
    client = scene.inquire(ending, Client(keeps=True), decides=False)
    assert client.told is None
    scene.keep_on_disk({"old": scene.old, "new": scene.new, "cold": None}[stored])
    client.deliver()
    assert client.told == told


@pytest.mark.parametrize(
    ("stored", "is_exact", "told"),
    [("new", True, b"job"), ("other", True, UNKNOWN), ("cold", True, UNKNOWN), ("other", False, b"job")],
)
def test_the_kept_reply_of_a_write_under_an_exact_lease_is_delivered_only_if_the_key_is_unchanged(
    stored, is_exact, told
):
    scene = Asking()
    client = scene.inquire(Ending(written=scene.new[CHECKSUM]), Client(keeps=True), is_exact=is_exact)
    scene.keep_on_disk({"new": scene.new, "other": scene.dots.put(scene.new, b"other", 3), "cold": None}[stored])
    client.deliver()
    assert client.told == told


def test_each_inquiry_is_counted_so_that_a_running_transaction_notices_it():
    scene = Asking()
    for count in (1, 2):
        scene.inquire(Ending(), Client())
        assert scene.keys.inquiries == count
