"""Asks the other members about the connections of their clients (server/commands/connection/clients.py)."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeAlias

from ringwise.core.cluster.topology import Topology
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import Answer, AskClients, ClientsReply, Connections, NodeId, encode
from ringwise.core.peers.requests import Peers

Done: TypeAlias = Callable[[list[ClientsReply], bool], None]  # gets the answers, and whether a member gave none
After: TypeAlias = Callable[[Callable[[], None]], None]  # calls back after a request timeout


class MemberClients:
    """Asks the other members about their client connections, and answers their questions about those of this node."""

    def __init__(self, peers: Peers, topology: Topology, after_timeout: After) -> None:
        self._peers = peers
        self._topology = topology
        self._after_timeout = after_timeout
        self._answer: Callable[[Connections], tuple[int, str]] = lambda _: (0, "")

    def serve(self, answer: Callable[[Connections], tuple[int, str]]) -> None:
        """Sets the function that answers other members' questions. It gets a filter, and returns the number of this node's
        matching connections, and their lines of CLIENT LIST.
        """
        self._answer = answer

    def receive(self, link: Link, message: AskClients) -> None:
        self._peers.post(link, encode(ClientsReply(message.id, *self._answer(message.connections))))

    def ask(self, connections: Connections, done: Done) -> None:
        """Asks the members that are up. Calls `done` when all have answered, or after a request timeout."""
        peers = self._peers
        members = peers.up(self._topology.members)
        if not members:
            done([], False)
            return
        question = _Question(peers, members, done)
        frame = encode(AskClients(question.id, self._topology.epoch, connections))
        for member in members:
            peers.ask_in_background(peers.links[member], question.id, question, frame)
        self._after_timeout(question.end)


class _Question:
    def __init__(self, peers: Peers, members: list[NodeId], done: Done) -> None:
        self.id = peers.next_id()
        self._peers = peers
        self._done: Done | None = done
        self._answers: dict[NodeId, ClientsReply | None] = dict.fromkeys(members)

    def answer(self, link: Link, message: Answer) -> None:
        if isinstance(message, ClientsReply):
            self._answers[link.peer] = message
            if None not in self._answers.values():
                self.end()

    def end(self) -> None:
        done = self._done
        answers = self._answers
        self._done = None
        self._answers = {}
        for member in answers:
            self._peers.end_in_background(member, self.id)
        if done is not None:
            done([each for each in answers.values() if each is not None], None in answers.values())
