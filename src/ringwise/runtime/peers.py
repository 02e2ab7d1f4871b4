"""Connections between nodes. Each node dials all others, so there are two links between any two of them.

    n1 ──dialled──▶ n2     n1's requests, n2's answers
    n1 ◀──dialled── n2     n2's requests, n1's answers

A link (peer_link.py) begins with a Hello from each end. After it, the node that dialled may use the link (`link_up`); the other
node learns of it by the messages that arrive. A link is closed if its Hello shows an unexpected member or cluster.

A Hello from a member ends the pause of its dialer (peer_dialer.py), because a node that dials is up. It also tells where that
member is now, so members may swap their addresses.

The seeds (`--join`) are dialled, too. If the node there is this one, or has another link, the dialer only notes who it is.
A node that has moved first dials the addresses in its stored document in the same way, because it may be a copy (T9).
Until it is introduced (core/peers/introduction.py), its links to these addresses are quiet, so no member there dials it back.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from ringwise.core.cluster.lineage import Copy, Overtaken, Undecided
from ringwise.core.peers.introduction import Introduction
from ringwise.core.peers.messages import Hello, NodeId, encode
from ringwise.runtime import log
from ringwise.runtime.datagram_encryption import DatagramCipher
from ringwise.runtime.peer_authentication import Authenticator
from ringwise.runtime.peer_dialer import DIAL_TIMEOUT_S, Dialer
from ringwise.runtime.peer_link import (
    HELLO_TIMEOUT_S,
    SILENCE_MS_MAX,
    Address,
    PeerLink,
)
from ringwise.runtime.peer_trust import PeerTrust
from ringwise.runtime.resolver import Resolver
from ringwise.runtime.settings import hosts_in
from ringwise.runtime.sockets import address_text, listening_addresses, unix_socket_name
from ringwise.runtime.turn import Turn

if TYPE_CHECKING:
    from ringwise.core.node import Node


STRANGER_SHOWN_S = 600  # how long the last stranger that was refused stays a condition
CALLER_S = 10.0  # for so long after its last Hello, a member that has dialled this empty node is remembered
CALLERS_MAX = 3
# A start waits so long for the members' names. The C library gives each of two dead resolvers 5 s.
FIRST_LOOKUPS_S = 12.0
NOT_INTRODUCED = "this directory is at a new address, and no seed of --join has a link to the member that runs there"

# What a partition cuts off: all frames of this node, those that it receives, or those that it sends.
DIRECTIONS = ("both", "in", "out")


class Peers:
    """Listens at the peer port, and keeps a dialer for each other member and seed."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        node: Node,
        turn: Turn,
        rng: random.Random,
        authenticator: Callable[[bool], Authenticator] | None = None,
        cipher: DatagramCipher | None = None,
        port_offset: Callable[[NodeId], int] = lambda _: 0,
        trust: PeerTrust | None = None,
    ) -> None:
        """Prepares the object, without listening or dialling.

        `authenticator` makes the authenticator of a link, given whether this node has dialled. It and `cipher` are None
        without credentials. `port_offset` returns what to add to a member's peer port. Without `trust`, the node has no
        password to prove inside TLS.
        """
        self._port_offset = port_offset
        self.loop = loop
        self.node = node
        self.turn = turn
        self.authenticator = authenticator
        self.cipher = cipher
        self.trust = trust or PeerTrust(node)
        self.resolver = Resolver(loop)
        self.introduction = Introduction(node.member, node.topology)
        self.links: set[PeerLink] = set()
        self.partition = ""  # one of DIRECTIONS while `ringwise dev partition` cuts off this node
        self._silence_timer: asyncio.TimerHandle | None = None
        self._strangers = log.LimitedWarning("peer_refused")
        self._stranger_timer: asyncio.TimerHandle | None = None
        self._last_stranger: NodeId = b""  # if it has sent a Hello
        self._rng = rng
        self._dialers: dict[NodeId, Dialer] = {}
        self.seeds: list[Dialer] = []  # for the addresses of --join
        # Members that have dialled this empty node, each with the time of its last Hello.
        self._callers: dict[Address, tuple[Dialer, float]] = {}
        self._scouts: list[Dialer] = []  # They only exchange Hellos.
        self._refused_dialer: Dialer | None = None  # the dialer that has caused the condition `member_refused`
        self._stopping: set[asyncio.Task[None]] = set()
        self._servers: list[asyncio.AbstractServer] = []
        self._closed = False
        self._is_dialing = True  # the first attempts to reach the members have not ended
        self._dialing_limit: asyncio.Task[None] | None = None
        node.membership.copy_guard.set_dialing(True)
        self.trust.update()

    async def listen(self, address: Address, shares_machine: bool = False) -> None:
        """Accepts links at the address, and on a Unix socket where possible. Raises OSError. `shares_machine` says that this node
        is one of several `--processes`.
        """
        host, port = address
        self._servers.append(
            await self.loop.create_server(self.make_link, listening_addresses(host), port, backlog=128)
        )
        name = unix_socket_name(hosts_in(host)[0], port)
        member = self.node.member
        if name is None and shares_machine:
            name = unix_socket_name(member.host, member.peer_port, member.host)
        if name is not None:
            self._servers.append(await self.loop.create_unix_server(self.make_link, name, backlog=128))

    @property
    def is_member(self) -> bool:
        return self.node.topology.document is not None

    def dial_seeds(self, addresses: Iterable[Address]) -> None:
        """Starts a dialer for each address of `--join`. These dialers do not expect a particular node there."""
        self.seeds = [Dialer(self, address, None, self._rng) for address in addresses]

    def scout(self, addresses: Iterable[Address]) -> list[Dialer]:
        """Starts and returns dialers that only exchange Hellos with these addresses, and stops those of the previous call."""
        for dialer in self._scouts:
            self._drop(dialer)
        self._scouts = [Dialer(self, address, None, self._rng) for address in addresses]
        return self._scouts

    def callers(self) -> list[Dialer]:
        """Returns the dialers with which this empty node dials back the members that have dialled it
        (core/cluster/joining.py). First it drops the dialers of members that have been silent for CALLER_S, or all dialers if
        this node has become a member.
        """
        for address, (dialer, heard_s) in list(self._callers.items()):
            if self.is_member or self.loop.time() - heard_s > CALLER_S:
                del self._callers[address]
                self._drop(dialer)
        return [dialer for dialer, _ in self._callers.values()]

    def stopped(self) -> set[NodeId]:
        """Returns the members whose port has refused the last connection. That tells a dead node from a partition (R16)."""
        return {node for node, dialer in self._dialers.items() if dialer.is_port_closed}

    def make_link(self, dialer: Dialer | None = None) -> PeerLink:
        """Returns the protocol for a connection that `dialer` makes, or for an incoming one if it is None."""
        if dialer is None:
            return PeerLink(self, None, partial(self._judge, None))
        introduction = self.introduction
        is_quiet = introduction.is_pending and dialer not in self.seeds and introduction.is_recorded(dialer.address)
        return PeerLink(self, dialer.address, partial(self._judge, dialer), is_quiet)

    def _judge(self, dialer: Dialer | None, link: PeerLink, hello: Hello) -> None:
        """Accepts or refuses a link by the peer's Hello, or closes the link if this node needed only the Hello. `dialer` is
        None for an incoming link.
        """
        if not link.check_trust(hello):
            return
        reason = self.node.membership.handshake.check_hello(hello, link)
        if reason is None:
            self._note_trusted(link, hello)
        if isinstance(reason, Copy):
            self._refuse_copy(dialer, link, reason)
            return
        if reason is None:
            if dialer is None:
                self.introduction.note_caller(hello)
            elif dialer in self.seeds:
                self.introduction.note_seed(hello)
            elif dialer not in self._scouts and not self.introduction.admits(hello):
                link.refuse(NOT_INTRODUCED)
                dialer.fail(NOT_INTRODUCED)
                return
            self.heard(hello, is_incoming=dialer is None)
            if dialer is not None and dialer.expected is None:
                dialer.note(hello)
                is_probe = dialer in self._scouts or not self.needs_link(hello)
            elif dialer is not None and dialer.expected != hello.node:
                reason = f"another node answers there: {hello.name} {hello.node.hex()}"
                is_probe = False
            else:
                is_probe = hello.node == self.node.id
            if is_probe:
                link.end_probe()
                return
        if reason is not None:
            link.refuse(reason)
            if dialer is not None:
                self.report_refused(dialer, hello, reason)
            return
        if self.cipher is not None:
            self.cipher.add_sender(hello.node, hello.datagram_key)
        if link.is_quiet:
            link.send_frame(self.hello())
        link.accept(hello)
        if dialer is not None:
            dialer.link_up()
            log.info("link_up", peer=hello.name, address=address_text((hello.host, hello.peer_port)))
            self.node.link_up(link)
            self.check_tried()

    def _note_trusted(self, link: PeerLink, hello: Hello) -> None:
        self.trust.note(hello, link.proved)
        self.trust.update()
        if hello.node == self._last_stranger:  # It had joined through a node of 0.9.0, before this node heard of that.
            self._last_stranger = b""
            self.node.conditions.clear("peer_refused")

    def _refuse_copy(self, dialer: Dialer | None, link: PeerLink, copy: Copy) -> None:
        """Closes a link on which one of the two nodes may run on a copied directory (T9). Unlike other refusals, this does not
        mark a seed as belonging to another cluster.
        """
        if isinstance(copy, Overtaken):  # Nothing is wrong, so the link is dialled again without a word.
            link.end_probe()
            return
        if link.is_quiet:
            # The peer needs a Hello for its verdict. If that is still open, it may accept this node, and must not dial it.
            link.send_frame(self.hello(self.introduction.recorded_address if isinstance(copy, Undecided) else None))
        link.refuse(str(copy))
        if dialer is not None:
            dialer.fail(str(copy))

    def heard(self, hello: Hello, *, is_incoming: bool) -> None:
        """Dials the sender of a Hello at once, at the address in it, if the sender is a member of this node's cluster. An empty
        node dials a member of any cluster back.
        """
        dialer = self._dialers.get(hello.node)
        address = hello.host, hello.peer_port + self._port_offset(hello.node)
        if dialer is not None:
            dialer.dial_now(address if address != dialer.address else None)
        elif is_incoming and not self.is_member and not self._closed:
            if hello.cluster and address in self._callers:
                self._callers[address] = self._callers[address][0], self.loop.time()
            elif hello.cluster and len(self._callers) < CALLERS_MAX:
                self._callers[address] = Dialer(self, address, None, self._rng), self.loop.time()

    def needs_link(self, hello: Hello) -> bool:
        """Returns whether to keep the link to a seed that has sent this Hello. The link is not needed if the seed is this
        node, if the seed is empty while this node is a member, or if another dialer serves the seed. A moved node keeps no
        such link while it checks whether it is a copy.
        """
        if hello.node == self.node.id or hello.node in self._dialers or (self.is_member and not hello.cluster):
            return False
        if self._scouts:  # Copies that wait for an introduction must not make a majority of their own.
            return False
        return all(dialer.peer() != hello.node for dialer in self._open_dialers())

    def is_settled(self, found: NodeId) -> bool:
        """Returns whether a seed need not be dialled again. That is so if this node is a member, and the node `found` at the
        seed's address is this very node, or a member to which it has a link.
        """
        dialer = self._dialers.get(found)
        is_linked = dialer is not None and bool(dialer.peer())
        return self.is_member and (found == self.node.id or (is_linked and not self.introduction.is_pending))

    def update_dialers(self) -> None:
        """Gives each other member a dialer for its current address. Does nothing before the first topology, or after `close`."""
        document = self.node.topology.document
        if document is None or self._closed:
            return
        addresses = {
            node: (host, port + self._port_offset(node))
            for node, (host, port) in self.node.liveness.addresses().items()
        }
        for node, dialer in list(self._dialers.items()):
            if addresses.get(node) != dialer.address:
                self._drop(self._dialers.pop(node))
        self.callers()
        for index, seed in enumerate(self.seeds):
            peer = seed.peer()
            if peer in addresses:  # its link becomes that of the member, or makes room for it
                if addresses[peer] == seed.address:
                    seed.expected = peer
                    self._dialers[peer] = seed
                else:
                    self._drop(seed)
                self.seeds[index] = Dialer(self, seed.address, None, self._rng)
        for node, address in sorted(addresses.items()):
            if node not in self._dialers:
                self._dialers[node] = Dialer(self, address, node, self._rng)
        if self._dialing_limit is None:
            self._dialing_limit = self.loop.create_task(self._limit_dialing([host for host, _ in addresses.values()]))
            self.check_tried()

    def note_stopped(self, peer: NodeId) -> None:
        """Tells the node that a member's process has ended, as a refused connection to its port has shown."""
        self.turn.enter()
        self.node.note_stopped(peer)

    async def _limit_dialing(self, hosts: list[str]) -> None:
        """Waits for a time limit, and then releases the operations that a starting node holds back until it has tried all
        members.

        The limit allows for DNS, a connection and a Hello, because a slow member may know that this directory is a copy (T9).
        """
        await self.resolver.wait_for_first(hosts, FIRST_LOOKUPS_S)
        await asyncio.sleep(DIAL_TIMEOUT_S + HELLO_TIMEOUT_S)
        self._end_dialing()

    def check_tried(self) -> None:
        """Releases the operations that a starting node holds back, if each member has been reached or has failed to answer
        (R2).
        """
        has_begun = self._is_dialing and self._dialing_limit is not None
        if has_begun and all(each.failure or each.peer() for each in self._dialers.values()):
            self._end_dialing()

    def _end_dialing(self) -> None:
        if self._is_dialing:
            self._is_dialing = False
            self.turn.enter()
            self.node.membership.copy_guard.set_dialing(False)

    def use_keys(self, keys: Sequence[bytes]) -> None:
        """Switches to the keys of changed password files. With TLS, the links stay open, and prove the new keys. Without TLS,
        all links are closed if a key was removed.
        """
        has_lost_key = not {*self.trust.keys} <= {*keys}
        self.trust.keys = keys
        if self.trust.has_tls:
            for link in list(self.links):
                link.renew_proofs()
            self.review(self.links)
        elif has_lost_key:
            log.info("password_removed", action="all peers have to prove themselves again")
            self.distrust()

    def review(self, links: Iterable[PeerLink]) -> None:
        """Checks anew which passwords the peers of these links have proved, and closes the links of peers that are no longer
        trusted. Call it when proofs, keys or the topology change.
        """
        accepted = [(link, link.hello) for link in links if link.hello is not None]
        for link, hello in accepted:
            self.trust.note(hello, link.proved)
        self.trust.update()
        for link, hello in accepted:
            link.check_trust(hello)

    def distrust(self) -> None:
        """Closes all links and renews the gossip key, so that all peers must authenticate again."""
        assert self.cipher is not None
        self.cipher.renew()
        self._abort_links()

    def hello(self, address: Address | None = None) -> bytes:
        """Returns this node's encoded Hello. If `address` is given, it replaces the node's own."""
        hello = msgspec.structs.replace(self.node.membership.handshake.hello(), wants_proof=self.trust.wants_proof)
        if address is not None:
            hello = msgspec.structs.replace(hello, host=address[0], peer_port=address[1])
        return encode(hello if self.cipher is None else msgspec.structs.replace(hello, datagram_key=self.cipher.key))

    def report_stranger(self, name: str, reason: str, node: NodeId = b"") -> None:
        """Reports a peer without the cluster's credentials, as a condition for STRANGER_SHOWN_S or until `node` is accepted."""
        self._last_stranger = node
        self._strangers.log(peer=name, reason=reason)
        self.node.conditions.set(
            "peer_refused",
            f"a peer without the cluster's credentials was refused: {name}: {reason}",
            "a member needs the same credentials as the others (docs/operate/security.md); keep all else off the peer port",
        )
        if self._stranger_timer is not None:
            self._stranger_timer.cancel()
        self._stranger_timer = self.loop.call_later(STRANGER_SHOWN_S, self.node.conditions.clear, "peer_refused")

    def report_refused(self, dialer: Dialer, hello: Hello, reason: str) -> None:
        """Notes why this node has refused the node that it dialled. If a member was expected there, it also sets a condition."""
        dialer.fail(reason)
        dialer.refusal = reason
        if dialer.expected is None:  # a seed need not be a member
            return
        self._refused_dialer = dialer
        self.node.conditions.set(
            "member_refused",
            f"the node at {address_text(dialer.address)}, {hello.name}, is refused: {reason}",
            "see which node, of which cluster and version, runs there",
        )

    def clear_refused(self, dialer: Dialer) -> None:
        if self._refused_dialer is dialer:
            self._refused_dialer = None
            self.node.conditions.clear("member_refused")

    def set_partition(self, direction: str) -> None:
        """Cuts this node off from its peers in one of DIRECTIONS, until the next call with "". Clients are not affected.

        "both" breaks all links at once. "in" and "out" drop the frames of that direction, and the links stand until TCP would
        give them up for want of acknowledgements. Meanwhile there are no new links, because a handshake needs both
        directions. Links that have lost frames end with the partition.
        """
        if direction == self.partition:
            return
        self.partition = direction
        if self._silence_timer is not None:
            self._silence_timer.cancel()
        for link in list(self.links):
            if direction == "both" or link.has_gap:
                link.abort()
        if direction:
            if direction != "both":
                self._silence_timer = self.loop.call_later(SILENCE_MS_MAX / 1000, self._abort_links)
            log.warning("isolated", direction=direction)
        else:
            for dialer in self._dialers.values():
                dialer.dial_now()
            log.warning("healed")

    def stop_listening(self) -> None:
        for server in self._servers:
            server.close()

    async def close(self) -> None:
        """Closes the peer port, all dialers and all links. The node is told of each link that goes down."""
        self._closed = True
        self.stop_listening()
        for timer in (self._silence_timer, self._stranger_timer, self._dialing_limit):
            if timer is not None:
                timer.cancel()
        dialers = [*self._dialers.values(), *self._open_dialers(), *self._scouts]
        self._dialers.clear()
        for dialer in dialers:
            dialer.stop()
        await asyncio.gather(*(dialer.stopped() for dialer in dialers))
        self.resolver.close()
        self._abort_links()

    def _open_dialers(self) -> list[Dialer]:
        """Returns the dialers that accept any node at their address: those for the seeds, and those that `callers` returns."""
        return [*self.seeds, *(dialer for dialer, _ in self._callers.values())]

    def _abort_links(self) -> None:
        for link in list(self.links):
            link.abort()

    def _drop(self, dialer: Dialer) -> None:
        self.clear_refused(dialer)
        dialer.stop()
        stopping = self.loop.create_task(dialer.stopped())
        self._stopping.add(stopping)
        stopping.add_done_callback(self._stopping.discard)
