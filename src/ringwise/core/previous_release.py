"""All that a node does only for peers of release 0.3.0 (T6). It goes when this version no longer runs beside that one.

Their messages lack the newer fields. This module completes or answers them, so the protocols know only today's messages.
Elsewhere, `is_upgraded` only holds back what is new, and a field that 0.3.0 leaves out has a default.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from ringwise.core.cluster.ring import SLOTS, tag_of
from ringwise.core.cluster.topology import Topology
from ringwise.core.config import NodeConfig
from ringwise.core.coordinator.keyspace.key_counts import BucketKeys, KeyCounter
from ringwise.core.data.counter import VisibleValue
from ringwise.core.data.record import unpack
from ringwise.core.gossip.readiness import SETTLED, STARTING
from ringwise.core.gossip.ready_probes import ReadyProbes
from ringwise.core.operations.group import Drafts
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import KeyCounts, NodeId, ReadyProbe, Standing
from ringwise.core.peers.requests import Peers
from ringwise.wire.refusals import ACROSS_KEYS, NOT_SERVED, SCRIPTS
from ringwise.wire.resp import Request

FAULTS_UNKNOWN = 1_000  # more than any node has
UNRENEWED_MS, UNRENEWED_MS_MAX = 500, 750
_COLLECTIONS = frozenset(("hash", "list", "set", "sorted-set"))
_COUNTS = frozenset(("incr", "incrby", "decr", "decrby"))


def config_in_force(config: NodeConfig, topology: Topology) -> NodeConfig:
    """With the sizes that clients may write now. A node of 0.3.0 would tell its clients that a longer key does not exist."""
    if topology.is_upgraded or topology.document is None:
        return config
    return replace(
        config,
        key_bytes_max=min(config.key_bytes_max, config.old_key_bytes_max),
        value_bytes_max=min(config.value_bytes_max, config.old_value_bytes_max),
    )


class PreviousRelease:
    """Receives the types of messages that have changed since."""

    def __init__(
        self,
        peers: Peers,
        topology: Topology,
        counter: KeyCounter,
        probes: ReadyProbes,
        receive_probe: Callable[[Link, ReadyProbe], None],
    ) -> None:
        self._peers, self._topology = peers, topology
        self._counter = counter
        self._probes, self._receive_probe = probes, receive_probe

    def receive_counts(self, link: Link, message: KeyCounts) -> None:
        """Release 0.3.0 counts no share. It asks for an estimate of the whole cluster, and answers with one."""
        counter = self._counter
        if message.id:
            counter.receive(link, message)
        elif message.buckets is None:
            counter.update(lambda: self._peers.post_over_any_link(link.peer, KeyCounts({**counter.buckets})))
        else:
            counter.buckets |= {number: BucketKeys(*each) for number, each in message.buckets.items()}
            counter.expect_no_share(link.peer)

    def receive_probe(self, link: Link, probe: ReadyProbe) -> None:
        """Release 0.3.0 tells only whether it is ready."""
        if probe.ready is not None and probe.standing is None:
            probe = ReadyProbe(probe.ready, self._standing(link.peer, probe.ready))
        self._receive_probe(link, probe)

    def _standing(self, peer: NodeId, is_ready: bool) -> Standing:
        """It is ready if it has no severe condition, and a majority for every slot."""
        me, connections = self._peers.me, self._probes.connections
        reaches = [me] if connections is not None and connections.has_dialled(peer) else []
        if not is_ready:
            return Standing(FAULTS_UNKNOWN, 0, STARTING, reaches)
        reaches += [each for each in self._topology.members if each != me and each not in self._peers.dead]
        return Standing(0, SLOTS, SETTLED, reaches)


# -- scripts


def script_limit_ms(limit_ms: int) -> int:
    """Release 0.3.0 renews no reservation, so beside it a script has to end within one."""
    return UNRENEWED_MS if limit_ms > UNRENEWED_MS_MAX else limit_ms


class WatchedCalls:
    """Passes the commands of one run of a script on to `run`, and notes what they are.

    Nodes of 0.3.0 send a script at the level of its client, and a majority of their reservations does not make it exact. So all
    owners do what they do: a script that looks like a lock, a compare-and-set or a ticket makes its key linearizable.
    """

    def __init__(self, drafts: Drafts, find: Callable[[bytes], Any], run: Callable[[Request, int], bytes]) -> None:
        """`find` returns a row of the command table, or None."""
        self._drafts, self._find, self._run = drafts, find, run
        self._name, self._key = "", b""  # of its first command on keys
        self._has_written = self._has_several = self._has_collection = self._has_failed = False

    def run(self, line: Request, protocol: int) -> bytes:
        reply, command = self._run(line, protocol), self._find(line[0])
        if command is not None and command.accepts(len(line)) and (keys := command.keys_of(line)):
            if self._name:
                self._has_several = True
            else:
                self._name, self._key, self._has_failed = command.name, keys[0], reply.startswith(b"-")
            if "write" in command.flags:
                self._has_written = True
                self._has_collection |= command.group in _COLLECTIONS
        return reply

    @property
    def is_conditional(self) -> bool:
        """Whether it began by looking at a value, or only drew a number.

        A counter that began at zero and expires is the window of a rate limiter. A linearizable key shares no step with others,
        so a collection, or a key with a hash tag, asks for agreement only if no majority holds it.
        """
        drafts = self._drafts
        if drafts.bucket.rules.conditions != "agreed":
            return False
        if self._name in _COUNTS and not (self._has_several or self._has_failed):
            counter = VisibleValue(unpack(drafts.draft(self._key).record).siblings, drafts.wall_ms)
            if counter.expiry_ms and (counter.base is None or counter.base.tombstone):
                return False
        elif self._name not in ("get", "exists"):
            return False
        may_share = self._has_collection or (self._has_written and tag_of(self._key) != self._key)
        return drafts.is_sloppy or not drafts.is_reserved or not may_share


# -- replies to the command line


def sort_refusals(refusals: dict[str, dict[str, int]]) -> None:
    """By reason and command. Release 0.3.0 tells no reasons, and counts commands across groups as not served."""
    for name in [name for name in refusals.get(NOT_SERVED, ()) if name in (*SCRIPTS, "watch", "msetnx")]:
        refusals.setdefault(ACROSS_KEYS, {})[name] = refusals[NOT_SERVED].pop(name)


def left_out_by_repair(status: dict[str, Any], before: dict[str, Any], counted: Callable[[int, str], str]) -> list[str]:
    """As far as two replies to RW.REPAIR STATUS tell it."""
    lines = [f"{counted(status['unanswered'], 'peer')} that did not answer; try again"] * bool(status["unanswered"])
    if (ready := min(before["ready"], status["ready"])) < SLOTS:
        lines.append(f"{counted(SLOTS - ready, 'slot')} without a Merkle tree; try again later")
    return lines
