"""What a node tells its peers and its clients."""

import asyncio
import socket
import threading
from pathlib import Path

import pytest
from harness.ports import free_ports

from ringwise.runtime import addresses, resolver
from ringwise.runtime.addresses import check_addresses, member_of, wait_for_own_host
from ringwise.runtime.settings import Settings, StartError
from ringwise.runtime.sockets import check_ports, open_listeners


def settings(**options):
    return Settings(Path("data"), **options)


def own_host(settings):
    return asyncio.run(addresses.own_host(settings, None))


def set_routes(monkeypatch, routes):
    async def sources(address, _family, _resolver):
        return [routes[address[0]]] if address[0] in routes else []

    monkeypatch.setattr(addresses.socket, "gethostname", lambda: "machine")
    monkeypatch.setattr(addresses, "_sources", sources)


@pytest.mark.parametrize(
    ("seeds", "routes", "host"),
    [
        (["a", "b"], {"a": "127.0.0.1", "b": "10.0.0.5", "machine": "192.168.0.5"}, "10.0.0.5"),
        (["a"], {"a": "127.0.0.1", "machine": "192.168.0.5"}, "192.168.0.5"),
        (["a"], {"machine": "192.168.0.5"}, None),
        ([], {"machine": "192.168.0.5"}, "192.168.0.5"),
        ([], {"machine": "127.0.0.1"}, "machine"),
        ([], {}, "127.0.0.1"),
    ],
)
def test_a_wildcard_is_never_told_to_others(monkeypatch, seeds, routes, host):
    set_routes(monkeypatch, routes)
    assert own_host(settings(host="0.0.0.0", more_seeds=tuple((seed, 9379) for seed in seeds))) == host


def test_a_host_that_is_named_needs_no_route():
    assert own_host(settings(host="db1")) == "db1"
    assert own_host(settings(host="::", advertise=("db2", 1))) == "db2"


def test_a_node_listens_on_each_host_of_a_list_and_tells_the_first(monkeypatch):
    port = free_ports()
    listeners = open_listeners("127.0.0.1, ::1", port, shared=False)
    try:
        assert [each.getsockname()[0] for each in listeners] == ["127.0.0.1", "::1"]
        listeners[0].close()
        with pytest.raises(StartError, match=rf"127.0.0.1:{port} and \[::1\]:{port}: Address already in use"):
            check_ports("127.0.0.1,::1", [("port", port, socket.SOCK_STREAM)])
    finally:
        for listener in listeners:
            listener.close()
    assert own_host(settings(host="::1,127.0.0.1")) == "::1"
    set_routes(monkeypatch, {"machine": "192.168.0.5"})
    assert own_host(settings(host="0.0.0.0,::")) == "192.168.0.5"


def test_a_wildcard_anywhere_in_the_list_needs_a_password():
    with pytest.raises(StartError, match="can be reached from other machines"):
        check_addresses(settings(host="127.0.0.1,::"))


def test_the_other_ports_follow_a_mapped_one():
    member = member_of(settings(advertise=("db", 1), advertise_clients=("door", 7380)), b"node-1", "db")
    assert (member.host, member.peer_port) == ("db", 1)
    assert (member.public_host, member.port, member.http_port, member.cluster_port) == ("door", 7380, 8380, 10380)
    member = member_of(settings(advertise_http_port=80, advertise_cluster_port=81), b"node-1", "db")
    assert (member.public_host, member.port, member.http_port, member.cluster_port) == ("db", 7379, 80, 81)
    with pytest.raises(StartError, match="choose one with --advertise-cluster-port"):
        member_of(settings(advertise_clients=("door", 64_000)), b"node-1", "db")


@pytest.mark.parametrize("option", ["advertise", "advertise_clients"])
def test_a_wildcard_cannot_be_advertised(option):
    with pytest.raises(StartError, match="no address that others could reach"):
        check_addresses(settings(**{option: ("0.0.0.0", None)}))


def test_a_member_starts_although_the_names_of_its_seeds_are_gone(monkeypatch, tmp_path):
    monkeypatch.setattr(addresses, "ROUTE_PAUSE_S", 0)
    monkeypatch.setattr(addresses, "MEMBER_WAIT_S", 0)
    set_routes(monkeypatch, {"machine": "192.168.0.5"})
    (tmp_path / addresses.TOPOLOGY_FILE).touch()
    member = Settings(tmp_path, host="0.0.0.0", join=("gone", 9379))
    assert asyncio.run(wait_for_own_host(member, asyncio.Event())) == "192.168.0.5"


def test_a_stop_does_not_wait_for_the_lookup_of_a_seed(monkeypatch):
    answered, stop = threading.Event(), asyncio.Event()
    monkeypatch.setattr(resolver, "look_up", lambda _host: answered.wait() and [])
    stop.set()
    assert asyncio.run(wait_for_own_host(settings(host="0.0.0.0", join=("slow", 9379)), stop)) is None
    answered.set()
