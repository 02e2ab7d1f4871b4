"""SCAN on the cluster port: each primary of a client's map lists its slots of that map, whatever has happened since (R9)."""

import random
from math import inf

import pytest
from msgspec import structs
from sim.lockstep import LockstepCluster
from sim.nodes import member_of
from tests.core.growing import settle
from tests.core.nodes import Cluster
from tests.core.replacing import FAST, lose
from tests.server.fake import Connection
from tests.server.racing import encoded, parsed

from ringwise.client import commands
from ringwise.core.cluster.document_changes import first_document, form, join
from ringwise.core.cluster.ring import SLOTS, slot_of
from ringwise.core.keyspace.named_slots import LISTED_MS, SAVE_AGAIN_MS
from ringwise.server.connection.cluster_session import ClusterSession
from ringwise.server.connection.redirects import CONNECTION_PAUSE_MS
from ringwise.server.connection.session import Session

KEYS = sorted(f"key:{number}" for number in range(100))


def member(number):
    return structs.replace(member_of(number), cluster_port=10379 + number)


class Site(Cluster):
    """Members with cluster ports and keys. Each keeps its file of slots across restarts."""

    def __init__(self, count):
        document = first_document(b"c" * 16, member(0))
        for number in range(1, count):
            document = join(document, member(number))
        self.files, self.warnings = {}, []
        LockstepCluster.__init__(self, form(document), FAST)
        self.pass_time(10)
        self.ask(self.connection(7379), ";".join(f"SET {key} v" for key in KEYS))

    def _node(self, member, topology, store):
        node = super()._node(member, topology, store)
        node.keyspace.named_slots.start(
            self.files.get(member.id),
            lambda data: self.files.update({member.id: data}),
            lambda reason: self.warnings.append(str(reason)),
        )
        return node

    def connection(self, port):
        node = next(each for each in self.nodes if port in (each.member.port, each.member.cluster_port))
        return Connection(node, kind=ClusterSession if port == node.member.cluster_port else Session)

    def ask(self, connection, line):
        """Returns the reply to the last command of the line."""
        output = connection.send(encoded(line))
        while len(replies := parsed(output)) <= line.count(";"):
            self.pass_time(1)
            output += connection.settle()
        self.run()
        return replies[-1]

    def map_of(self, number):
        """Returns the port of the primary of each slot, as this node tells a client."""
        ports = [0] * SLOTS
        for first, last, primary, *_ in self.ask(self.connection(7379 + number), "CLUSTER SLOTS"):
            ports[first : last + 1] = [primary[1]] * (last + 1 - first)
        return ports

    def scan(self, connection, count=1000):
        cursor, keys = self.ask(connection, f"SCAN 0 MATCH * COUNT {count}")
        while cursor != "0":
            cursor, more = self.ask(connection, f"SCAN {cursor} MATCH * COUNT {count}")
            keys += more
        return keys

    def added_up(self, ports, count=1000):
        return sorted(key for port in set(ports) for key in self.scan(self.connection(port), count))

    def by_slot(self, ports):
        """Returns what a client finds that takes from each primary only the keys of its slots."""
        found = [(port, key) for port in set(ports) for key in self.scan(self.connection(port))]
        return sorted(key for port, key in found if ports[slot_of(key.encode())] == port)

    def heal(self):
        for (a, b), link in list(self.links.items()):
            if not link.up:
                self.connect(self.by_id[a], self.by_id[b])
        self.pass_time(10)

    def start_again(self, number):
        node = self.nodes[number]
        self.restart(node, node.member.peer_port)
        self.pass_time(10)
        self.heal()

    def add(self):
        number = len(self.nodes)
        self.ask_to_join(self.start_empty(number, member(number)), self.nodes[0])

    def set_weight(self, number, weight):
        self.nodes[0].topology_requests.set_weight(f"n{number + 1}", weight, lambda _: None)
        self.pass_time(10)
        settle(self)

    def skip(self, ms):
        """Both clocks go on, without the timeouts that so long a pause would bring."""
        self.wall_ms += ms
        for node in self.nodes:
            node.now.jump_max_ms = 2 * ms
        self.pass_time(10)


@pytest.mark.parametrize("count", [1, 3, 4, 5])
def test_a_stable_cluster_lists_each_key_once_at_its_primary(count):
    site = Site(count)
    ports = site.map_of(count - 1)
    assert site.by_slot(ports) == KEYS
    assert site.added_up(ports) == site.added_up(ports, count=2) == KEYS


@pytest.mark.parametrize(("prefix", "level"), [("", None), ("key:", None), ("", "quorum")])
def test_the_python_client_gets_all_keys_from_each_cluster_port_without_a_greeting(prefix, level):
    """Any connection of its pool may bring a SCAN as its first command."""
    site = Site(3)
    line = " ".join(parsed(commands.scan(0, prefix, 1000, level).wire)[0])
    for port in set(site.map_of(0)):
        cursor, keys = site.ask(site.connection(port), line)
        assert (cursor, sorted(keys)) == ("0", KEYS)


@pytest.mark.parametrize("line", ["SCAN 0", "scan 0 count 1000", "CLIENT SETINFO LIB-NAME redis-py; SCAN 0 COUNT 1000"])
def test_a_scan_that_cannot_be_the_python_clients_is_divided(line):
    site = Site(3)
    pages = [site.ask(site.connection(port), line) for port in set(site.map_of(0))]
    assert sorted(key for _, keys in pages for key in keys) == KEYS


def test_a_bucket_with_slots_of_its_own_is_divided_by_the_slots_of_the_map():
    site = Site(4)
    plain = site.connection(7379)
    site.ask(plain, "RW.BUCKET CREATE few N 2")
    assert len(site.nodes[0].select("few").bucket.slots) < SLOTS
    site.ask(plain, ";".join(["SELECT few", *(f"SET {key} v" for key in KEYS)]))
    ports, found = site.map_of(0), []
    for port in set(ports):
        site.ask(connection := site.connection(port), "SELECT few")
        found += [(key, port) for key in site.scan(connection, count=7)]
    assert sorted(found) == [(key, ports[slot_of(key.encode())]) for key in KEYS]


@pytest.mark.parametrize("command", ["CLUSTER SLOTS", "CLUSTER SHARDS", "CLUSTER NODES", "GET"])
def test_a_node_lists_slots_that_another_one_has_named_it_for(command):
    """Only n2 and n3 have lost each other, so the others have no reason to think that they stand in for n3."""
    site = Site(5)
    ports = site.map_of(1)
    site.cut(site.nodes[1], site.nodes[2])
    connection = site.connection(10380)
    site.pass_time(CONNECTION_PAUSE_MS)
    orphans = [key for key in KEYS if ports[slot_of(key.encode())] == 10381]
    if command == "GET":
        key = next(key for key in orphans if site.nodes[0].topology.owners[slot_of(key.encode())][1] != member(1).id)
        assert site.ask(connection, f"GET {key}").startswith("-MOVED")
    else:
        site.ask(connection, command)
    site.heal()
    stand_ins = [
        next(each for each in site.nodes[0].topology.owners[slot] if each != member(2).id) for slot in range(SLOTS)
    ]
    assert site.by_slot([site.by_id[each].member.cluster_port for each in stand_ins]) == KEYS


def test_an_old_map_finds_all_keys_after_a_resize_and_a_restart_of_each_node():
    site = Site(3)
    ports = site.map_of(1)
    site.add()
    settle(site)
    assert site.by_slot(ports) == site.by_slot(site.map_of(3)) == KEYS
    for number in range(4):
        site.start_again(number)
    assert site.by_slot(ports) == KEYS


def test_slots_that_have_moved_are_listed_for_a_day_and_on_older_connections():
    site = Site(3)
    ports = site.map_of(0)
    site.skip(30 * LISTED_MS)
    older = [site.connection(port) for port in set(ports)]
    site.add()
    settle(site)
    site.skip(LISTED_MS - 60_000)
    assert site.by_slot(ports) == KEYS
    site.skip(120_000)
    assert site.added_up(site.map_of(0)) == KEYS
    assert {key for connection in older for key in site.scan(connection)} == set(KEYS)
    unredirected = [site.connection(port) for port in set(ports)]
    for connection in unredirected:
        connection.session.client.clients.next_sample_ms = inf  # as with --no-redirects
    assert {key for connection in unredirected for key in site.scan(connection)} == set(KEYS)


def test_the_day_begins_only_when_all_members_are_back():
    site = Site(4)
    for other in site.nodes[:3]:
        site.cut(site.nodes[3], other)
    ports = site.map_of(1)
    assert 10382 not in ports
    site.skip(3 * LISTED_MS)
    site.heal()
    assert site.by_slot(ports) == KEYS
    site.skip(LISTED_MS)
    assert site.added_up(site.map_of(1)) == KEYS


def test_slots_that_come_back_stay_named():
    site = Site(4)
    ports = site.map_of(0)
    site.set_weight(2, 0.8)
    site.set_weight(2, 1.2)
    back = [key for key in KEYS if ports[slot_of(key.encode())] == 10381 and own(site.nodes[2], key)]
    site.skip(2 * LISTED_MS)
    site.set_weight(2, 0.3)
    assert set(site.scan(site.connection(10381))) >= set(back) != set()


def own(node, key):
    return node.topology.owners[slot_of(key.encode())][0] == node.id


def test_a_client_that_has_silently_dropped_nodes_finds_all_keys():
    """ioredis does that when a connection breaks."""
    site = Site(5)
    ports = set(site.map_of(0))
    for number in (3, 2, 4):
        site.start_again(number)
        ports.remove(10379 + number)
        assert set(site.added_up(ports)) == set(KEYS)
    last = site.connection(10380)
    site.start_again(0)
    assert sorted(site.scan(last)) == KEYS


def test_a_new_node_at_the_address_of_a_lost_one_lists_its_slots():
    site = Site(4)
    ports = site.map_of(0)
    lost = site.die(3)
    lose(site, site.nodes[0], "n4")
    site.ask_to_join(site.start_empty(3, lost.member), site.nodes[0])
    assert site.nodes[3].id in site.nodes[3].topology.bootstrapping
    assert site.by_slot(ports) == KEYS


def test_a_node_whose_file_is_damaged_warns_and_lists_all_keys():
    site = Site(3)
    site.map_of(0)
    site.pass_time(10)
    site.files[member(1).id] = site.files[member(1).id][:-1]
    site.start_again(1)
    assert site.warnings == ["its checksum is wrong"]
    assert sorted(site.scan(site.connection(10380))) == KEYS


def test_a_save_that_fails_is_reported_and_repeated():
    class FullDisk(dict):
        def update(self, _files):
            raise OSError("no space")

    site = Site(1)
    site.files = FullDisk()
    site.map_of(0)
    site.pass_time(10)
    site.pass_time(10)
    assert site.warnings == ["no space"]
    site.files = {}
    site.pass_time(SAVE_AGAIN_MS)
    assert list(site.files) == [member(0).id]


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 8))])
def test_every_map_of_a_random_history_finds_all_keys(seed):
    rng, site, maps = random.Random(seed), Site(3), []
    for _ in range(12):
        count = len(site.nodes)
        match rng.choice(["cut", "cut", "restart", "join", "wait"]):
            case "cut":
                site.cut(*rng.sample(site.nodes, 2))
            case "restart":
                site.start_again(rng.randrange(count))
            case "join" if count < 5 and not site.nodes[0].topology.document.settled:
                site.add()
        for _ in range(rng.randrange(10)):
            site.pass_time(10)
        maps.append(site.map_of(rng.randrange(count)))
        site.heal()
        assert site.by_slot(rng.choice(maps)) == KEYS
    settle(site)
    for ports in maps:
        assert site.by_slot(ports) == KEYS


def check_roles_and_agreement(site, number):
    connection = site.connection(7379 + number)
    mentions, by_slots, by_shards, by_nodes = [], [], [], []
    for first, last, *nodes in site.ask(connection, "CLUSTER SLOTS"):
        mentions += [(node[1], node is nodes[0]) for node in nodes]
        by_slots += [(slot, nodes[0][2]) for slot in range(first, last + 1)]
    assert all(dict(mentions).values()), "coredis and redis-py-cluster go by the last mention"
    assert all(dict(reversed(mentions)).values()), "redis-py and node-redis go by the first mention"
    for _, bounds, _, nodes in site.ask(connection, "CLUSTER SHARDS"):
        for first, last in zip(bounds[::2], bounds[1::2], strict=True):
            by_shards += [(slot, nodes[0][1]) for slot in range(first, last + 1)]
    for words in map(str.split, site.ask(connection, "CLUSTER NODES").splitlines()):
        for bounds in (each.split("-") for each in words[8:]):
            by_nodes += [(slot, words[0]) for slot in range(int(bounds[0]), int(bounds[-1]) + 1)]
    assert [slot for slot, _ in sorted(by_slots)] == list(range(SLOTS))
    assert sorted(by_slots) == sorted(by_shards) == sorted(by_nodes)


@pytest.mark.parametrize("count", [3, 4, 5])
def test_all_maps_agree_and_mention_each_node_first_and_last_as_a_primary(count):
    site = Site(count)
    for lost in (None, 1, 0):
        if lost is not None:
            site.cut(site.nodes[2], site.nodes[lost])
        check_roles_and_agreement(site, 2)


def test_a_primary_with_a_single_slot_is_never_mentioned_as_a_replica():
    site = Site(4)
    ids = [node.id for node in site.nodes]
    owners = [tuple(ids[:3]), (ids[0], ids[3], ids[1]), (ids[3], ids[0], ids[1])]
    site.nodes[0].topology.local.replace(owners, [0, 2, *[1] * (SLOTS - 2)])
    check_roles_and_agreement(site, 0)
