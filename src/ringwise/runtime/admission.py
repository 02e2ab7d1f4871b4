"""How the node of this process becomes a member, and keeps its address in the topology (T3).

* A node with an empty directory and without `--join` founds a cluster.
* With `--join` it waits for as long as it takes, and says why. `core/cluster/joining.py` decides whom it asks, and whether it is
  the founder. Only a refusal that no other try could mend ends it.
* A member goes on in its cluster. It needs the seeds only to find members that have moved.
* A member at a new address needs `--join` (copied_directory.py). It waits while its cluster runs at the recorded addresses,
  and its seeds do not lead there (T9).
* A member is ready when it has tried all others. One of them may find that its directory is a copy, which ends it (T9).
"""

from __future__ import annotations

import asyncio
import secrets

from ringwise.core.cluster.document import Document
from ringwise.core.cluster.document_changes import ChangeRefused, join
from ringwise.core.cluster.formats import FORMAT_BEFORE, RELEASE_BEFORE
from ringwise.core.cluster.paxos import ProposalFailed
from ringwise.core.errors import NotReady
from ringwise.core.node import Node
from ringwise.runtime import log, systemd
from ringwise.runtime.peer_dialer import Dialer
from ringwise.runtime.peers import Peers
from ringwise.runtime.settings import Settings, StartError
from ringwise.runtime.sockets import address_text
from ringwise.runtime.turn import Turn
from ringwise.storage.set_aside import lacking_bytes, last_set_aside

POLL_S = 0.05
SAVE_POLL_S = 0.005
QUIET_S = 1.0  # a wait is reported when it has lasted so long, and its reason at most so often
ADDRESS_PAUSE_MS = 1_000.0  # before this node proposes its new address again


class Admission:
    """Makes a starting node a member. It ends early when `stop` is set."""

    def __init__(self, node: Node, peers: Peers, turn: Turn, settings: Settings, stop: asyncio.Event) -> None:
        self.dials_members = node.topology.document is None  # a member first checks its seeds
        self._node = node
        self._peers = peers
        self._turn = turn
        self._settings = settings
        self._stop = stop

    async def run(self) -> None:
        """Returns when the node is a member and has saved the topology, or raises StartError if the node is refused. It returns
        early if the node is stopped, was replaced, or runs on a copied directory.
        """
        node = self._node
        settings = self._settings
        was_member = node.topology.document is not None
        scouts = await self._scout()
        if not was_member:
            await self._wait_for_room()
        if self._stop.is_set():
            return
        self._peers.dial_seeds(settings.seeds)
        if was_member:
            await self._check_seeds()
            await self._wait_for_introduction(scouts)
        elif settings.seeds:
            await self._join()
        elif last_set_aside(settings.data_dir):
            raise StartError(
                f"{settings.data_dir} has only data that were set aside: start this node with --join, or move these away"
            )
        else:
            self._turn.enter()
            node.paxos.create_cluster(node.member, secrets.token_bytes(16), settings.replicas)
        document = node.topology.document
        if document is None or node.replaced is not None or node.membership.copy_guard.verdict is not None:
            return
        if scouts:
            if self._stop.is_set():
                return
            self._warn_of_move()
        self._turn.enter()
        try:
            self._update_address(document)
        except ChangeRefused as refusal:
            raise StartError(refusal.reason) from refusal
        self.dials_members = True
        self._peers.update_dialers()
        # A worker saves the first topology. Only then is the directory bound to its cluster and name, so that a crash keeps both.
        while not (node.topology.saved_epoch or self._stop.is_set()):
            await asyncio.sleep(SAVE_POLL_S)
        while was_member and node.membership.copy_guard.is_starting and not self._stop.is_set():
            await asyncio.sleep(SAVE_POLL_S)
        await self._turn.ended()

    async def _wait_for_room(self) -> None:
        """Waits until the disk has room to copy the node's data again, if healing has set its old data aside (T10)."""
        directory = self._settings.data_dir
        is_told = False
        while last_set_aside(directory) and not self._stop.is_set():
            # The processes of a machine are refilled together, and share its disk.
            sharing = [*directory.parent.glob("p[0-9]*")] if self._settings.shares_ports else [directory]
            if await asyncio.to_thread(lacking_bytes, sharing) == 0:
                break
            self._node.conditions.set("refill_lacks_room", "the disk has no room for a refill beside the old data")
            if not is_told:
                reason = f"the disk has no room for a refill: enlarge it, or delete {last_set_aside(directory)}"
                systemd.report_wait(reason)
            is_told = True
            await asyncio.sleep(QUIET_S)
        self._node.conditions.clear("refill_lacks_room")

    async def _scout(self) -> list[Dialer]:
        """If this member has moved to a new address, dials the addresses in its stored topology to learn who runs there.
        Returns the dialers when each has an answer or has failed, or [] if no check is needed.

        Otherwise the copies of a whole cluster would find each other through their seeds, and never hear of their originals
        (T9).
        """
        node = self._node
        members = self._node.topology.members
        recorded = {member.id: (member.host, member.peer_port) for member in members.values()}
        own = node.member.host, node.member.peer_port
        if recorded.get(node.id, own) == own or len(members) == 1 or not node.membership.disk_marks.is_in_force:
            return []
        if self._settings.seeds:
            self._peers.introduction.require()
        scouts = self._peers.scout(sorted(set(recorded.values()) - {own}))
        while not self._stop.is_set():
            if all(each.found or each.failure for each in scouts) and not node.membership.copy_guard.is_doubted:
                break
            await asyncio.sleep(SAVE_POLL_S)
        return scouts

    async def _wait_for_introduction(self, scouts: list[Dialer]) -> None:
        """Makes a moved node wait while members run at the stored addresses, but its seeds do not lead to them. `scouts` are
        the dialers to these addresses. The node's directory may be a copy, so the commands of clients fail meanwhile (T9).
        """
        node = self._node
        introduction = self._peers.introduction
        loop = asyncio.get_running_loop()
        is_told = False
        report_s = loop.time() + QUIET_S
        while not self._stop.is_set():
            barred = [each for each in scouts if each.hello is not None and not introduction.admits(each.hello)]
            if not barred and not node.membership.copy_guard.is_doubted:
                break
            if barred and loop.time() >= report_s:
                reason = self._why_not_introduced(barred[0])
                self._turn.enter()
                node.membership.forming.fail_waiting(
                    NotReady("this node is at a new address, and its --join does not name its cluster")
                )
                if not is_told:
                    systemd.report_wait(reason)
                is_told = True
            await asyncio.sleep(POLL_S)
        self._peers.scout(())

    def _why_not_introduced(self, scout: Dialer) -> str:
        recorded = address_text(self._peers.introduction.recorded_address)
        running = address_text(scout.address)
        return (
            f"this directory is that of {self._node.name} at {recorded}, whose cluster runs at {running}, but no seed "
            f"({self._seeds_text()}) has a link to that cluster. If {self._node.name} has moved here, add --join {running}. "
            "If this is a copy, stop it, and use 'ringwise backup' and 'ringwise restore' (docs/operate/recovery.md)"
        )

    def _warn_of_move(self) -> None:
        name = self._node.name
        recorded = address_text(self._peers.introduction.recorded_address)
        log.warning(
            "moved",
            message=f"this directory takes the place of {name}, which ran at {recorded}. If it is a copy, the cluster "
            "refuses the original from now on (docs/operate/recovery.md)",
        )

    async def check_versions(self) -> None:
        """Waits until the topology document has at least the format of the previous release.

        Raises StartError if a member still runs an even older release. That member would not notice at once that this node
        refuses its links, so its clients would get errors (T6).
        """
        topology = self._node.topology
        while not self._stop.is_set() and topology.document is not None and topology.format < FORMAT_BEFORE:
            if older := topology.older_members(topology.document, FORMAT_BEFORE):
                raise StartError(
                    f"an older version than {RELEASE_BEFORE} runs on {', '.join(older)}: "
                    "go through each release in turn, or stop all nodes first (docs/operate/upgrade.md)"
                )
            await asyncio.sleep(POLL_S)

    async def _join(self) -> None:
        """Asks the seeds until this empty node is admitted, or founds the cluster if the other empty nodes choose it."""
        node = self._node
        paxos = self._node.paxos
        peers = self._peers
        settings = self._settings
        loop = asyncio.get_running_loop()
        reason = ""
        report_s = loop.time() + QUIET_S
        may_found = not last_set_aside(settings.data_dir)
        while not self._stop.is_set() and node.topology.document is None:
            self._check_refusals()
            if paxos.refused is not None and not paxos.refused.again:
                raise StartError(f"the cluster at {self._seeds_text()} refuses this node: {paxos.refused.reason}")
            self._turn.enter()
            now_ms = node.now.now_ms
            paxos.joining.observe(
                [seed.found for seed in peers.seeds], [each.found for each in peers.callers()], now_ms
            )
            others = paxos.joining.founders(settings.expect, settings.process_count, now_ms)
            if others is not None and may_found:
                paxos.create_cluster(node.member, secrets.token_bytes(16), settings.replicas, others)
                log.info("founded", members=len(node.topology.members))
                break
            paxos.outbox += paxos.joining.requests(node.member, settings.process_count, now_ms)
            if loop.time() >= report_s and reason != (reason := self._why_waiting()):
                report_s = loop.time() + QUIET_S
                systemd.report_wait(reason)
            await asyncio.sleep(POLL_S)

    def _why_waiting(self) -> str:
        refused = self._node.paxos.refused
        seeds = self._peers.seeds
        callers = self._peers.callers()
        if refused is not None:
            return f"the cluster does not admit this node yet: {refused.reason}"
        if members := [each for each in seeds if each.hello is not None and each.hello.cluster] or callers:
            return f"the cluster of the member at {address_text(members[0].address)} has not admitted this node yet"
        silent = [
            f"{address_text(seed.address)} ({self._trouble_of(seed) or 'no answer'})"
            for seed in seeds
            if not seed.found
        ]
        if silent:
            return f"no seed has admitted this node, and these do not answer: {', '.join(silent)}"
        if last_set_aside(self._settings.data_dir):
            return "no seed is a member, and a node that has set its data aside founds no cluster"
        return (
            f"no seed has admitted this node, and a new cluster needs {self._settings.expect} empty nodes (--expect) "
            f"that all have the seeds {self._seeds_text()}"
        )

    async def _check_seeds(self) -> None:
        """Raises StartError if this node is a member already, and --join names another cluster."""
        while not self._stop.is_set():
            others = [seed for seed in self._peers.seeds if seed.found != self._node.id]
            if any(seed.found or (self._trouble_of(seed) and not seed.refusal) for seed in others):
                return
            if all(seed.refusal for seed in others):
                self._check_refusals()
                return
            await asyncio.sleep(0.01)

    def _trouble_of(self, seed: Dialer) -> str:
        """Returns why a seed is not reached, or "" if that is not known yet."""
        return "DNS has not answered yet" if self._peers.resolver.is_overdue(seed.address[0]) else seed.failure

    def _check_refusals(self) -> None:
        """Raises StartError if this node has refused every other seed, for example because they belong to another cluster."""
        others = [seed for seed in self._peers.seeds if seed.found != self._node.id]
        if others and all(seed.refusal for seed in others):
            address = address_text(others[0].address)
            refusal = others[0].refusal
            raise StartError(f"{self._settings.data_dir} cannot join {address}: {refusal}")

    def _seeds_text(self) -> str:
        return ", ".join(map(address_text, self._settings.seeds))

    def _update_address(self, document: Document) -> None:
        """Proposes a change of the topology if `document` has an outdated address for this node. Raises ChangeRefused if the
        topology cannot accept the node at its new address.
        """
        if join(document, self._node.member) is not None:
            self._propose_address()

    def _propose_address(self) -> None:
        node = self._node
        node.paxos.propose(lambda document: join(document, node.member), self._finish_address, node.now.now_ms)

    def _finish_address(self, result: Document | ProposalFailed) -> None:
        if isinstance(result, ProposalFailed):
            log.warning("address_not_decided", reason=result.reason)
            self._node.after(ADDRESS_PAUSE_MS, self._propose_address)  # most other members may still be down
        else:
            log.info("address_decided", epoch=result.epoch)
