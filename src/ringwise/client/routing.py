"""The choice of a node. Times are monotonic seconds.

A client stays with one node until that fails, then goes to the next; a node that failed is asked again after a pause that
doubles with each failure, with jitter, so that a thousand clients do not come back at once. With `spread_reads`, each read goes
to a random node in the data centre of that node. Writes stay with one node, since successive writes through different
nodes can become siblings.
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Sequence, Set
from dataclasses import dataclass

PAUSE_S = 0.25  # after the first failure: a restart takes longer, a lost packet does not
PAUSE_S_MAX = 10.0
MEMBERS_AGE_S = 30.0  # after so long, a node is asked for the members again
ADDRESSES_MAX = 1024  # a reply that names more is not a cluster's

Address = tuple[str, int]
DEFAULT_PORT = 7379


@dataclass(slots=True)
class _State:
    failures: int = 0
    retry_at: float = 0.0


def parse_address(text: str) -> Address:
    """Parses `host`, `host:port` or `[v6]:port`. Raises TypeError or ValueError for anything else."""
    if not isinstance(text, str):
        raise TypeError(f"an address is a str such as 127.0.0.1:7379, not {type(text).__name__}")
    host, colon, port = text.rpartition(":")
    if not colon or text.endswith("]") or (":" in host and not host.startswith("[")):
        host, port = text, str(DEFAULT_PORT)
    host = host.removeprefix("[").removesuffix("]")
    if not host or not port.isdecimal() or not 0 < int(port) < 65536:
        raise ValueError(f"an address is host:port, not {text!r}")
    return host, int(port)


class Routing:
    """The known nodes, in the order in which they are asked: those given first, then those learned."""

    def __init__(self, addresses: Iterable[str], rng: random.Random, spread_reads: bool = False) -> None:
        if isinstance(addresses, str):
            addresses = [addresses]
        self._states: dict[Address, _State] = {parse_address(text): _State() for text in addresses}
        if not self._states:
            raise ValueError("at least one address is needed, such as 127.0.0.1:7379")
        self._given = list(self._states)
        self._current = self._given[0]
        self._rng = rng
        self.spread_reads = spread_reads
        self._neighbours: dict[Address, set[Address]] = {}  # for each node, the members in its data centre
        self._members_due = 0.0

    @property
    def addresses(self) -> list[Address]:
        return list(self._states)

    def pick(self, now: float, tried: Set[Address], spread: bool = False) -> Address | None:
        """Returns the node to ask next, or None if all are in `tried`. One that has failed recently comes last."""
        states = self._states
        current = self._current
        is_current_ready = current in states and states[current].retry_at <= now
        if is_current_ready and not spread and current not in tried:
            return current
        untried = [address for address in states if address not in tried]
        if not untried:
            return None
        ready = [address for address in untried if states[address].retry_at <= now]
        if spread and ready:
            # Another data centre is slower, and may lack the last writes of this client.
            near = self._neighbours.get(current, ready)
            return self._rng.choice([address for address in ready if address in near or address == current] or ready)
        return ready[0] if ready else min(untried, key=lambda address: states[address].retry_at)

    def failed(self, address: Address, now: float) -> None:
        """Avoids the node for a time that doubles with each failure, and makes the next call ask for the members."""
        state = self._states.get(address)
        if state is not None:
            pause = min(PAUSE_S_MAX, PAUSE_S * 2 ** min(state.failures, 10))
            state.failures += 1
            state.retry_at = now + pause * (0.5 + self._rng.random())
        self._members_due = 0.0

    def answered(self, address: Address, spread: bool = False) -> None:
        """Forgets the node's failures. Later calls go to it first, unless it has only answered a spread read."""
        if not spread:
            self._current = address
        state = self._states.get(address)
        if state is not None and state.failures:
            self._states[address] = _State()

    def pause(self, rounds: int) -> float:
        """Returns the seconds to wait before all nodes are asked once more. The pause doubles with each round, and has jitter."""
        return 0.05 * float(1 << rounds) * (0.5 + self._rng.random())

    def wants_members(self, now: float) -> bool:
        """Returns whether to ask a node for the members now. After True, it returns False until the next refresh is due."""
        if now < self._members_due:
            return False
        self._members_due = now + MEMBERS_AGE_S
        return True

    def learn(self, members: Iterable[str]) -> None:
        """Replaces the learned addresses with the members that a node has named. The addresses that the user gave always stay."""
        named = [parse_address(text) for text in members][:ADDRESSES_MAX]
        if named:
            order = dict.fromkeys([*self._given, *named])
            self._states = {address: self._states.get(address) or _State() for address in order}

    def learn_datacenters(self, asked: Address, groups: Sequence[Iterable[str]]) -> None:
        """Notes which nodes share a data centre. The first of the `groups` is that of the node `asked`, which has named them, and
        may appear there under another address.
        """
        datacenters = [set(map(parse_address, group)) for group in groups]
        neighbours = {address: members for members in datacenters for address in members}
        for address in self._given:  # such as a host name: it stays with its earlier neighbours
            earlier = self._neighbours.get(address, set())
            for members in datacenters[:1] if address == asked else filter(earlier.intersection, datacenters):
                neighbours.setdefault(address, members)
        self._neighbours = neighbours
