"""Makes KEYS and SCAN part of a step across groups (R17). The owners' side is in core/consensus/phantoms.py.

    all members watch the pattern ─▶ a scan ─▶ the step runs ─▶ they report the keys that agreed steps have used meanwhile
                                                    ▲                │ none is new: it commits
                                                    └── it reads whether these exist ◀────────────┘

Invariant: a majority of the owners of each slot has watched from before the scan until the step held all its groups. Each agreed
step has a vote of one of them. So at that moment, the scan is right about every key that was not reported.
"""

from __future__ import annotations

from math import inf
from typing import NamedTuple

from msgspec import msgpack

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consensus.acceptor import StepAcceptor
from ringwise.core.consensus.phantoms import NOTED_MAX
from ringwise.core.errors import Busy, Flushed, QuorumNotReached
from ringwise.core.fibers import wait_for_each
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.messages import ABORT, ALIVE, WATCH, ParticipantRequest
from ringwise.core.transactions.requests import Contacts, ParticipantRequests, Reply

SHARED_ROUNDS = 2  # Each further round of a watch keeps other steps back.
EXCLUSIVE_SHARE = 0.25  # It does so for this share of a request timeout at most.
NOT_WATCHED = "the owners have lost track of the keys that the script lists, nothing was done; try again"
_decode_keys = msgpack.Decoder(list[bytes]).decode


class WatchRound(NamedTuple):
    """A request to a member for the keys that it has noted as matching `pattern`. The first request begins the watch."""

    pattern: bytes
    epoch: int
    number: int  # 0 begins the watch.


class Listing:
    """Watches the pattern of one KEYS or SCAN in a transaction. It outlasts an attempt, so that the next one need not scan again.
    The caller has to `end` it.
    """

    def __init__(self, shared: SharedState, bucket: Bucket, contacts: Contacts, pattern: bytes) -> None:
        topology = shared.topology
        self._peers = shared.peers
        self._bucket = bucket
        self._contacts = contacts
        self._round = WatchRound(pattern, topology.epoch, 0)
        self._sets = [topology.sets[each] for each in {*map(topology.owner_set.__getitem__, bucket.slots)}]
        self._watchers = sorted(topology.members)
        self.scanned: set[bytes] = set()
        self.reported: set[bytes] = set()

    def ask(self) -> set[bytes]:
        """Returns the keys that the members have noted, and that no earlier call has returned. The first call begins the watch.
        Raises a Failure unless a majority of each slot's owners still watches.
        """
        request = ParticipantRequest(0, 0, WATCH, b"", bucket=self._bucket.number, commands=msgpack.encode(self._round))
        up = [*filter(self._peers.is_up, self._watchers)]
        answers = wait_for_each(lambda member, then: self._contacts.ask(member, request, then), up, len(up))
        reports = {node: answer.data for node, answer in answers.items() if answer is not None and not answer.code}
        self._watchers = sorted(reports)
        self._round = self._round._replace(number=self._round.number + 1)
        for replicas in self._sets:
            if not replicas.is_majority([each for each in replicas.writers if each in reports]):
                asked = [each for each in replicas.writers if each in answers]
                is_cut_off = self._round.number == 1 and not replicas.is_majority(asked)
                raise QuorumNotReached(len(replicas.owners) // 2 + 1, len(asked)) if is_cut_off else Busy(NOT_WATCHED)
        new = set[bytes]().union(*map(_decode_keys, reports.values())) - self.reported
        self.reported |= new
        return new

    def end(self) -> None:
        self._contacts.end(ABORT)


class Watcher:
    """Watches key patterns at this node for the transactions of all nodes, and reports the matching keys to them."""

    def __init__(self, shared: SharedState, acceptor: StepAcceptor, requests: ParticipantRequests) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._buckets = shared.buckets
        self._now = shared.now
        self._config = shared.config
        self._acceptor = acceptor
        self._phantoms = acceptor.phantoms
        self._timer = shared.timers.add(self._drop_silent)
        requests.servers[WATCH] = self._serve
        requests.hearers.append(self._hear)

    def _serve(self, request: ParticipantRequest, reply: Reply) -> None:
        asked = msgpack.decode(request.commands, type=WatchRound)
        now_ms = self._now.now_ms
        if (bucket := self._buckets.get(request.bucket)) is None:
            reply(Flushed())
            return
        if not asked.number and (in_use := self._acceptor.keys_in_use()) is not None:
            self._phantoms.begin(request.decision, asked.pattern, bucket.prefix, in_use, now_ms)
            self._timer.after(self._peers.timeout_ms)
        watch = self._phantoms.watches.get((request.decision, asked.pattern))
        if watch is None or asked.epoch != self._topology.epoch or len(watch.keys) > NOTED_MAX:
            reply(Busy(NOT_WATCHED))
            return
        if asked.number >= SHARED_ROUNDS:
            watch.exclusive_until_ms = now_ms + EXCLUSIVE_SHARE * self._config.request_timeout_ms
        reply(msgpack.encode(sorted(watch.keys)))

    def _hear(self, name: bytes, word: int) -> None:
        if word == ALIVE:
            self._phantoms.renew(name, self._now.now_ms)
        elif self._phantoms.watches:
            self._phantoms.end(name)

    def _drop_silent(self) -> float:
        self._phantoms.drop_silent(self._now.now_ms - self._peers.timeout_ms)
        return min((each.heard_ms for each in self._phantoms.watches.values()), default=inf) + self._peers.timeout_ms
