"""Runs each command of a `ringwise` program against real nodes, and checks what it has done."""

import json
import re
import subprocess
from contextlib import ExitStack

from harness import servers
from harness.dev_cluster import DevCluster
from tests.cluster.conftest import PATIENCE_S, RINGWISE, until


class Tour:
    """`program` has the words that start the command line, and `server` is the program of the nodes."""

    def __init__(self, directory, program, server=RINGWISE):
        self.directory, self.program, self.server = directory, [*map(str, program)], str(server)
        self.port = 0
        self.seen = set()
        self.commands = set(re.findall(r"^  (\w+)  ", self.run("--help").partition("Commands:")[2], re.MULTILINE))

    def run(self, line, code=0, stdin=b""):
        """Returns stdout and stderr. `code`: None accepts any."""
        self.seen.add(line.split()[0])
        done = subprocess.run(
            [*self.program, *line.split()], cwd=self.directory, input=stdin, capture_output=True, timeout=PATIENCE_S
        )
        assert code in (None, done.returncode) and b"Traceback" not in done.stderr, (
            f"{line}: {done.stderr} {done.stdout[-999:]}"
        )
        self.stdout = done.stdout
        return (done.stdout + done.stderr).decode(errors="replace")

    def ask(self, line, code=0):
        return self.run(f"{line} --port {self.port}", code)

    def info(self, name):
        return re.search(rf"^{name}:(\S*)", servers.ask(self.port, "INFO", "ringwise"), re.MULTILINE)[1]

    def start(self, stack, name, nodes, *more):
        cluster = DevCluster(self.directory, "--data-dir", name, *more, nodes=nodes, program=self.server)
        self.port = stack.enter_context(cluster).port

    def all(self):
        """`serve` asks no cluster, and is left out."""
        with ExitStack() as stack:
            self.start(stack, "data", 4)
            self.keys_and_buckets()
            self.reports()
            self.files()
            self.autoscale()
            self.moves()
            self.losses()
        self.restore(self.directory / "saved")
        assert self.commands - self.seen == {"serve"}

    def keys_and_buckets(self):
        self.ask("bucket create carts --policy lww")
        self.ask("bucket set carts --ttl 9000")
        assert "lww" in self.ask("bucket show carts") and "carts" in self.ask("bucket list")
        self.ask("bucket drop carts --yes")
        assert "carts (dropped)" in self.ask("undo --list") and "bucket carts" in self.ask("undo --yes")
        self.ask("bucket drop carts --yes")
        for key in ("kept", "gone"):
            self.ask(f"put {key} apples")
        self.ask("delete gone")
        assert "apples" in self.ask("get kept") and servers.ask(self.port, "GET", "gone") is None
        self.ask("user set reader +get")
        assert "user reader" in self.ask("user list")
        self.ask("user remove reader")
        self.ask("events Ex")
        assert "xE" in servers.ask(self.port, "CONFIG", "GET", "notify-keyspace-events")

    def reports(self):
        assert "n4" in self.ask("status", code=None) and "n4" in self.ask("ring")
        assert "kept" in self.ask("explain kept")
        self.ask("repair --watch")
        self.ask("hot")

    def files(self):
        assert "n4" in self.ask("compact") and "n4" in self.ask("backup saved")
        assert "complete" in self.run("backups saved")
        assert "n4" in self.ask("backup fetched --download")
        self.ask("backup -")
        (self.directory / "streamed.tar").write_bytes(self.stdout)
        self.ask("export keys.jsonl")
        assert servers.ask(self.port, "DEL", "kept") == 1
        self.ask("import keys.jsonl")
        assert servers.ask(self.port, "GET", "kept") == "apples"
        assert "--tls-ca" in self.run("certs tls") and "$argon2" in self.run("password", stdin=b"secret\n")

    def autoscale(self):
        self.seen.add("autoscale")
        words = f"autoscale --min 3 --max 5 --dry-run --json --interval-s 0.5 --port {self.port}".split()
        with subprocess.Popen([*self.program, *words], cwd=self.directory, stdout=subprocess.PIPE) as process:
            try:
                assert json.loads(process.stdout.readline())["action"] == "wait"
            finally:
                process.terminate()

    def moves(self):
        """At a key a second, the change is still under way when it is aborted."""
        assert "would move" in self.ask("plan --add 1")
        assert "few sets of owners already" in self.ask("regroup", code=1)
        assert "healing is off" in self.ask("heal")
        assert "there is no member n9" in self.ask("rack a n9", code=1)
        servers.ask(self.port, "MSET", *map(str, range(6_000)), timeout_seconds=PATIENCE_S)
        for line in ("pace 1", "leave n4", "weight n1 1.1", "abort", "pace 50000"):
            self.ask(line)
        assert re.search(r"^n4 +up", self.ask("status --watch", code=None), re.MULTILINE)

    def losses(self):
        self.stop(4)
        assert "place of n4 is free" in self.ask("replace n4")
        assert "n4 is no member" in self.ask("remove n4")
        self.stop(3)
        assert "goes on with n1, n2" in self.ask("recover --yes")

    def stop(self, last):
        self.run(f"dev stop {last}")
        until(lambda: int(self.info("members_up")) == last - 1, f"n{last} to be down")

    def restore(self, backup):
        self.run(f"check {backup}")
        with ExitStack() as stack:
            self.start(stack, "restored", 1)
            assert "restored" in self.ask(f"restore {backup}")
            assert servers.ask(self.port, "DBSIZE") > 0
