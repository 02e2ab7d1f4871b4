"""Nodes whose certificates are all of one authority, as those of a company's clusters are."""

import json
import signal

import redis
from click.testing import CliRunner
from harness.clients import client_of
from harness.ports import free_base
from tests.cluster import served
from tests.cluster.conftest import until
from tests.runtime.certificates import directory

from ringwise.admin.node_client import NodeClient
from ringwise.cli import cli
from ringwise.cli.jobs import document_at
from ringwise.cli.node_options import credentials


class Machine(served.Machine):
    """Each start says which lines its password files have. `stack` ends it."""

    def __init__(self, stack, cwd, name, *options, tls=True, processes=0):
        files = directory("ours")
        self.authority = files / "ca.pem" if tls else None
        secure = ["--tls-cert", files / "node.pem", "--tls-key", files / "node-key.pem", "--tls-ca", self.authority]
        identity = ["--processes", processes, "--rack", name] if processes else ["--name", name]
        options = *identity, "--membership", "local", *options, *(secure if tls else [])
        super().__init__(cwd, name, *options, port=free_base(1 + processes))
        stack.callback(self.end)

    def files(self, password="", admin=""):
        """Writes the files, with a line for each word, and returns their options."""
        options = []
        for option, words in (("password-file", password), ("admin-password-file", admin)):
            if words:
                file = self.log.with_suffix(f".{option}")
                file.write_text("\n".join(words.split()))
                options += [f"--{option}", file]
        return options

    def restart(self, password="", admin="", prefix=()):
        self.end()
        self.start(*self.files(password, admin), prefix=prefix)

    def reload(self, password="", admin=""):
        before = self.process.said().count("passwords_reloaded")
        self.files(password, admin)
        self.send_signal(signal.SIGHUP)
        self.wait_for("passwords_reloaded", before + 1)

    def is_refused(self, reason, password="", prefix=()):
        """Starts this empty node until it tells the reason. Returns whether it has stayed outside of all clusters."""
        self.launch(*self.files(password), prefix=prefix)
        until(lambda: reason in self.process.said() or " ready " in self.process.said(), reason)
        self.end()
        return " topology " not in self.process.said()

    def call(self, *words, password=None):
        tls = {"ssl": True, "ssl_ca_certs": str(self.authority)} if self.authority else {}
        with client_of(self.port, password=password, **tls) as client:
            return client.execute_command(*words)

    def reaches_all(self, password=None):
        """Waits until a write through this node gets to all owners."""

        def is_written():
            try:
                return self.call("RW.AT", "all", "SET", "probe", "1", password=password)
            except redis.ResponseError:
                return False

        until(is_written, f"{self.name} to reach all owners")

    def status(self, password=None):
        login = [
            *(["--tls-ca", self.authority] if self.authority else []),
            *(["--password", password] if password else []),
        ]
        return json.loads(
            CliRunner().invoke(cli, list(map(str, ["status", "--json", "--port", self.port, *login]))).stdout
        )

    def format(self, password=None):
        access = credentials(None, self.authority, password)
        return document_at(NodeClient("127.0.0.1", self.port, access)).format

    def lost_links(self):
        return self.process.said().count("link_down")


def pair(stack, cwd, passwords=("", ""), prefix=(), tls=True, login=None):
    """Returns two members, which both own every key."""
    n1 = Machine(stack, cwd, "n1", "--replicas", "2", "--expect", "2", tls=tls)
    n2 = Machine(stack, cwd, "n2", "--join", n1.seed, tls=tls)
    for node, password in zip((n1, n2), passwords, strict=True):
        node.restart(password, prefix=prefix)
    for node in (n1, n2):
        node.reaches_all(login)
    return n1, n2
