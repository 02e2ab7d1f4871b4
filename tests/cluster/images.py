"""Real nodes whose data directories are copied and put back."""

import json
import shutil
import subprocess
import time
from contextlib import suppress

import redis
from click.testing import CliRunner
from tests.cluster import served
from tests.cluster.conftest import PATIENCE_S, until

from ringwise.cli import cli
from ringwise.storage.disk_mark_file import FILES, _decode

PASSWORD = "the same everywhere"
COPY = 78
POLL_S = 0.2  # A look at the status is work for all nodes.


class Machine(served.Machine):
    processes = 1

    def launch(self, *options, prefix=()):
        many = ("--processes", self.processes) if self.processes > 1 else ()
        super().launch(*self.options, *many, *options, prefix=prefix)

    def start(self, *options):
        self.launch(*options)
        self.wait_for(" ready ", self.processes)

    def expect_refusal(self, text):
        """Returns the message of a start that has been launched."""
        assert self.process.popen.wait(PATIENCE_S) == COPY, self.log.read_text()
        lines = [line for line in self.log.read_text().splitlines() if text in line and "ringwise: " in line]
        assert len(lines) == self.processes and " ready " not in self.log.read_text(), self.log.read_text()
        return lines[0]

    def ask(self, *words):
        """Repeats the command while a loaded machine makes it fail."""
        password, replies = PASSWORD if "--password-file" in self.options else None, []

        def is_answered():
            with (
                suppress(redis.ResponseError),
                redis.Redis(port=self.port, password=password, decode_responses=True) as client,
            ):
                replies.append(client.execute_command(*words))
            return replies

        until(is_answered, f"{self.name} answers {words[:3]}")
        return replies[0]

    def status(self):
        password = ["--password", PASSWORD] if "--password-file" in self.options else []
        time.sleep(POLL_S)
        result = CliRunner().invoke(cli, ["status", "--json", "--port", str(self.port), *password])
        return (
            json.loads(result.stdout) if result.exit_code in (0, 3) else {"attention": [result.output], "members": []}
        )

    def attention(self, text):
        """Returns the line of `status` with this text, and the next step."""
        return served.attention_in(self.status, text)

    def put_back(self, image):
        """Does what the snapshot of a file system does, so the file `original` fits the identity."""
        self.end()
        shutil.rmtree(self.data, ignore_errors=True)
        copy(image, self.data)
        for original in self.data.rglob("original"):
            identity = original.with_name("identity").stat()
            original.write_text(f"{identity.st_ino} {identity.st_ctime_ns}")

    def take_image(self):
        """Stops the node for it."""
        assert self.end() == 0
        image = copy(self.data, self.data.with_suffix(".image"))
        self.start()
        return image


def copy(source, target):
    subprocess.run(["cp", "-a", source, target], check=True)
    return target


def lineages(directory):
    """Returns those of the members in a directory, by their ids. A file that is being written is left out."""
    found = {}
    for path in directory.rglob(FILES[0]):
        if (lineage := _decode(path.read_bytes())) is not None:
            found[bytes.fromhex(json.loads(path.with_name("identity").read_text())["node"])] = lineage
    return found


def until_outdated(image, *peers):
    """Waits until the disks of these nodes have later disk marks than the image."""

    def knows(peer):
        own = lineages(peer.data).values()
        pairs = [(mine, member, old) for mine in own for member, old in lineages(image).items()]
        return pairs and not any(mine.accepts(member, old) for mine, member, old in pairs)

    until(lambda: all(map(knows, peers)), "later marks are stored")


def until_linked(nodes):
    count = sum(node.processes for node in nodes)

    def are_linked():
        status = nodes[0].status()
        whole = [each for each in status["members"] if each["members_up"] == count and not each["filling"]]
        return len(whole) == count and not status["change"]

    until(are_linked, "all members have their links")


def until_healthy(nodes):
    until_linked(nodes)
    until(lambda: not nodes[0].status()["attention"], "nothing needs attention")


def cluster_of(machine, *options, prefix="n", processes=1):
    """Returns three machines that have made disk marks. The last one has so many processes."""
    first = machine(f"{prefix}1", "--name", "n1", *options)
    second = machine(f"{prefix}2", "--name", "n2", "--join", first.seed, *options)
    third = machine(f"{prefix}3", *(("--name", "n3") if processes == 1 else ()), "--join", first.seed, *options)
    third.processes = processes
    nodes = [first, second, third]
    for node in nodes:
        node.start()
    until_linked(nodes)
    until(
        lambda: all(sum(bool(each.runs) for each in lineages(node.data).values()) == node.processes for node in nodes),
        "marks",
    )
    return nodes


def machines_in(tmp_path):
    """Yields a function that makes machines, and then ends them."""
    machines = []

    def make(name, *options):
        machines.append(Machine(tmp_path, name, "--membership", "local", *options))
        return machines[-1]

    yield make
    for each in machines:
        each.end()
