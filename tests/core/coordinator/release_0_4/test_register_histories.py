"""Histories of one register on three nodes (R7), with planted faults."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest
from tests.core.coordinator.linearizable.histories import HISTORIES, KEY, Disk, History

from ringwise.core.cluster.quorum import Replicas
from ringwise.core.consistency import LINEARIZABLE
from ringwise.core.coordinator.release_0_4 import acceptor as register_acceptor
from ringwise.core.coordinator.release_0_4 import handover as linearizable_handover
from ringwise.core.coordinator.release_0_4 import reads as linearizable_reads
from ringwise.core.coordinator.release_0_4.acceptor import RegisterAcceptor
from ringwise.core.coordinator.release_0_4.proposer import RegisterProposer
from ringwise.core.coordinator.release_0_4.rounds import PendingKey, Round
from ringwise.core.data.merging import register as records
from ringwise.core.data.merging.register import NO_BALLOT
from ringwise.sim.checks.linearizability import Register as Model
from ringwise.sim.checks.linearizability import check


@pytest.fixture(autouse=True)
def _eager_handover(monkeypatch: pytest.MonkeyPatch) -> None:
    """An owner hands a key over as soon as the last operations have come from another one."""
    monkeypatch.setattr(linearizable_handover, "OPERATIONS_COUNTED", 1)


def test_all_histories_are_linearizable() -> None:
    acknowledged = 0
    for seed in range(HISTORIES):
        calls = History(seed).run()
        explanation = check(calls, Model())
        assert explanation is None, f"seed {seed}:\n{explanation}"
        acknowledged += sum(call.outcome == "ok" for call in calls)
    assert acknowledged > 10 * HISTORIES


@pytest.mark.parametrize("seed", [*range(40), 190, 1182, 1186])
def test_a_key_that_becomes_linearizable_keeps_the_order_of_plain_writes(seed: int) -> None:
    """The last three seeds found a SET that came twice, and one that was lost."""
    calls = History(seed, plain=0.7, count=250).run()
    explanation = check(calls, Model())
    assert explanation is None, explanation


def shown_before_the_sync() -> bool:
    """All owners have accepted a state, but it is on no disk yet. Does a read show it?"""
    history = History(0, disturbed=False)
    writer, reader = history.clients[:2]

    def pass_frames() -> None:
        for _ in range(100):
            history._deliver()

    for value in (b"first", b"second"):
        history.node(0).update(KEY, "put", (value, b"", 0, 0), LINEARIZABLE, writer, 0)
        history._step_all()
        pass_frames()
        if value == b"first":
            for _ in range(20):
                history._sync()
                pass_frames()
    reader.open = 0.0, (b"GET",)
    history.node(1).get(KEY, LINEARIZABLE, reader, 0)
    history._step_all()
    pass_frames()
    return reader.seen == b"second"


def test_a_read_shows_only_what_is_on_the_disks(monkeypatch: pytest.MonkeyPatch) -> None:
    assert not shown_before_the_sync()
    monkeypatch.setattr(RegisterAcceptor, "is_unsynced", lambda _self, _rkey: False)
    assert shown_before_the_sync()


Patch = pytest.MonkeyPatch


def accept_without_promise_check(patch: Patch) -> None:
    """An owner accepts a state although it has promised a greater ballot."""
    decode = records.decode
    forgetful = lambda record: decode(record)._replace(promised=NO_BALLOT)  # noqa: E731
    patch.setattr(records, "digest_of", lambda record: record[:8].ljust(8, b"\0"))  # without the promise
    patch.setattr(register_acceptor, "registers", SimpleNamespace(**{**vars(records), "decode": forgetful}))


def unsynced_votes(patch: Patch) -> None:
    """An owner tells its votes before they are on the disk."""
    patch.setattr(RegisterAcceptor, "can_tell", property(lambda self: bool(self.unsynced)))


def reads_without_write_back(patch: Patch) -> None:
    """A read shows the newest state that it finds, although few owners may have it."""
    prepared = RegisterProposer._prepared

    def answer_at_once(self: RegisterProposer, key: PendingKey, round_: Round) -> None:
        if round_.question.ballot:
            prepared(self, key, round_)
            return
        newest = max(round_.votes.values(), key=lambda vote: vote.accepted)
        state = newest.state if newest.state is not None else round_.state
        self._run(key, b"", newest.accepted, state, round_.last_operation)

    patch.setattr(RegisterProposer, "_prepared", answer_at_once)


def one_vote_less(patch: Patch) -> None:
    """One owner of three is enough, as if a fallback node had voted, too."""
    patch.setattr(Replicas, "is_majority", lambda self, nodes: sum(owner in nodes for owner in self.owners) >= 1)


def owners_that_forget(patch: Patch) -> None:
    """After a crash, an owner has lost its disk, and votes at once."""

    def crash(self: Disk) -> None:
        self.records, self.waiting, self.position = {}, [], self.synced

    patch.setattr(Disk, "crash", crash)


def operations_that_run_twice(patch: Patch) -> None:
    """An operation runs again, although its first run has taken effect."""
    real = RegisterProposer._run

    def run(self: RegisterProposer, key: PendingKey, *arguments: Any) -> None:
        key.waiting = key.operations()
        key.runs = {}
        real(self, key, *arguments)

    patch.setattr(RegisterProposer, "_run", run)


def reads_of_one_owner(patch: Patch) -> None:
    """An owner shows its own state without asking the others."""
    patch.setattr(linearizable_reads, "votes_needed", lambda _ballot, _owners: 1)


FAULTS = [
    accept_without_promise_check,
    unsynced_votes,
    reads_without_write_back,
    one_vote_less,
    owners_that_forget,
    operations_that_run_twice,
    reads_of_one_owner,
]


@pytest.mark.parametrize("fault", FAULTS, ids=[fault.__name__ for fault in FAULTS])
def test_a_deliberate_fault_is_found(fault: Callable[[Patch], None], monkeypatch: Patch) -> None:
    fault(monkeypatch)
    assert any(check(History(seed).run(), Model()) is not None for seed in range(4 * HISTORIES))
