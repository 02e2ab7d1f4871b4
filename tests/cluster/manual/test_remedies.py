"""Does what `ringwise status` and refusals to start say, until the cluster is healthy."""

import errno
import json
import shutil
import signal
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
import redis
from click.testing import CliRunner
from harness.servers import BenchmarkError
from redis.backoff import NoBackoff
from redis.retry import Retry
from tests.cluster import served
from tests.cluster.backup_commands import ringwise
from tests.cluster.conftest import PATIENCE_S, Cluster, until
from tests.runtime.certificates import directory as certificates

from ringwise.cli import cli
from ringwise.cli.authority import make_certificate
from ringwise.storage.log.entries import header

pytestmark = pytest.mark.long

POLL_S = 0.2  # between two looks at the status, which is work for all nodes
VALUES = {f"k{number}": f"v{number}" for number in range(50)}


class Machine(served.Machine):
    def lose(self):
        self.end(signal.SIGKILL)
        shutil.rmtree(self.data)

    def lose_log(self):
        self.end(signal.SIGKILL)
        for file in self.data.glob("commit-*.log"):
            file.unlink()

    def client(self, **options):
        return redis.Redis(port=self.port, decode_responses=True, retry=Retry(NoBackoff(), 0), **options)

    def write(self, **values):
        with self.client() as client:
            for key, value in values.items():
                client.execute_command("RW.AT", "all", "SET", key, value)

    def values(self):
        with self.client() as client:
            return {key: client.execute_command("RW.AT", "all", "GET", key) for key in client.keys("*")}


@pytest.fixture
def machine(tmp_path):
    machines = []

    def make(name, *options):
        machines.append(Machine(tmp_path, name, "--membership", "local", *options))
        return machines[-1]

    yield make
    for each in machines:
        each.end()


@pytest.fixture
def three(machine):
    n1 = machine("n1", "--name", "n1")
    n1.start()
    others = [machine(name, "--name", name, "--join", n1.seed) for name in ("n2", "n3")]
    for each in others:
        each.start()
    expect_healthy(n1)
    n1.write(**VALUES)
    return n1, *others


def status(asked, *options):
    time.sleep(POLL_S)
    result = CliRunner().invoke(cli, ["status", "--json", "--port", str(asked.port), *map(str, options)])
    return json.loads(result.stdout) if result.exit_code in (0, 3) else {"attention": [result.output], "members": []}


def attention(asked, text, *options):
    """Returns the line of `status` with this text, and the next step."""
    return served.attention_in(lambda: status(asked, *options), text)


def expect_healthy(asked, *options, members=3):
    seen = {}

    def is_healthy():
        seen.update(status(asked, *options))
        whole = [each for each in seen["members"] if each["members_up"] == members and not each["filling"]]
        return not seen["attention"] and not seen["change"] and len(whole) == members

    try:
        until(is_healthy, "a healthy cluster")
    except BenchmarkError as error:
        raise AssertionError(seen) from error


def follow(told, command, *options, code=0):
    """Runs a command that the message names."""
    assert f"ringwise {command}" in told, told
    return ringwise(*command.split(), *options, code=code)


# -- members that are down


def test_a_member_is_started_again_or_replaced(three):
    n1, n2, n3 = three
    n3.end(signal.SIGKILL)
    assert "start n3 on its own directory" in attention(n1, "n3 does not answer")
    n3.start()
    expect_healthy(n1)

    n3.end(signal.SIGKILL)
    old = n3.data.rename(n3.data.with_name("old"))
    assert "start this one with --name n3" in n3.refusal("--name", "n4")
    shutil.rmtree(n3.data)
    n3.launch()
    n3.wait_for("if that is lost for good, 'ringwise status'")
    assert "belongs to another data directory" in attention(n3, "in no cluster yet")
    assert "ringwise replace n3" in attention(n1, "n3 is back with an empty directory")
    n3.lose()
    follow(attention(n1, "n3 does not answer"), "replace n3", "--port", n1.port)
    assert "start n3 on an empty directory, with --join" in attention(n2, "n3 was given up for lost")
    n3.start()
    expect_healthy(n1)

    n3.end()
    assert "was replaced" in (told := n3.refusal("--data-dir", old, code=78)) and f"{old} can be removed" in told
    n3.start()
    expect_healthy(n1)
    assert n3.values() == VALUES


def test_a_member_that_has_founded_its_own_cluster_joins_again(three):
    n1, _, n3 = three
    n3.lose()
    options, n3.options = n3.options, ["--name", "n3", "--membership", "local"]
    n3.start()
    assert "stop what runs at the address of n3" in attention(n1, "on an empty disk without --join")
    n3.lose()
    follow(attention(n1, "n3 does not answer"), "replace n3", "--port", n1.port)
    n3.start(*options)
    expect_healthy(n1)
    assert n3.values() == VALUES


def test_a_member_that_was_given_up_by_mistake_is_stopped(three, machine):
    n1, _, n3 = three
    n3.end()
    follow(attention(n1, "n3 does not answer"), "replace n3", "--port", n1.port)
    n3.start()
    attention(n1, "n3 was given up for lost, and is up")
    new = machine("new", "--name", "n3", "--join", n1.seed)
    new.launch()
    new.wait_for("stop it, if this directory is to take its place")
    n3.end()
    expect_healthy(n1)
    assert new.values() == VALUES


def test_two_of_three_are_lost(three):
    n1, n2, n3 = three
    at = "--port", n1.port
    assert "nothing to recover" in ringwise("recover", *at)
    n3.end(signal.SIGKILL)
    old = n3.data.rename(n3.data.with_name("old"))
    n2.lose()
    told = attention(n1, "n2, n3 cannot be replaced")
    for command in (["replace", "n2"], ["remove", "n2"], ["leave", "n2"]):
        assert "ringwise status" in ringwise(*command, *at, code=1)
    n2.launch()
    n2.wait_for("if they are lost for good, 'ringwise status'")

    for answer in ("n\n", "\n", ""):
        asked = CliRunner().invoke(cli, ["recover", *map(str, at)], input=answer)
        assert asked.exit_code == 130 and "nothing was changed" in asked.output and "16,384 of 16,384" in asked.output
    assert "goes on with n1" in follow(told, "recover", "--yes", *at)
    n1.write(after="recovery")
    # While the empty n2 is admitted and has no link yet, the next step is about that link.
    until(lambda: "start more nodes with --join" in attention(n1, "under-replicated"), "the advice to add nodes")
    assert "n3 was removed" in n3.refusal("--data-dir", old, code=78)
    n3.start()
    expect_healthy(n1)
    assert n2.values() == {**VALUES, "after": "recovery"}


def test_a_lost_data_centre_is_removed(machine):
    eu = machine("eu", "--datacenter", "eu", "--replicas", "1")
    eu.start()
    us = machine("us", "--join", eu.seed, "--name", "us")
    assert "start this node with --datacenter eu" in us.refusal()
    us.start("--datacenter", "us")
    expect_healthy(eu, members=2)
    eu.write(**VALUES)
    us.end()
    assert "start it with --datacenter us" in us.refusal("--datacenter", "asia")
    us.start("--datacenter", "us")
    expect_healthy(eu, members=2)
    eu.lose()
    told = attention(us, "data centre eu cannot be reached")
    assert "use --force" in follow(told, "remove --datacenter eu", "--port", us.port, code=1)
    follow(told, "remove --datacenter eu --force", "--port", us.port)
    expect_healthy(us, members=1)
    assert us.values() == VALUES


def draw_ids(*nodes):
    """Returns the ids that one client of each node gets by INCR, all at once. A node that is in no cluster gives none."""

    def draw(node):
        with node.client() as client:
            try:
                return [client.incr("id") for _ in range(100)]
            except redis.RedisError as error:
                assert "in no cluster yet" in str(error)
                return []

    with ThreadPoolExecutor(len(nodes)) as pool:
        return sorted(number for ids in pool.map(draw, nodes) for number in ids)


def test_a_mistyped_data_centre_gives_no_id_twice(machine):
    n1 = machine("n1", "--datacenter", "eu")
    n1.start()
    n2, n3, n4 = (machine(name, "--join", n1.seed) for name in ("n2", "n3", "n4"))
    for each in (n2, n3):
        each.start("--datacenter", "eu")
    expect_healthy(n1)
    n1.write(**VALUES)
    n4.launch("--datacenter", "eu1")
    until(lambda: " ready " in n4.log.read_text() or "eu1 has 1 of 3" in n4.log.read_text(), "the answer to n4")
    until(lambda: not status(n1)["change"], "the end of any moves")
    ids = draw_ids(n1, n2, n3, n4)
    assert len(set(ids)) == len(ids) == 300
    for asked in (n2, n4):
        assert "restart them with --datacenter eu" in attention(asked, "eu1 has 1 of 3 nodes")
    n4.end()
    assert "start this node with --datacenter eu" in n4.refusal("--datacenter", "EU")
    n4.start("--datacenter", "eu")
    expect_healthy(n1, members=4)
    assert draw_ids(n1, n2, n3, n4) == list(range(301, 701))


def test_a_small_data_centre_is_let_in(machine):
    eu = machine("eu", "--datacenter", "eu", "--replicas", "2")
    eu.start()
    second = machine("second", "--datacenter", "eu", "--join", eu.seed)
    second.start()
    expect_healthy(eu, members=2)
    eu.write(**VALUES)
    us = machine("us", "--datacenter", "us", "--join", eu.seed)
    us.launch()
    follow(attention(second, "us has 1 of 2 nodes"), "bucket set 0 --n eu=2,us=1", "--port", second.port)
    expect_healthy(eu)
    assert us.values() == VALUES


def test_a_partition_is_healed(tmp_path):
    with Cluster(tmp_path) as cluster:
        cluster.command("dev", "partition", "2")
        assert "is not lost" in cluster.command("recover", "--yes", "--port", str(cluster.port + 1), code=1)
        follow(attention(cluster, "n2 is cut off"), "dev heal", "--data-dir", tmp_path / "data")
        expect_healthy(cluster)


# -- lost files


def test_a_node_without_its_log_is_filled_by_the_others(three):
    n1, _, n3 = three
    n3.lose_log()
    told = n3.refusal()
    assert "nothing need be lost" in follow(told, f"recover --data-dir {n3.data}", "--yes", code=1)
    follow(told, "replace n3", "--port", n1.port)
    shutil.rmtree(n3.data)
    n3.start()
    expect_healthy(n1)
    assert n3.values() == VALUES


def test_the_last_node_goes_on_without_its_log(three):
    n1, n2, n3 = three
    with n1.client() as client:
        client.save()
    n1.write(late="only in the log")
    assert "stop it first" in ringwise("recover", "--data-dir", n1.data, code=1)
    n1.lose_log()
    n2.lose()
    n3.lose()
    assert "ringwise recover --data-dir" in ringwise("check", n1.data, code=3)
    told = follow(n1.refusal(), f"recover --data-dir {n1.data}", "--yes")
    assert "n1 loses its writes since 20" in told
    assert "nothing to recover" in ringwise("recover", "--data-dir", n1.data)
    n1.start()
    follow(told, "recover", "--yes", "--port", n1.port)
    n2.start()
    n3.start()
    expect_healthy(n1)
    assert n3.values() == VALUES


def test_a_damaged_log_is_kept_up_to_the_damage(machine):
    alone = machine("alone", "--replicas", "1", "--sync", "batch")
    alone.start()
    alone.write(**VALUES, damaged="a flipped bit", later="1", last="2")
    alone.end()
    segment = max(alone.data.glob("commit-*.log"), key=lambda file: file.stat().st_size)
    segment.write_bytes(segment.read_bytes().replace(b"a flipped bit", b"a flipped bis"))
    follow(alone.refusal(), f"recover --data-dir {alone.data}", "--yes")
    alone.start()
    alone.write(after="recovery")
    alone.end(signal.SIGKILL)
    alone.start()
    expect_healthy(alone, members=1)
    assert alone.values() == {**VALUES, "after": "recovery"}


def test_a_log_from_which_a_sector_is_cut_out_is_damaged(machine):
    alone = machine("alone", "--replicas", "1", "--sync", "batch")
    alone.start()
    with alone.client() as client:
        for number in range(500):
            client.set(f"key{number}", "x" * 100)
    alone.end(signal.SIGKILL)
    segment = max(alone.data.glob("commit-*.log"), key=lambda file: file.stat().st_size)
    whole = segment.read_bytes()
    segment.write_bytes(whole[:4096] + whole[4608:])
    assert f"{segment.name} is damaged" in ringwise("check", alone.data, code=3)
    assert "loses its writes since" in follow(alone.refusal(), f"recover --data-dir {alone.data}", "--yes")
    alone.start()
    with alone.client() as client:
        assert client.exists("key0") and not client.exists("key499")


def test_the_last_node_without_its_records_is_restored(machine, tmp_path):
    alone = machine("alone", "--replicas", "1")
    alone.start()
    alone.write(**VALUES)
    ringwise("backup", "--download", tmp_path / "vault", "--port", alone.port)
    alone.end()
    shutil.rmtree(alone.data / "engine")
    assert "restore a backup" in alone.refusal()
    assert "restore a backup" in ringwise("recover", "--data-dir", alone.data, code=1)
    shutil.rmtree(alone.data)
    alone.start()
    ringwise("restore", tmp_path / "vault", "--port", alone.port)
    expect_healthy(alone, members=1)
    assert alone.values() == VALUES


# -- credentials and limits


def test_a_member_gets_the_credentials_of_the_others(machine, tmp_path):
    for name, text in (("ours", "secret"), ("theirs", "other"), ("both", "other\nsecret")):
        (tmp_path / name).write_text(text)
    login = "--password-file", tmp_path / "ours"
    n1 = machine("n1", "--replicas", "2", *login)
    n1.start()
    n2 = machine("n2", "--join", n1.seed, *login)
    n2.start()
    expect_healthy(n1, *login, members=2)
    n2.end()
    n2.start("--password-file", "theirs")
    assert "the same credentials" in attention(n1, "n2 refuses to tell its state", *login)
    assert "a member needs the same credentials" in attention(n1, "without the cluster's credentials", *login)
    n2.end()
    n2.start("--admin-password-file", "theirs")
    assert "credentials" in attention(n1, "has no link to it", *login)
    n2.end()
    n2.start("--password-file", "both")
    expect_healthy(n1, *login, members=2)

    (tmp_path / "both").write_text("")
    n2.send_signal(signal.SIGHUP)
    assert "fix the file, and send the node SIGHUP again" in attention(n1, "earlier passwords", *login)
    (tmp_path / "both").write_text("secret")
    n2.send_signal(signal.SIGHUP)
    expect_healthy(n1, *login, members=2)


def tls(name="node", key=None, directory=None):
    files = directory or certificates("ours")
    return [
        "--tls-cert",
        files / f"{name}.pem",
        "--tls-key",
        files / f"{key or name}-key.pem",
        "--tls-ca",
        files / "ca.pem",
    ]


def test_a_certificate_is_renewed(machine, tmp_path):
    files = shutil.copytree(certificates("ours"), tmp_path / "tls")
    make_certificate(files, "short", ["127.0.0.1"], timedelta(days=2))
    alone, trust = machine("alone", "--replicas", "1"), ["--tls-ca", files / "ca.pem"]
    alone.start(*tls("short", directory=files))
    assert "put a new one in its place, with its key" in attention(alone, "is valid until", *trust)
    for suffix in (".pem", "-key.pem"):
        shutil.copy(files / f"node{suffix}", files / f"short{suffix}")
    alone.send_signal(signal.SIGHUP)  # instead of the minute
    expect_healthy(alone, *trust, members=1)


def test_a_node_gets_more_files(machine):
    n1 = machine("n1", "--replicas", "2")
    n1.start()
    n2 = machine("n2", "--join", n1.seed)
    assert "raise 'ulimit -n'" in n2.refusal(prefix=["prlimit", "--nofile=64"])
    n2.start(prefix=["prlimit", "--nofile=512"])
    idle = [socket.create_connection(("127.0.0.1", n2.port)) for _ in range(512)]

    def is_full():
        """An earlier client may have left after these were refused."""
        idle.append(socket.create_connection(("127.0.0.1", n2.port)))
        return any("n2 refuses more clients: let some close idle" in each for each in status(n1)["attention"])

    try:
        until(is_full, "n2 refuses more clients")
    finally:
        for each in idle:
            each.close()
    expect_healthy(n1, members=2)


# -- options and directories

PASSWORD_FILES = {
    "good": b"secret",
    "empty": b"",
    "binary": b"\x80\x81\x82",
    "long": b"x" * 5_000,
    "no hash": b"$argon2id$nonsense",
}
GOOD = ["--password-file", "good"]


@pytest.mark.parametrize(
    ("wrong", "text", "right"),
    [
        (["--cluster-port", "{port}"], "the four ports must differ", []),
        (["--port", "65000"], "choose one with --cluster-port", []),
        (["--host", "b\u00fccher"], "is no address", ["--host", "localhost"]),
        (["--host", "a..b"], "cannot listen on --host", ["--host", "127.0.0.1"]),
        (["--advertise", "0.0.0.0"], "to listen there, say --host", ["--advertise", "127.0.0.1"]),
        (
            ["--advertise-clients", "127.0.0.1:65000"],
            "choose one with --advertise-http-port",
            ["--advertise-clients", "127.0.0.1:{port}", "--advertise-http-port", "80"],
        ),
        (["--name", "n" * 65], "1 to 64 letters", ["--name", "n" * 64]),
        (["--password-file", "absent"], "No such file", GOOD),
        (["--password-file", "empty"], "it takes 1 to 8", GOOD),
        (["--password-file", "binary"], "--password-file binary", GOOD),
        (["--password-file", "long"], "a password has at most", GOOD),
        (["--password-file", "no hash"], "begins like an argon2 hash", GOOD),
        (["--admin-password-file", "absent"], "--admin-password-file absent", ["--admin-password-file", "good"]),
        (lambda: tls()[:2], "TLS needs all of", tls),
        (lambda: tls("absent"), "cannot read", tls),
        (lambda: tls("node", "nowhere"), "do not fit together", tls),
        (lambda: tls("expired"), "other members would refuse", tls),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_an_option_is_corrected(machine, tmp_path, wrong, text, right):
    for name, content in PASSWORD_FILES.items():
        (tmp_path / name).write_bytes(content)
    alone = machine("alone", "--replicas", "1")
    wrong, right = (
        [str(word).format(port=alone.port) for word in (each() if callable(each) else each)] for each in (wrong, right)
    )
    alone.launch(*wrong)
    assert alone.process.popen.wait(PATIENCE_S) in (1, 2) and text in alone.log.read_text().splitlines()[-1]
    alone.start(*right)
    login = ["--password-file", tmp_path / "good"] if right == GOOD else right[-2:] if "--tls-ca" in right else []
    expect_healthy(alone, *login, members=1)


def test_a_node_gets_a_port_and_a_directory_of_its_own(machine, tmp_path):
    n1, other = machine("n1", "--replicas", "2"), machine("other", "--name", "n2")
    n1.start()
    n2 = machine("n2", "--name", "n2", "--join", n1.seed)
    assert "choose another --http-port" in n2.refusal("--http-port", n1.port + 1000)
    assert "needs one of its own" in n2.refusal("--data-dir", n1.data)
    (tmp_path / "photos").mkdir()
    (tmp_path / "photos/cat.jpg").touch()
    assert "belongs to another program" in n2.refusal("--data-dir", "photos")
    (tmp_path / "photos/identity").write_text("Jane")
    assert "is not from Ringwise" in n2.refusal("--data-dir", "photos")
    assert "cannot be used" in n2.refusal("--data-dir", "photos/cat.jpg/data")
    other.start()
    other.end()
    assert "another cluster" in n2.refusal("--data-dir", other.data)
    assert "belongs to node n2, not to n3" in n2.refusal("--data-dir", other.data, "--name", "n3")
    assert "the name n1 belongs to another data directory" in n2.refusal("--data-dir", "twin", "--name", "n1")
    n2.start()
    expect_healthy(n1, members=2)


def test_a_directory_is_given_back_to_its_version(machine):
    alone = machine("alone", "--replicas", "1")
    alone.start()
    alone.write(**VALUES)
    alone.end()
    file = alone.data / "identity"
    own = file.read_bytes()
    file.write_text(json.dumps({**json.loads(own), "format": 99}))
    assert "start it with the version that wrote it; nothing was changed" in alone.refusal()
    file.write_bytes(own)  # to the version that wrote them, these files are as good as these are to this one
    segment = max(alone.data.glob("commit-*.log"), key=lambda file: file.stat().st_size)
    log, end = segment.read_bytes(), json.loads(own)["clean"]
    segment.write_bytes(log + header(b"of the future", end, end) + b"of the future")
    assert "keep the directory, and start it with the version that wrote it" in alone.refusal()
    assert "keep the directory" in ringwise("recover", "--data-dir", alone.data, "--yes", code=1)
    segment.write_bytes(log)
    alone.start()
    expect_healthy(alone, members=1)
    assert alone.values() == VALUES


FAILING_DISK = """
import os, sys
from ringwise import cli
from ringwise.storage.disk import OsDisk
number = int(sys.argv[1])
def fail(*_):
    raise OSError(number, os.strerror(number))
OsDisk.open_append, sys.argv = fail, sys.argv[2:]
cli.main()
"""


def test_a_start_that_the_system_fails_does_no_harm(machine):
    """These errors are planted, because no test can give a directory a quota."""
    alone = machine("alone", "--replicas", "1")
    alone.start()
    alone.write(**VALUES)
    alone.end()
    for number, remedy in (
        (errno.EDQUOT, "raise the quota"),
        (errno.EMFILE, "raise 'ulimit -n'"),
        (errno.EIO, "check the disk of"),
        (errno.EAGAIN, "a directory of its own"),
    ):
        assert remedy in alone.refusal(prefix=[sys.executable, "-c", FAILING_DISK, number])
    alone.start()
    expect_healthy(alone, members=1)
    assert alone.values() == VALUES


def test_the_number_of_processes_changes(machine):
    host = machine("host", "--replicas", "1")
    host.start()
    host.write(**VALUES)
    host.end()
    assert f"move all that is in it to {host.data / 'p1'}" in host.refusal("--processes", "2")
    moved = host.data.rename(host.data.with_name("moved"))
    host.data.mkdir()
    moved.rename(host.data / "p1")
    assert "must differ" in host.refusal("--processes", "2", "--cluster-port", host.port + 2001)
    host.start("--processes", "2")
    expect_healthy(host, members=2)
    host.end()
    assert "use this option again" in host.refusal()
    told = host.refusal("--processes", "1")
    assert "start it with --processes 2" in told
    host.start("--processes", "2")
    expect_healthy(host, members=2)
    follow(told, "leave n2", "--port", host.port)
    expect_healthy(host, members=1)
    host.wait_for(" left ")
    host.end()
    host.start("--processes", "1")
    expect_healthy(host, members=1)
    assert host.values() == VALUES
