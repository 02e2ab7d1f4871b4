"""Real servers to import from: single ones, a Redis Cluster, and a master with Sentinels."""

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from harness import servers
from harness.servers import until

SLOTS = 16384


class Server(redis.Redis):
    """A redis-server, and a client of it. In the lines of its configuration, {spare} is another free port."""

    def __init__(self, stack, directory, *lines, sentinel=False, password=None):
        self.port = servers.free_ports([0, 1])
        self.url = f"redis://127.0.0.1:{self.port}"
        super().__init__("127.0.0.1", self.port, password=password, protocol=2, retry=Retry(NoBackoff(), 1))
        home = directory / str(self.port)
        home.mkdir()
        lines += (f"port {self.port}", "bind 127.0.0.1", f"dir {home}", f'requirepass "{password or ""}"')
        lines += () if sentinel else ('save ""', "repl-diskless-sync-delay 0")
        (home / "conf").write_text("\n".join(lines).format(spare=self.port + 1) + "\n")
        self._start = ["redis-server", str(home / "conf"), *["--sentinel"] * sentinel], home / "log"
        stack.callback(self.kill)
        self.start()

    def start(self):
        self._process = servers.Process(*self._start)
        servers.wait_until_ready(lambda: servers.ask(self.port, "PING"), self._process, "redis-server")

    def kill(self):
        self.close()
        self._process.popen.kill()
        self._process.popen.wait()

    def send_signal(self, number):
        self._process.popen.send_signal(number)

    def do(self, *words):
        return self.execute_command(*words)


class RedisCluster:
    """Three primaries, in the order of their ports, which is that of an import's scan."""

    def __init__(self, stack, directory):
        self._place = stack, directory
        self.nodes = sorted((self._server() for _ in range(3)), key=lambda node: node.port)
        for number, node in enumerate(self.nodes):
            node.do("CLUSTER", "SET-CONFIG-EPOCH", number + 1)
            node.do("CLUSTER", "ADDSLOTSRANGE", SLOTS * number // 3, SLOTS * (number + 1) // 3 - 1)
        for node in self.nodes:
            self._introduce(node)
        until(lambda: all(b"cluster_state:ok" in node.do("CLUSTER", "INFO") for node in self.nodes), "the cluster")
        self.client = stack.enter_context(redis.RedisCluster("127.0.0.1", self.nodes[1].port))

    def add_replica(self, primary):
        replica, primary_id = self._server(), primary.do("CLUSTER", "MYID")
        self._introduce(replica)
        until(lambda: primary_id in replica.do("CLUSTER", "NODES"), "the replica to join")
        replica.do("CLUSTER", "REPLICATE", primary_id)
        until(lambda: all(b"slave" in node.do("CLUSTER", "NODES") for node in self.nodes), "all to know the replica")
        until(lambda: replica.info().get("master_link_status") == "up", "the replica's copy")
        return replica

    def migrate(self, key, giver, taker, *, finish=True):
        """Moves a key, and with `finish` its whole slot."""
        slot, taker_id = giver.do("CLUSTER", "KEYSLOT", key), taker.do("CLUSTER", "MYID")
        taker.do("CLUSTER", "SETSLOT", slot, "IMPORTING", giver.do("CLUSTER", "MYID"))
        giver.do("CLUSTER", "SETSLOT", slot, "MIGRATING", taker_id)
        keys = giver.do("CLUSTER", "GETKEYSINSLOT", slot, 1000) if finish else [key]
        giver.migrate("127.0.0.1", taker.port, keys, 0, 30_000)
        for node in (taker, giver) if finish else ():
            node.do("CLUSTER", "SETSLOT", slot, "NODE", taker_id)

    def _server(self):
        return Server(*self._place, "cluster-enabled yes", "cluster-port {spare}", "cluster-node-timeout 3000")

    def _introduce(self, new):
        for node in self.nodes:
            new.do("CLUSTER", "MEET", "127.0.0.1", node.port, node.port + 1)
