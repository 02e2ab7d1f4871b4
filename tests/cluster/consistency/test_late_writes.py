"""A write that its client has given up hides no later one, and one whose client still reads is not lost (R22)."""

import http.client
import select
import socket
import time
from contextlib import ExitStack

import pytest
import redis
from tests.cluster.conftest import Cluster, until
from tests.server.fake import request

PAUSE_S = 1.5
MEMBERS = 50_000
LATER = {("SET", "new"): "new", ("DEL",): None}


@pytest.fixture(scope="module")
def five(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("five"), nodes=5) as cluster:
        yield cluster


@pytest.fixture
def cluster(five):
    """Each node is up for all others."""
    clients = [five.client(node) for node in five.ports]
    until(lambda: all(each.info("ringwise")["members_up"] == 5 for each in clients), "all members are up")
    yield five
    five.resume()
    for each in clients:
        each.close()


def explained(client, key):
    return client.execute_command("RW.EXPLAIN", key)["owners"]


def keys_where(cluster, prefix, count, fits):
    """Returns keys with the value "first" whose list of owners fits."""
    with cluster.client(1) as client:
        names = (f"{prefix}:{number}" for number in range(10_000))
        found = (key for key in names if fits([int(each["node"][1:]) for each in explained(client, key)]))
        keys = [next(found) for _ in range(count)]
        for key in keys:
            client.execute_command("RW.AT", "all", "SET", key, "first")
    return keys


def connect(cluster, node):
    return socket.create_connection(("127.0.0.1", cluster.ports[node]), timeout=30)


def write_again(cluster, node, keys):
    """Returns what each key has to show."""
    expected = {}
    with cluster.client(node) as client:
        for at, key in enumerate(keys):
            (name, *arguments), expected[key] = [*LATER.items()][at % len(LATER)]
            until(lambda: succeeds(client, name, key, *arguments), f"{key} is written")  # noqa: B023
    return expected


def succeeds(client, *words):
    try:
        client.execute_command(*words)
    except redis.ResponseError:
        return False
    return True


def shown(cluster, node, keys):
    """Reads the keys through `node`, behind all that this node still had for them."""
    with cluster.client(node) as client:
        until(lambda: all(succeeds(client, "RW.AT", "all", "PERSIST", key) for key in keys), "all owners answer")
        return {key: client.execute_command("RW.AT", "all", "GET", key) for key in keys}


def send_during_a_pause(cluster, stack, keys):
    """Stops n1, and sends it a write of each key. Returns the connections, and that of the last write, which uses HTTP."""
    web = http.client.HTTPConnection("127.0.0.1", cluster.ports[1] + 1000, timeout=30)
    stack.callback(web.close)
    connections = [stack.enter_context(connect(cluster, 1)) for _ in keys[1::2]]
    cluster.pause(1)
    connections += [stack.enter_context(connect(cluster, 1)) for _ in keys[2::2]]  # These wait to be accepted.
    for connection, key in zip(connections, keys[:-1], strict=True):
        connection.sendall(request("SET", key, "old"))
    web.request("PUT", f"/api/v1/kv/{keys[-1]}", b"old")
    time.sleep(PAUSE_S)
    return connections, web


@pytest.mark.parametrize("is_owner", [True, False])
def test_a_node_that_was_stopped_applies_nothing_of_the_clients_that_have_closed(cluster, is_owner):
    keys = keys_where(cluster, f"node{is_owner}", 7, lambda owners: (1 in owners) == is_owner and owners[0] != 1)
    with ExitStack() as stack:
        send_during_a_pause(cluster, stack, keys)
    expected = write_again(cluster, 2, keys)
    cluster.resume()
    with cluster.client(
        1
    ) as client:  # Its write waits as long as the old ones, if it has connected before the end of the pause.
        assert client.set("newer", "1")
    until(lambda: clients_of(cluster, 1) <= 2, "the node has ended the old connections")
    assert shown(cluster, 1, keys) == expected


def clients_of(cluster, node):
    with cluster.client(node) as client:
        return client.info("clients")["connected_clients"]


@pytest.mark.parametrize("is_owner", [True, False])
def test_a_node_that_was_stopped_answers_the_clients_that_still_wait(cluster, is_owner):
    keys = keys_where(cluster, f"waits{is_owner}", 7, lambda owners: (1 in owners) == is_owner)
    with ExitStack() as stack:
        connections, web = send_during_a_pause(cluster, stack, keys)
        cluster.resume()
        assert [each.recv(100) for each in connections] == [b"+OK\r\n"] * 6
        assert web.getresponse().status in (200, 201, 204)
    assert shown(cluster, 1, keys) == dict.fromkeys(keys, "old")


def give_up_sets(cluster, node, keys):
    """Sends a SET of each key on a connection of its own, and closes these after 0.3 s."""
    with ExitStack() as stack:
        for key in keys:
            stack.enter_context(connect(cluster, node)).sendall(request("SET", key, "old"))
        time.sleep(0.3)


def set_new(cluster, node, keys):
    with cluster.client(node) as client:
        assert all(client.set(key, "new") for key in keys)


def through_n3(owners):
    return owners[0] == 3 and 4 not in owners and 5 in owners


def test_a_write_whose_first_owner_was_stopped_is_dropped_if_its_client_has_closed(cluster):
    keys = keys_where(cluster, "stopped", 4, through_n3)
    cluster.pause(3)
    give_up_sets(cluster, 4, keys)
    set_new(cluster, 5, keys)
    time.sleep(0.6)
    cluster.resume()
    assert shown(cluster, 4, keys) == dict.fromkeys(keys, "new")


def test_no_write_waits_behind_one_whose_owner_was_killed(cluster):
    keys = keys_where(cluster, "killed", 3, through_n3)
    cluster.pause(3)
    with connect(cluster, 4) as earlier, earlier.makefile("rb") as replies:
        earlier.sendall(b"".join(request("SET", key, "earlier") for key in keys))
        cluster.kill(3)
        give_up_sets(cluster, 4, keys)
        set_new(cluster, 5, keys)
        outcomes = [replies.readline().split()[0] for _ in keys]
    cluster.start_again(3)
    assert shown(cluster, 4, keys) == dict.fromkeys(keys, "new")
    assert set(outcomes) <= {b"-UNKNOWN", b"+OK"}


@pytest.mark.parametrize(
    ("count", "ending"), [(1, "close"), (10, "close"), (30_000, "close without replies"), (30_000, "shut down")]
)
def test_a_client_that_closes_at_once_loses_nothing(cluster, count, ending):
    """A reply that meets a closed socket ends a long pipeline, so such a pipeline avoids that."""
    name = f"{count}{ending[-1]}"
    lines = [("INCR", name) if at % 100 == 0 else ("SET", f"{name}{at}", "v") for at in range(count)]
    lines = [("CLIENT", "REPLY", "OFF")] * (ending == "close without replies") + lines
    with connect(cluster, 1) as connection, cluster.client(2) as client:
        connection.sendall(b"".join(request(*line) for line in lines))
        if ending == "shut down":
            connection.shutdown(socket.SHUT_WR)
        else:
            connection.close()
        keys = [line[1] for line in lines if line[0] == "SET"] or [name]
        until(lambda: client.get(name) == str(len(range(0, count, 100))) and client.exists(keys[-1]), "the last writes")
        until(lambda: client.exists(*keys) == len(keys), "all writes")


@pytest.mark.parametrize("tag", ["", "{tag}"])
@pytest.mark.parametrize("is_owner", [True, False])
def test_a_loader_that_shuts_its_sending_side_during_a_long_command_gets_all_replies(cluster, is_owner, tag):
    (name,) = keys_where(cluster, f"loaded{is_owner}", 1, lambda owners: (1 in owners) == is_owner)
    name = f"{{{name}}}set" if tag else name
    keys = [f"{name}:{number}" for number in range(100)]
    lines = [("DEL", name), ("SADD", name, *map(str, range(MEMBERS))), *(("SET", key, "v") for key in keys)]

    def has_begun_before_the_close():
        """If a slow node has not begun the SADD, the close looks like a timeout, and only that command is refused (R22)."""
        with connect(cluster, 1) as connection, connection.makefile("rb") as replies, cluster.client(2) as client:
            client.delete(*keys)
            connection.sendall(b"".join(request(*line) for line in lines))
            assert replies.readline().startswith(b":")
            time.sleep(0.25)  # The node has seen the client wait.
            connection.shutdown(socket.SHUT_WR)
            added = replies.readline()
            assert replies.read() == b"+OK\r\n" * len(keys) and client.exists(*keys) == len(keys)
            if added.startswith(b"-TRYAGAIN"):
                assert not client.exists(name)
                return False
            assert added == b":%d\r\n" % MEMBERS and client.scard(name) == MEMBERS
            return True

    until(has_begun_before_the_close, "a long command that runs while its client closes")


@pytest.mark.parametrize("reads", [False, True], ids=["replies are unread", "replies are read"])
def test_the_rest_of_a_closed_pipeline_overwrites_no_later_write(cluster, reads):
    """Each write waits for a read of its key, so the pipeline lasts far longer than its client."""
    again = [f"piped{reads}:{number}" for number in range(200)]
    data = b"".join(request("GET", key) + request("SET", key, "old") for key in again) * 250
    with cluster.client(2) as client:
        before = clients_of(cluster, 1)
        with connect(cluster, 1) as connection:
            connection.setblocking(False)
            timeout_s = time.monotonic() + 0.3
            while time.monotonic() < timeout_s:
                readable, writable, _ = select.select([connection] * reads, [connection] * bool(data), [], 0.01)
                data = data[connection.send(data) :] if writable else data
                assert not readable or connection.recv(1 << 20)
        # A write that is under way is concurrent with the next ones, so each node gets the time to end it.
        for node in [*cluster.ports] * 2:
            clients_of(cluster, node)
        assert client.mset(dict.fromkeys(again, "new"))
        until(lambda: clients_of(cluster, 1) <= before, "the node has ended the connection")
        assert shown(cluster, 1, again) == dict.fromkeys(again, "new")
