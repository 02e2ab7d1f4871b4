"""The layout of a same-machine cluster: names, ports and directories, all counted up from the first node.

data/dev.json       the nodes, the first port, and whether the cluster was ever complete
data/dev.lock       locked by the `ringwise dev` that runs       data/dev.sock   its socket, for `dev start N` and others
data/n1/            the directory of a node                      data/n1.log     its stderr
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

import msgspec

from ringwise.runtime.settings import CLIENT_PORT, CLUSTER_PORT, HTTP_PORT, PEER_PORT, StartError
from ringwise.wire.frame import MALFORMED

FORMAT = 1
NODES_MAX = 100
NODES = 3
HOST = "127.0.0.1"
DIRECTORY = Path("data")
DATACENTERS = ("eu", "us", "asia")
WAN_PORT_OFFSET = 2000  # a node's WAN port is its peer port plus this (dev_wan.py)


@dataclass(frozen=True)
class NodeLayout:
    number: int
    port: int
    http_port: int
    peer_port: int
    cluster_port: int
    data_dir: Path
    log: Path
    datacenter: str = ""

    @property
    def wan_port(self) -> int:
        return self.peer_port + WAN_PORT_OFFSET

    @property
    def name(self) -> str:
        return f"n{self.number}"


class ClusterState(msgspec.Struct):
    """The contents of dev.json: which nodes the cluster has, and where their ports begin."""

    format: int
    nodes: int  # the highest number of a node
    port: int
    # Every node has been a member. From then on, any node with an empty directory joins the others, even the first.
    formed: bool = False
    absent: list[int] = []  # numbers up to `nodes` that no node has (any more)
    datacenters: dict[int, str] = {}  # the data centre of each node, by its number; empty if there is only one

    @property
    def numbers(self) -> list[int]:
        return [number for number in range(1, self.nodes + 1) if number not in self.absent]


@dataclass
class Layout:
    directory: Path
    state: ClusterState

    @classmethod
    def open(
        cls, directory: Path, nodes: int | None, port: int | None, datacenters: int | None = None, replicas: int = NODES
    ) -> Layout:
        """Returns the layout that is recorded in the directory, or a new one from the options if the directory has none.

        Raises StartError if an option contradicts the recorded layout, or if the directory cannot be used. It also does so
        if a new data centre would have fewer nodes than `replicas`, because these would wait for more (T7).
        """
        if (directory / "identity").exists():
            raise StartError(f"{directory} is the directory of a single node; choose another --data-dir")
        try:
            state = msgspec.json.decode((directory / "dev.json").read_bytes(), type=ClusterState)
        except FileNotFoundError:
            state = ClusterState(FORMAT, nodes or NODES * (datacenters or 1), port or CLIENT_PORT)
            if datacenters is not None and datacenters > 1:
                if state.nodes < datacenters * replicas:
                    raise StartError(
                        f"{datacenters} data centres with {replicas} copies each need {datacenters * replicas} nodes: "
                        "raise --nodes, or lower --replicas"
                    ) from None
                state.datacenters = {
                    each: DATACENTERS[(each - 1) * datacenters // state.nodes] for each in state.numbers
                }
            if state.port + CLUSTER_PORT - CLIENT_PORT + state.nodes > 65536:
                raise StartError(f"no room for {state.nodes} nodes above port {state.port}") from None
            return cls(directory, state)
        except OSError as error:
            raise StartError(f"{directory}: {error.strerror}") from error
        except MALFORMED as error:
            raise StartError(f"{directory / 'dev.json'} is damaged: {error}") from error
        if state.format > FORMAT:
            raise StartError(f"{directory} was written by a newer version (format {state.format}, known: {FORMAT})")
        for option, asked, kept in (
            ("--nodes", nodes, len(state.numbers)),
            ("--port", port, state.port),
            ("--datacenters", datacenters, len({*state.datacenters.values()}) or 1),
        ):
            if asked is not None and asked != kept:
                made = f"{directory} holds a cluster with {option} {kept}"
                raise StartError(f"{made}; leave {option} out, or choose another --data-dir")
        return cls(directory, state)

    def save(self) -> None:
        path = self.directory / "dev.json"
        fresh = path.with_suffix(".json.new")
        fresh.write_bytes(msgspec.json.encode(self.state))
        fresh.replace(path)

    def nodes(self) -> list[NodeLayout]:
        return [self.node(number) for number in self.state.numbers]

    def free_nodes(self) -> list[NodeLayout]:
        """Returns the nodes that could be added, except those whose directories still have the data of an earlier member."""
        numbers = sorted({*range(1, NODES_MAX + 1)} - {*self.state.numbers})
        free = [self.node(number) for number in numbers]
        return [node for node in free if node.cluster_port < 65536 and not (node.data_dir / "topology").exists()]

    def add(self, number: int) -> None:
        numbers = {*self.state.numbers, number}
        if self.state.datacenters:
            self.state.datacenters[number] = self._datacenter_of(number)
        self._set_numbers(numbers)

    def _datacenter_of(self, number: int) -> str:
        """Returns the data centre of a node, or "" if there is only one. A new node gets the one with the fewest nodes."""
        names = list(self.state.datacenters.values())
        return self.state.datacenters.get(number) or min(names, key=names.count, default="")

    def remove(self, number: int) -> None:
        self.state.datacenters.pop(number, None)
        self._set_numbers({*self.state.numbers} - {number})

    def _set_numbers(self, numbers: set[int]) -> None:
        self.state.nodes = max(numbers)
        self.state.absent = sorted({*range(1, max(numbers))} - numbers)
        self.save()

    def node(self, number: int) -> NodeLayout:
        port = self.state.port + number - 1
        return NodeLayout(
            number,
            port,
            port + HTTP_PORT - CLIENT_PORT,
            port + PEER_PORT - CLIENT_PORT,
            port + CLUSTER_PORT - CLIENT_PORT,
            self.directory / f"n{number}",
            self.directory / f"n{number}.log",
            self._datacenter_of(number),
        )

    def join_address(self, node: NodeLayout) -> str | None:
        """Returns the peer address through which this node joins, or None if it founds the cluster or is its only node."""
        other = self.other(node)
        if other is None or (node.number == 1 and not self.state.formed):
            return None
        return f"{HOST}:{other.peer_port}"

    def other(self, node: NodeLayout) -> NodeLayout | None:
        return next((other for other in self.nodes() if other.number != node.number), None)
