"""CLIENT LIST, KILL and UNBLOCK, on this node and on the others.

| without SCOPE, a command covers                | because                                                 |
| a connection with a given id or address        | it can only be meant, wherever it is                    |
| this node, and in a list all named connections | libraries find their workers and lock holders by name   |
| on the cluster port, only this node            | its clients ask each node, as they do with Redis Cluster |
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Annotated

from msgspec.structs import replace

from ringwise.core.errors import UnknownOutcome
from ringwise.core.fibers import wait
from ringwise.core.peers.messages import ClientsReply, Connections
from ringwise.server.access.rights import DEFAULT_USER, rights_of
from ringwise.server.connection.clients import Client, Clients
from ringwise.server.errors import SYNTAX, CommandError, printable
from ringwise.server.execute.arguments import integer_of
from ringwise.server.execute.call import Call
from ringwise.server.execute.parser import REPEATED, Options, choice, integer
from ringwise.server.execute.planned import planned
from ringwise.server.execute.view import DONE
from ringwise.wire.replies import Value, Verbatim, error

LIST, KILL, UNBLOCK, UNBLOCK_WITH_ERROR = "list", "kill", "unblock", "unblock with error"
NODE, CLUSTER = b"NODE", b"CLUSTER"  # scopes
_UNBLOCKED = error("UNBLOCKED client unblocked via CLIENT UNBLOCK")


# -- on the node of the connections


def answer_member(clients: Clients, wanted: Connections) -> tuple[int, str]:
    """Lists, kills or unblocks connections for a client of another member, and returns their number and their lines for
    CLIENT LIST. The connections of admins are left out, unless that client is an admin (P3).
    """
    is_admin = wanted.for_admin or clients.is_admin_password is None
    return _act(wanted, [each for each in clients.sessions.values() if is_admin or not each.may_be_admin])


def _act(wanted: Connections, visible: Iterable[Client], own: Client | None = None) -> tuple[int, str]:
    """Lists, kills or unblocks the `visible` connections that match, and returns their number and their lines for CLIENT
    LIST. The caller's `own` connection is closed only after its reply.
    """
    ids = set(wanted.ids or ())
    matching = [each for each in visible if (wanted.ids is None or each.id in ids) and _matches(wanted, each)]
    if wanted.action == LIST:
        return len(matching), "".join([each.describe() for each in matching])
    if wanted.action == KILL:
        for each in matching:
            if each is own:
                each.transport.close_when_answered()
            else:
                each.transport.kill()
        return len(matching), ""
    commands = (each.replies.blocked for each in matching)
    blocked = [command for command in commands if command and wanted.action in (UNBLOCK, UNBLOCK_WITH_ERROR)]
    for command in blocked:
        command.end(_UNBLOCKED if wanted.action == UNBLOCK_WITH_ERROR else b"")
    return len(blocked), ""


def _is_of(client: Client, user: bytes) -> bool:
    """Returns whether a connection is logged in as this user. A login with the admin password also counts as the default user."""
    return user == client.login.rights.name or (user == DEFAULT_USER and client.login.has_admin_password)


def _matches(wanted: Connections, client: Client) -> bool:
    return (
        all(each == client.transport.address for each in wanted.addresses)
        and all(each == client.transport.local_address for each in wanted.local_addresses)
        and all(each == ("pubsub" if client.subscriber.topics else "normal") for each in wanted.types)
        and (wanted.age_ms is None or client.now.wall_ms - client.activity.connected_ms >= wanted.age_ms)
        and all(_is_of(client, each) for each in wanted.users)
        and (bool(client.profile.name) or not wanted.only_named)
    )


# -- on the node of the command


def _ask_others(call: Call, wanted: Connections) -> tuple[list[ClientsReply], bool]:
    """Asks the other members to list, kill or unblock the `wanted` connections, as far as the caller's rights allow. Returns
    their answers, and whether an answer is missing.
    """
    client = call.client
    wanted = replace(wanted, for_admin=client.login.is_admin and client.clients.is_admin_password is not None)
    if (user := client.login.visible_user) is not None:
        wanted = replace(wanted, users=[*wanted.users, user])
    call.hold_back_others()
    answers, is_partial = wait(lambda done: call.node.services.member_clients.ask(wanted, lambda *both: done(both)))
    return answers, is_partial


_scope = choice("ERR SCOPE is NODE or CLUSTER", NODE=NODE, CLUSTER=CLUSTER)


def _usual_scope(call: Call) -> bytes:
    return NODE if call.client.profile.on_cluster_port else b""


def _type(_call: Call, text: bytes) -> str:
    if text.lower() not in (b"normal", b"master", b"replica", b"slave", b"pubsub"):
        raise CommandError(f"ERR Unknown client type '{printable(text)}'")
    return text.lower().decode()


@planned
def client_list(call: Call, _name: bytes, *options: bytes) -> Value:
    """Answers CLIENT LIST with a line for each matching connection, except those of members that are down or silent."""
    scope = _usual_scope(call)
    wanted = Connections(LIST)
    if len(options) > 1 and options[-2].upper() == b"SCOPE":
        scope = _scope(call, options[-1])
        options = options[:-2]
    match [option.upper() for option in options]:
        case []:
            pass
        case [b"ID", _, *_]:
            wanted = replace(wanted, ids=[integer_of(text, "ERR Invalid client ID") for text in options[1:]])
        case [b"TYPE", _]:
            wanted = replace(wanted, types=[_type(call, options[1])])
        case _:
            raise CommandError(SYNTAX)
    count, lines = _act(wanted, call.client.visible_clients().values())
    if scope != NODE and (wanted.ids is None or count != len(set(wanted.ids))):
        answers, _ = _ask_others(call, replace(wanted, only_named=scope != CLUSTER and wanted.ids is None))
        lines += "".join([each.lines for each in answers])
    return Verbatim(lines)


def _end(call: Call, wanted: Connections, scope: bytes, skips_own: bool) -> int:
    """Kills or unblocks connections, and returns their number. Raises UnknownOutcome if a silent member may have a match."""
    own = call.client
    is_one = wanted.ids is not None or bool(wanted.addresses)
    count, _ = _act(wanted, [each for each in own.visible_clients().values() if each is not own or not skips_own], own)
    may_be_elsewhere = scope != NODE and is_one and not count
    if scope == CLUSTER or may_be_elsewhere:
        answers, is_partial = _ask_others(call, wanted)
        count += sum(each.count for each in answers)
        if is_partial and not (is_one and count):
            raise UnknownOutcome(len(answers) + 1, len(answers), "a member has not answered in time")
    return count


def _address(_call: Call, text: bytes) -> str:
    return text.decode("latin-1")


def _user(call: Call, name: bytes) -> bytes:
    if rights_of(call.node.topology.document, name) is None:
        raise CommandError(f"ERR No such user '{printable(name)}'")
    return name


class _Filters(Options):
    id: Annotated[Sequence[int], integer("ERR client-id should be greater than 0", 1), REPEATED] = ()
    addr: Annotated[Sequence[str], _address, REPEATED] = ()
    laddr: Annotated[Sequence[str], _address, REPEATED] = ()
    type: Annotated[Sequence[str], _type, REPEATED] = ()
    maxage: Annotated[Sequence[int], REPEATED] = ()
    user: Annotated[Sequence[bytes], _user, REPEATED] = ()
    skipme: Annotated[int, choice(YES=True, NO=False)] = True
    scope: Annotated[bytes, _scope] = b""


@planned
def client_kill(call: Call, _name: bytes, *words: bytes) -> Value:
    """Runs CLIENT KILL. With only an address it answers OK; with filters, the number of connections that match all of them."""
    if len(words) == 1:
        if not _end(call, Connections(KILL, None, [_address(call, *words)]), _usual_scope(call), False):
            raise CommandError("ERR No such client")
        return DONE
    filters = _Filters.of(call, words)
    ids = [filters.id[0]] * (len({*filters.id}) == 1) if filters.id else None
    age_ms = 1000 * min(max(0, *filters.maxage), 2**52) if filters.maxage else None
    wanted = Connections(KILL, ids, [*filters.addr], [*filters.laddr], [*filters.type], age_ms, users=[*filters.user])
    return _end(call, wanted, filters.scope or _usual_scope(call), bool(filters.skipme))


@planned
def client_unblock(call: Call, _name: bytes, client_id: bytes, *words: bytes) -> int:
    how = [word.upper() for word in words]
    if how not in ([], [b"TIMEOUT"], [b"ERROR"]):
        raise CommandError("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    number = integer_of(client_id)
    scope = NODE if number in call.client.clients.sessions else _usual_scope(call)
    return _end(call, Connections(UNBLOCK_WITH_ERROR if how == [b"ERROR"] else UNBLOCK, [number]), scope, False)
