"""Runs `ringwise` against real nodes in this process. The command's sockets lead to their sessions."""

from concurrent.futures import Future, ThreadPoolExecutor

from click.testing import CliRunner
from tests.core.nodes import Cluster
from tests.server.fake import Connection
from tests.server.racing import encoded, parsed

from ringwise.cli import cli
from ringwise.server.connection.clients import Clients

TICKS_MAX = 1_000  # for a reply


def run_at_once(_pool, work, *given, **named):
    """A node and its fibers belong to one thread."""
    future = Future()
    try:
        future.set_result(work(*given, **named))
    except Exception as error:
        future.set_exception(error)
    return future


class Socket:
    def __init__(self, site, node):
        self.site, self.node = site, node
        self.connection = Connection(node, site.clients.setdefault(node.id, Clients()))
        self.received = b""

    def sendall(self, data):
        self.site.begin(self.node)
        self.received += self.connection.send(bytes(data))

    def recv(self, _size=0):
        for tick in range(TICKS_MAX):
            self.site.run()
            data, self.received = self.received + self.connection.settle(), b""
            if data:
                return data
            if tick > 3:
                self.site.pass_time(10)
        raise TimeoutError

    def close(self, *_):
        """There is nothing to close, or to set."""

    settimeout = setsockopt = close


class Site(Cluster):
    """`listening` has the node that answers at each port. The first node is asked."""

    def __init__(self, monkeypatch, *arguments):
        super().__init__(*arguments)
        self.clients = {}
        self.listening = {port: node for node in self.nodes for port in self.ports_of(node)}
        for _ in range(20):  # gossip finds all members
            self.pass_time(100)
        monkeypatch.setattr(ThreadPoolExecutor, "submit", run_at_once)
        monkeypatch.setattr("socket.create_connection", self._connect)
        monkeypatch.setattr("ringwise.client.backends.blocking.Connection.reusable", lambda _: True)

    @staticmethod
    def ports_of(node):
        return {node.member.port, node.member.cluster_port} - {0}

    def _connect(self, address, *_):
        if address[1] not in self.listening:
            raise ConnectionRefusedError(111, "Connection refused")
        return Socket(self, self.listening[address[1]])

    def close_ports(self, node):
        for port in self.ports_of(node):
            del self.listening[port]

    def kill(self, number):
        self.close_ports(self.nodes[number])
        return self.die(number)

    def ask(self, line, number=0):
        """The reply to the last of some commands, which are written as in tests/server/racing.py."""
        socket, data = Socket(self, self.nodes[number]), b""
        socket.sendall(encoded(line))
        while len(parsed(data)) <= line.count(";"):
            data += socket.recv()
        return parsed(data)[-1]

    def ringwise(self, *words, port=0, **options):
        return CliRunner().invoke(cli, [*words, "--port", str(port or self.nodes[0].member.port)], **options)
