"""CLIENT LIST, KILL and UNBLOCK across nodes, on a cluster in one process."""

from __future__ import annotations

import re
from functools import partial

import pytest
from tests.server.racing import Client, Racing, says

from ringwise.server.commands.connection.clients import answer_member
from ringwise.server.connection.clients import Clients, first_id_of


class Connected(Racing):
    """The connections of a node share their `Clients`."""

    def __init__(self, has_admins=False):
        super().__init__()
        self.clients = {node: Clients(first_id=first_id_of(node.id)) for node in self.nodes}
        for node, clients in self.clients.items():
            clients.is_admin_password = (lambda _: True) if has_admins else None
            node.services.member_clients.serve(partial(answer_member, clients))

    def login(self, at, line="PING", is_admin=False):
        clients = self.clients[self.nodes[at]]
        client = Client(self, self.nodes[at], clients)
        client.session.client.transport.address = f"127.0.0.1:{at}{len(clients.sessions)}"
        client.session.client.login.is_admin |= is_admin
        client(line)
        return client


def ids_in(text):
    return {int(each) for each in re.findall(r"\bid=(\d+)", text)}


def ids_of(*clients):
    return {each.session.client.id for each in clients}


def test_a_list_has_the_named_connections_of_other_nodes_or_all_or_none():
    cluster = Connected()
    asker, worker, unnamed = cluster.login(0), cluster.login(1, "CLIENT SETNAME worker"), cluster.login(2)
    assert len(ids_of(asker, worker, unnamed)) == 3 and unnamed("CLIENT ID") == unnamed.session.client.id < 2**53
    assert ids_in(asker("CLIENT LIST")) == ids_in(asker("CLIENT LIST TYPE normal")) == ids_of(asker, worker)
    assert ids_in(asker("CLIENT LIST SCOPE cluster")) == ids_of(asker, worker, unnamed)
    assert ids_in(asker("CLIENT LIST TYPE normal SCOPE node")) == ids_of(asker)
    assert ids_in(asker(f"CLIENT LIST ID {unnamed.session.client.id} 5")) == ids_of(unnamed)
    assert asker("CLIENT LIST TYPE pubsub") == ""
    assert asker("CLIENT LIST SCOPE world") == "-ERR SCOPE is NODE or CLUSTER"
    asker.session.client.profile.on_cluster_port = True
    assert ids_in(asker("CLIENT LIST")) == ids_of(asker)


@pytest.mark.parametrize(
    ("filters", "reply", "closed"),
    [
        ("ID {id}", 1, [False, True, False]),
        ("{address}", "OK", [False, True, False]),
        ("ADDR {address} TYPE pubsub", 0, [False, False, False]),
        ("ID {id} SCOPE node", 0, [False, False, False]),
        ("127.0.0.1:9", "-ERR No such client", [False, False, False]),
        ("TYPE normal", 1, [True, False, False]),
        ("TYPE normal SCOPE cluster", 3, [True, True, True]),
        ("MAXAGE 9223372036854775807 SCOPE cluster", 0, [False, False, False]),
    ],
)
def test_a_kill_reaches_other_nodes_only_if_it_names_a_connection_or_the_cluster(filters, reply, closed):
    cluster = Connected()
    killer, others = cluster.login(0), [cluster.login(at) for at in range(3)]
    assert (
        killer(
            "CLIENT KILL "
            + filters.format(id=others[1].session.client.id, address=others[1].session.client.transport.address)
        )
        == reply
    )
    assert [each.session.client.transport.closing for each in others] == closed


def test_a_client_of_another_node_is_unblocked():
    cluster = Connected()
    waiter = cluster.login(1).start(says("BLPOP k 0"))
    cluster.until(lambda: waiter.session.client.replies.is_blocked)
    assert cluster.login(0)(f"CLIENT UNBLOCK {waiter.session.client.id} ERROR") == 1
    assert cluster.finish([waiter])[-1].reply.startswith("-UNBLOCKED")


def test_a_silent_node_delays_a_command_by_one_request_timeout():
    cluster = Connected()
    asker, heard, silent = (cluster.login(at, "CLIENT SETNAME a") for at in range(3))
    cluster.frozen.add(silent.node.id)
    began_ms = cluster.now_ms
    assert asker(f"CLIENT KILL ID {silent.session.client.id}").startswith("-UNKNOWN")
    assert ids_in(asker("CLIENT LIST")) == ids_of(asker, heard)
    assert cluster.now_ms - began_ms < 2.1 * asker.node.config.request_timeout_ms


def test_an_application_sees_no_admin_on_another_node():
    cluster = Connected(has_admins=True)
    app, other, admin = cluster.login(0), cluster.login(1), cluster.login(1, "CLIENT SETNAME a", is_admin=True)
    assert ids_in(app("CLIENT LIST SCOPE cluster")) == ids_of(app, other)
    assert app(f"CLIENT KILL ID {admin.session.client.id}") == 0
    assert cluster.login(2, is_admin=True)(f"CLIENT KILL ID {admin.session.client.id}") == 1
