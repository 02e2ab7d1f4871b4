"""A key that several owners use all the time stays with the first one (B5). The others send it their commands, which then share
its rounds. Those of one turn are a bundle, with one receipt (R19). A bundle needs a majority, and only steps of one level
share a round. So the first owner bundles its own commands, too.

Small bundles cost more than they save. So a node needs one more waiting command for each other key that it is updating before
it begins to forward. It stops forwarding after four bundles in a row that had a single command.

Invariants
* Only a command that has certainly not run there runs here.
* No command passes a plain SET of this node (B1).
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consensus.key_queue import KeyQueue, Waiting
from ringwise.core.consensus.leased_keys import LeasedKeys
from ringwise.core.consistency import QUORUM, RAISED_QUORUM, STRONG, Level
from ringwise.core.errors import Failure, UnknownOutcome
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.bundle import Bundle, decode_replies
from ringwise.core.operations.table import BUNDLE, COMMANDS
from ringwise.core.replication.forwarding import Forwarding
from ringwise.core.replication.routes import Run
from ringwise.core.sink import Sink

# A key is contended if so many steps have waited together for its lease. For fewer, a receipt costs more than it saves.
CONTENDED_STEPS_MIN = 3
SENT_FOR_MS = 500  # A key is bundled for so long. Then this node finds out whether it is still contended.
LONE_BUNDLES_MAX = 4  # After so many bundles of one command in a row, the contention was only a burst.
BUNDLED_MAX = 64  # commands in a bundle
BUNDLED_BYTES_MAX = 4096  # A larger command is not bundled.


class Bundling:
    """Collects the commands on contended keys into bundles. `run_here` runs a step at this node in the usual way."""

    def __init__(self, shared: SharedState, forwarding: Forwarding, keys: LeasedKeys, run_here: Run) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._timers = shared.timers
        self._turn = shared.turn
        self._forwarding = forwarding
        self._keys = keys
        self._run_here = run_here
        self.names: dict[bytes, int] = {}  # the row keys of their groups, each with its count of lone bundles
        self._unsent: dict[bytes, _Sent] = {}  # by row key

    def note_queued(self, queue: KeyQueue, other_queues: int) -> None:
        """Marks a key as contended if enough steps have waited together for another node's lease, and a deciding step is
        among them. The threshold rises by `other_queues`, the number of this node's other keys in use, because keys already
        share messages.
        """
        if len(queue.waiting) < CONTENDED_STEPS_MIN + other_queues or not queue.may_decide or queue.bucket.grouped:
            return
        if not self._topology.spans_datacenters:
            self.note_contended(queue.row_key)

    def note_contended(self, name: bytes) -> None:
        if name not in self.names:
            self.names[name] = 0
            self._timers.after(SENT_FOR_MS, partial(self._forget, name))

    def _forget(self, name: bytes) -> None:
        self.names.pop(name, None)

    def _is_for_another(self, slot: int) -> bool:
        first = next(filter(self._peers.is_up, self._topology.serving[slot]), self._peers.me)
        return first != self._peers.me and first not in self._topology.slow

    def takes(self, name: bytes, row_key: bytes, waiting: Waiting, bucket: Bucket) -> bool:
        """Adds a step on a contended key to the key's next bundle. Returns False if the step cannot be bundled."""
        # hot path
        step = waiting.step
        if not (step.is_brief and step.name == COMMANDS and waiting.level in (RAISED_QUORUM, QUORUM, STRONG)):
            return False
        if waiting.sink.is_forwarded() or waiting.sink.may_hold_on():
            return False
        if bucket.has_events or sum(map(len, step.parts())) > BUNDLED_BYTES_MAX:
            return False
        level = RAISED_QUORUM if waiting.level.sloppy else waiting.level
        if (sent := self._unsent.get(row_key)) is None or len(sent.steps) == BUNDLED_MAX or sent.level != level:
            sent = self._unsent[row_key] = _Sent(self, name, bucket, level, [])
            self._turn.later(partial(self._send, row_key, sent))
        sent.steps.append(waiting)
        return True

    def _send(self, row_key: bytes, sent: _Sent) -> None:
        self._unsent.pop(row_key, None)
        if sent.name in self.names:
            self.names[sent.name] = lone = self.names[sent.name] + 1 if len(sent.steps) == 1 else 0
            if lone == LONE_BUNDLES_MAX:
                self._forget(sent.name)
        key = sent.steps[0].key
        bundle = Bundle(BUNDLE, steps=[each.step for each in sent.steps])
        has_write = any(row_key in each.row_keys for each in self._keys.writes.batches.sent.values() if each.blind)
        if not self._is_for_another(sent.bucket.slot_of(key)):
            self._run_here(key, bundle, sent.level, sent, 0, sent.bucket)
        elif has_write or not self._forwarding.send_with_receipt(key, bundle, sent.level, sent, sent.bucket):
            self.take_back(sent, 0)

    def take_back(self, sent: _Sent, first: int) -> None:
        """Stops bundling the key of `sent`, and runs its steps from the ordinal `first` on at this node, one by one."""
        self._forget(sent.name)
        for each in sent.steps[first:]:
            self._run_here(each.key, each.step, each.asked, each.sink, each.index, sent.bucket)


@dataclass(eq=False, slots=True)
class _Sent(Sink):
    """A bundle and its sink, which passes each command its reply."""

    _bundling: Bundling
    name: bytes
    bucket: Bucket
    level: Level
    steps: list[Waiting]

    def is_abandoned(self, index: int) -> bool:
        """Returns whether the client of any command in the bundle has given up. The owner then refuses the whole bundle, and
        this node runs the other commands itself.
        """
        return any(each.sink.is_abandoned(each.index) for each in self.steps)

    def replied(self, index: int, reply: bytes) -> None:
        replies = decode_replies(reply)
        for each, its in zip(self.steps, replies, strict=False):
            each.sink.replied(each.index, its)
        if len(replies) < len(self.steps):
            self._bundling.take_back(self, len(replies))

    def failed(self, index: int, error: Failure) -> None:
        if error.code != UnknownOutcome.code:
            self._bundling.take_back(self, 0)
            return
        for each in self.steps:
            each.sink.failed(each.index, error)
