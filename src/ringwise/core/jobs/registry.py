"""Starts the jobs of a node. So it knows all work that waits, and quiescence asks it (V8).

    start   a short job, such as one for a page of a scan. Any number run side by side, and share two timers
    plan    a job that lasts as long as the node, with a timer of its own. It runs one piece of work at a time

The timer of a planned job first calls its *plan*, which says what the job should be doing. So a new topology document cancels
outdated work wherever it waits. Nobody cancels a short job: its waits have deadlines, and it ends by itself.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from math import inf

from ringwise.core.cluster.topology import Topology
from ringwise.core.fibers import Cancelled, Fibers
from ringwise.core.jobs.job import HoldsRecords, Job, always
from ringwise.core.jobs.question import PostedQuestions
from ringwise.core.peers.messages import NodeId
from ringwise.core.peers.requests import Peers


class Jobs:
    """Starts and tracks the jobs of one node."""

    def __init__(self, peers: Peers, topology: Topology, fibers: Fibers) -> None:
        self.peers = peers
        self.topology = topology
        self.fibers = fibers
        self.posted: PostedQuestions = {}
        self._under_way: dict[Job, HoldsRecords] = {}
        self._short: dict[Job, None] = {}
        self._timer = peers.timers.add(self._resume_due)
        peers.timers.add(self._resume_others)

    @property
    def is_quiescent(self) -> bool:
        """Returns whether no running job holds a record that it may still store or send, and so undo a deletion (V8)."""
        return not any(holds_records() for holds_records in self._under_way.values())

    def start(self, work: Callable[[Job], None], *, holds_records: HoldsRecords = always) -> None:
        """Runs `work` as a short job, until it ends or first waits. Jobs that clients start all the time must hold no records,
        or tombstone collection would never find a quiescent moment.
        """
        self.fibers.start(self._run_short, work, holds_records)

    def plan(self, plan: Callable[[], float], *, holds_records: HoldsRecords = always) -> PlannedJob:
        """Returns a job that lasts as long as the node. `plan` calls the job's `run` or `cancel`, and returns when it wants to
        be called again. It is also called whenever a piece of work has ended.
        """
        return PlannedJob(self, plan, holds_records)

    def run(self, job: Job, work: Callable[[], None], holds_records: HoldsRecords) -> None:
        """Runs a job's work on the current fiber, and then closes its questions. Cancelled ends the work without an error."""
        assert job not in self._under_way, "a job runs one piece of work at a time"
        self._under_way[job] = holds_records
        try:
            with suppress(Cancelled):
                work()
        finally:
            del self._under_way[job]
            job.close_questions()

    def receive(self, peer: NodeId, request_id: int, reply: object) -> None:
        """Passes a peer's reply to the question from `Job.post`, if that is still open."""
        if (question := self.posted.get((peer, request_id))) is not None:
            question.take(reply)

    def apply_topology(self) -> None:
        """Resumes all short jobs, so that those whose questions are now outdated ask again at once (T5)."""
        for job in list(self._short):
            job.resume()

    def _run_short(self, work: Callable[[Job], None], holds_records: HoldsRecords) -> None:
        job = Job(self.peers, self.topology, self.fibers, self.posted, self._timer)
        self._short[job] = None
        try:
            self.run(job, lambda: work(job), holds_records)
        finally:
            del self._short[job]

    def _resume_due(self) -> float:
        now_ms = self.peers.now.now_ms
        for job in [job for job in self._short if job.due_ms <= now_ms]:
            job.resume()
        return min((job.due_ms for job in self._short), default=inf)

    def _resume_others(self) -> float:
        """Lets the short jobs whose pauses have not ended test their conditions again. Only `Timers.wake_all` causes this."""
        now_ms = self.peers.now.now_ms
        for job in [job for job in self._short if job.due_ms > now_ms]:
            job.resume()
        return inf


class PlannedJob(Job):
    """A job whose plan chooses one piece of work at a time. The work must wait only through the methods of this job."""

    def __init__(self, jobs: Jobs, plan: Callable[[], float], holds_records: HoldsRecords) -> None:
        super().__init__(jobs.peers, jobs.topology, jobs.fibers, jobs.posted, jobs.peers.timers.add(self._go_on))
        self.timer.name = plan.__qualname__
        self.purpose: object = None  # of the last work, unless that was cancelled
        self._jobs = jobs
        self._plan = plan
        self._holds_records = holds_records

    def _go_on(self) -> float:
        pause = self._pause
        due_ms = self._plan()
        if pause is self._pause:
            self.resume()
        return due_ms

    def run(self, purpose: object, work: Callable[[], None]) -> None:
        """Cancels the job's present work and starts `work` instead, unless the last work was begun for an equal `purpose`."""

        def work_and_plan() -> None:
            work()
            self.timer.wake()

        if purpose != self.purpose:
            self.cancel()
            self.purpose = purpose
            self._fibers.start(self._jobs.run, self, work_and_plan, self._holds_records)

    def cancel(self) -> None:
        """Ends the job's present work by raising Cancelled where it waits. The work itself must not call this."""
        self.purpose = None
        self.cancellations += 1
        self.resume()
