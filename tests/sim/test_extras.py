"""Mixed histories with slices, messages and patches can be repeated, and find a planted fault in each of these."""

import threading
from functools import cache
from itertools import count, islice

import pytest
from sim.mixed import MixedSimulation, extras_of, run_mixed
from sim.patches import PAGE_BYTES
from tests.running.seeds import find_seed
from tests.sim.planted import planting_test

from ringwise.core.consensus.read_set import ReadSet
from ringwise.core.data.strings import patches
from ringwise.core.data.strings.pages import Pages
from ringwise.core.events.expiries import ExpiryEvents
from ringwise.core.events.publisher import Announcement, KeyEvents
from ringwise.core.fibers import current
from ringwise.core.local.long_steps import LongSteps
from ringwise.core.pubsub.delivered_expiries import DeliveredExpiries
from ringwise.core.pubsub.feed import Feed
from ringwise.core.pubsub.publishing_order import PublishingOrder


def deadlines_run_during_a_long_step(patch):
    patch.setattr(LongSteps, "keep_busy", lambda *_: lambda: None)


def a_step_that_has_waited_runs_again_on_its_own_changes(patch):
    def run_steps(self, run=ReadSet.run_steps):
        run(self)
        if current().is_long and not self.pending:
            self.run_on_working_copies()

    patch.setattr(ReadSet, "run_steps", run_steps)


def steps_publish_without_a_mutex(patch):
    patch.setattr(PublishingOrder, "enter", lambda _self, _key, _level, _bucket, start: start(lambda _: None))


def a_repeated_batch_is_delivered(patch):
    receive = Feed.receive

    def again(self, frame, deliver):
        for message in frame.batch.messages if frame.batch and frame.batch.number < self._received else ():
            deliver(message, 0.0)
        receive(self, frame, deliver)

    patch.setattr(Feed, "receive", again)


def the_events_of_a_turn_leave_in_reverse(patch):
    send_ready = KeyEvents._send_ready

    def in_reverse(self):
        self.queue = dict.fromkeys(reversed(self.queue))
        send_ready(self)

    patch.setattr(KeyEvents, "_send_ready", in_reverse)


def each_run_of_a_step_has_events(patch):
    patch.setattr(Announcement, "begin", lambda self: self._publisher.enqueue(self))


def each_cluster_port_has_all_events(patch):
    patch.setattr(KeyEvents, "primaries", lambda self, *_: list(self._topology.members))


def only_the_first_owner_publishes_an_expiry(patch):
    patch.setattr(ExpiryEvents, "_has_doubt", lambda *_: False)
    patch.setattr(ExpiryEvents, "_take_due", lambda self: self._kept.clear() or [])
    patch.setattr(ExpiryEvents, "note_before_change", lambda self, expiry, _publish: self.note(expiry))


def a_repeated_expiry_is_delivered(patch):
    patch.setattr(DeliveredExpiries, "add", lambda *_: True)


def an_expiry_is_not_confirmed(patch):
    patch.setattr(ExpiryEvents, "_confirm", lambda self, expiry: self._judge(expiry, b""))


def an_edit_ends_with_its_page(patch):
    edited = Pages.edited

    def cut(self, edits):
        return edited(self, [(at, part[: PAGE_BYTES - at % PAGE_BYTES] if at else part) for at, part in edits])

    patch.setattr(Pages, "edited", cut)


def a_reader_ignores_a_patch(patch):
    patch.setattr(patches, "expanded", lambda record, answer: record if patches.is_patch(answer) else answer)


# The fault, what a history needs for it, and the checks that may find it.
FAULTS = [
    (deadlines_run_during_a_long_step, "slices", "serial"),
    (a_step_that_has_waited_runs_again_on_its_own_changes, "slices", "serial"),
    (steps_publish_without_a_mutex, "messages", "published"),
    (a_repeated_batch_is_delivered, "messages", "published events"),
    (the_events_of_a_turn_leave_in_reverse, "messages", "events"),
    (each_run_of_a_step_has_events, "messages", "events"),
    (each_cluster_port_has_all_events, "messages", "events"),
    (only_the_first_owner_publishes_an_expiry, "messages", "expired"),
    (a_repeated_expiry_is_delivered, "messages", "expired"),
    (an_expiry_is_not_confirmed, "messages", "expired"),
    (an_edit_ends_with_its_page, "patches", "patched"),
    (a_reader_ignores_a_patch, "patches", "appended serial"),
]
SEEDS_MAX = 48  # About one history in twenty shows the rarest of these faults.


def small_seeds(*extras):
    """Those with few nodes, which run quickly."""
    seeds = (seed for seed in count(1) if {*extras} <= {*extras_of(seed)})
    return (seed for seed in seeds if MixedSimulation(seed).scenario.nodes <= 4)


@pytest.mark.long
@pytest.mark.parametrize(("fault", "extra", "checks"), FAULTS, ids=[each[0].__name__ for each in FAULTS])
def test_random_seeds_find_a_planted_fault(fault, extra, checks, monkeypatch):
    def finds_it(seed):
        found = {each.partition(":")[0] for each in run_mixed(seed).violations}
        return "exception" not in found and not found.isdisjoint(checks.split())

    with monkeypatch.context() as patch:
        fault(patch)
        seed = find_seed(finds_it, islice(small_seeds(extra), SEEDS_MAX))
    assert seed, "no seed finds it"
    assert not violations_of(seed), "the seed fails without the fault, too"


@cache
def violations_of(seed):
    return run_mixed(seed).violations


test_each_fault_fits_the_code = planting_test(FAULTS)


def test_a_history_with_all_of_them_passes_is_the_same_each_time_and_leaves_no_thread():
    before, seed = set(threading.enumerate()), next(small_seeds("slices", "messages", "patches"))
    first, again = run_mixed(seed), run_mixed(seed)
    assert not first.violations and first.digest == again.digest, str(first)
    for thread in set(threading.enumerate()) - before:
        if thread.name == "long-step":
            thread.join(30)
            assert not thread.is_alive()
