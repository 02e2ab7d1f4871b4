"""CLIENT LIST, KILL and UNBLOCK, on this node and on the others.

| without SCOPE, a command covers                | because                                                 |
| a connection with a given id or address        | it can only be meant, wherever it is                    |
| this node, and in a list all named connections | libraries find their workers and lock holders by name   |
| on the cluster port, only this node            | its clients ask each node, as they do with Redis Cluster |
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from msgspec.structs import replace

from ringwise.core.errors import UnknownOutcome
from ringwise.core.peers.messages import ClientsReply, Connections
from ringwise.server.connection.clients import Client, Clients
from ringwise.server.errors import SYNTAX, CommandError, printable
from ringwise.server.execute.arguments import integer_of, option_pairs
from ringwise.server.execute.call import Call
from ringwise.wire.replies import OK, Verbatim, error, integer

LIST, KILL, UNBLOCK, UNBLOCK_WITH_ERROR = "list", "kill", "unblock", "unblock with error"
NODE, CLUSTER = b"NODE", b"CLUSTER"  # scopes
_UNBLOCKED = error("UNBLOCKED client unblocked via CLIENT UNBLOCK")


# -- on the node of the connections


def answer_member(clients: Clients, wanted: Connections) -> tuple[int, str]:
    """P3: the client of another node is an admin here only if it has logged in as one."""
    is_admin = wanted.for_admin or clients.is_admin_password is None
    return _act(wanted, [each for each in clients.sessions.values() if is_admin or not each.may_be_admin])


def _act(wanted: Connections, visible: Iterable[Client], own: Client | None = None) -> tuple[int, str]:
    """Returns how many connections it has concerned, and their lines."""
    ids = set(wanted.ids or ())
    matching = [each for each in visible if (wanted.ids is None or each.id in ids) and _matches(wanted, each)]
    if wanted.action == LIST:
        return len(matching), "".join([each.describe() for each in matching])
    if wanted.action == KILL:
        for each in matching:
            if each is own:
                each.closing = True
            else:
                each.kill()
        return len(matching), ""
    blocked = [each.blocked for each in matching if each.blocked and wanted.action in (UNBLOCK, UNBLOCK_WITH_ERROR)]
    for command in blocked:
        command.end(_UNBLOCKED if wanted.action == UNBLOCK_WITH_ERROR else b"")
    return len(blocked), ""


def _matches(wanted: Connections, client: Client) -> bool:
    return (
        all(each == client.address for each in wanted.addresses)
        and all(each == client.local_address for each in wanted.local_addresses)
        and all(each == ("pubsub" if client.topics else "normal") for each in wanted.types)
        and (wanted.age_ms is None or client.now.wall_ms - client.connected_ms >= wanted.age_ms)
        and (bool(client.name) or not wanted.only_named)
    )


# -- on the node of the command


def _ask_others(call: Call, wanted: Connections, done: Callable[[list[ClientsReply], bool], None]) -> None:
    client = call.client
    for_admin = client.is_admin and client.clients.is_admin_password is not None
    call.hold_back_others()
    call.node.member_clients.ask(replace(wanted, for_admin=for_admin), done)


def _scope(text: bytes) -> bytes:
    if text.upper() not in (NODE, CLUSTER):
        raise CommandError("ERR SCOPE is NODE or CLUSTER")
    return text.upper()


def _usual_scope(call: Call) -> bytes:
    return NODE if call.client.on_cluster_port else b""


def _type(text: bytes) -> str:
    if text.lower() not in (b"normal", b"master", b"replica", b"slave", b"pubsub"):
        raise CommandError(f"ERR Unknown client type '{printable(text)}'")
    return text.lower().decode()


def client_list(call: Call) -> None:
    """A member that is down or silent is left out."""
    options, scope, wanted = call.arguments[2:], _usual_scope(call), Connections(LIST)
    if len(options) > 1 and options[-2].upper() == b"SCOPE":
        options, scope = options[:-2], _scope(options[-1])
    match [option.upper() for option in options]:
        case []:
            pass
        case [b"ID", _, *_]:
            wanted = replace(wanted, ids=[integer_of(text, "ERR Invalid client ID") for text in options[1:]])
        case [b"TYPE", _]:
            wanted = replace(wanted, types=[_type(options[1])])
        case _:
            raise CommandError(SYNTAX)
    count, lines = _act(wanted, call.client.visible_clients().values())

    def answer(answers: list[ClientsReply], _is_partial: bool) -> None:
        call.answer(Verbatim("".join([lines, *(each.lines for each in answers)])))

    if scope == NODE or (wanted.ids is not None and count == len(set(wanted.ids))):
        answer([], False)
    else:
        _ask_others(call, replace(wanted, only_named=scope != CLUSTER and wanted.ids is None), answer)


def _end(call: Call, wanted: Connections, scope: bytes, skips_own: bool, reply: Callable[[int], bytes]) -> None:
    """Ends connections, or their waits."""
    own, is_one = call.client, wanted.ids is not None or bool(wanted.addresses)
    count, _ = _act(wanted, [each for each in own.visible_clients().values() if each is not own or not skips_own], own)

    def answer(answers: list[ClientsReply], is_partial: bool) -> None:
        total = count + sum(each.count for each in answers)
        if is_partial and not (is_one and total):
            call.fail(UnknownOutcome(len(answers) + 1, len(answers), "a member has not answered in time"))
        else:
            call.reply(reply(total))

    if scope == CLUSTER or (scope != NODE and is_one and not count):
        _ask_others(call, wanted, answer)
    else:
        answer([], False)


def client_kill(call: Call) -> None:
    """By address, the old form, or by filters, all of which must match."""
    wanted, scope, skips_own = Connections(KILL), _usual_scope(call), True
    if len(call.arguments) == 3:
        wanted = replace(wanted, addresses=[call.arguments[2].decode("latin-1")])
        _end(call, wanted, scope, False, lambda count: OK if count else error("ERR No such client"))
        return
    for option, text in option_pairs(call.arguments[2:]):
        match option:
            case b"ID":
                number = integer_of(text, "ERR client-id should be greater than 0", least=1)
                wanted = replace(wanted, ids=[number] if wanted.ids in (None, [number]) else [])
            case b"ADDR":
                wanted.addresses.append(text.decode("latin-1"))
            case b"LADDR":
                wanted.local_addresses.append(text.decode("latin-1"))
            case b"TYPE":
                wanted.types.append(_type(text))
            case b"USER":
                if text != b"default":
                    raise CommandError(f"ERR No such user '{printable(text)}'")
            case b"MAXAGE":
                wanted = replace(wanted, age_ms=max(wanted.age_ms or 0, min(integer_of(text), 2**52) * 1000))
            case b"SKIPME" if text.lower() in (b"yes", b"no"):
                skips_own = text.lower() == b"yes"
            case b"SCOPE":
                scope = _scope(text)
            case _:
                raise CommandError(SYNTAX)
    _end(call, wanted, scope, skips_own, integer)


def client_unblock(call: Call) -> None:
    """CLIENT UNBLOCK id [TIMEOUT | ERROR]."""
    how = [word.upper() for word in call.arguments[3:]]
    if how not in ([], [b"TIMEOUT"], [b"ERROR"]):
        raise CommandError("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    number = integer_of(call.arguments[2])
    scope = NODE if number in call.client.clients.sessions else _usual_scope(call)
    _end(call, Connections(UNBLOCK_WITH_ERROR if how == [b"ERROR"] else UNBLOCK, [number]), scope, False, integer)
