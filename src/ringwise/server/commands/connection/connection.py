"""Commands on the connection itself: login, protocol, names, consistency levels. None of them asks the cluster."""

from __future__ import annotations

from functools import partial
from math import inf
from typing import Annotated

from ringwise import __version__
from ringwise.core.fibers import wait
from ringwise.server.access.denial_log import AUTH
from ringwise.server.access.login import NO_USERS, log_in
from ringwise.server.access.rights import ADMIN_USER, DEFAULT_USER, OF_ADMIN, rights_of
from ringwise.server.access.screening import TOP_LEVEL
from ringwise.server.errors import SYNTAX, CommandError, printable, wrong_arity
from ringwise.server.execute.arguments import integer_of
from ringwise.server.execute.call import Call, level_in, parts_of_at
from ringwise.server.execute.parser import Options
from ringwise.server.execute.planned import planned
from ringwise.server.execute.view import DONE
from ringwise.server.monitoring.redaction import HIDDEN
from ringwise.wire.replies import OK, Simple, Value, Verbatim

REDIS_VERSION = "7.4.0"  # clients that expect this version work. The cache of redis-py refuses an earlier one
# Redis's own words, since clients look for them.
HELLO_NEEDS_AUTH = (
    "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> "
    "option can be used to authenticate the client and select the RESP protocol version at the same time"
)
NAME_BYTES_MAX = 256
NO_LOGIN = (b"", b"")


def ping(call: Call) -> None:
    if len(call.arguments) > 2:
        raise CommandError(wrong_arity("ping"))
    if call.client.subscriber.is_listening:
        call.answer([b"pong", b"".join(call.arguments[1:])])
    else:
        call.answer(call.arguments[1] if len(call.arguments) == 2 else Simple("PONG"))


def echo(call: Call) -> None:
    call.answer(call.arguments[1])


def quit_(call: Call) -> None:
    call.client.transport.close_when_answered()
    call.reply(OK)


def reset(call: Call) -> None:
    call.client.reset()
    call.answer(Simple("RESET"))


@planned
def auth(call: Call, first: bytes, second: bytes | None = None) -> Value:
    if second is None and call.client.clients.passwords is None and call.client.clients.needs_no_login(call.node):
        raise CommandError(NO_USERS)
    _log_in(call, DEFAULT_USER, first) if second is None else _log_in(call, first, second)
    return DONE


def _log_in(call: Call, user: bytes, password: bytes) -> None:
    """Checks a password, and logs the connection in, or raises CommandError. Later commands wait meanwhile."""
    client = call.client
    clients = call.client.clients
    if call.is_queued and (document := call.node.topology.document) is not None and document.users:
        raise CommandError("ERR AUTH inside MULTI is not allowed")  # its commands were judged for the present user
    call.hold_back_others()
    client.login.set_checking(True)
    outcome = wait(partial(log_in, call.node, clients, user, password, client.transport.address))
    client.login.set_checking(False)
    if isinstance(outcome, str) and outcome.startswith("WRONGPASS "):
        # A name that no user has may be a password in the wrong place.
        is_known = user in (DEFAULT_USER, ADMIN_USER) or rights_of(call.node.topology.document, user) is not None
        name = user if is_known else HIDDEN
        clients.denials.add(AUTH, TOP_LEVEL, call.arguments[0].upper(), name, client.describe(), client.now.wall_ms)
    if isinstance(outcome, str):
        raise CommandError(outcome)
    has_room = clients.is_admin_password is None or outcome is OF_ADMIN or client.login.authenticated
    if not has_room and clients.logged_in >= clients.connections_max:
        raise CommandError(client.turn_away())
    client.authenticate(outcome)


def readonly(call: Call, reads_replicas: bool) -> None:
    """Runs READONLY or READWRITE. They only affect when the client gets MOVED, because every node takes reads and writes."""
    call.client.profile.set_reads_replicas(reads_replicas)
    call.reply(OK)


class _HelloOptions(Options):
    setname: Annotated[bytes | None, lambda _call, name: checked_name(name)] = None
    auth: tuple[bytes, bytes] = NO_LOGIN

    @staticmethod
    def refusal(_view: object, word: bytes) -> str:
        return f"ERR Syntax error in HELLO option '{printable(word)}'"


@planned
def hello(call: Call, version: bytes | None = None, *words: bytes) -> Value:
    client = call.client
    protocol = client.protocol
    if version is not None:
        protocol = integer_of(version, "ERR Protocol version is not an integer or out of range")
        if protocol not in (2, 3):
            raise CommandError("NOPROTO unsupported protocol version")
    options = _HelloOptions.of(call, words)
    if options.auth is not NO_LOGIN:
        _log_in(call, *options.auth)
    elif not client.login.authenticated:
        raise CommandError(client.refusal_before_login(HELLO_NEEDS_AUTH))
    if options.setname is not None:
        client.profile.set_name(options.setname)
    client.set_protocol(protocol)
    return {
        "server": "redis",
        "version": REDIS_VERSION,
        "proto": protocol,
        "id": client.id,
        "mode": client.mode,
        "role": "master",
        "modules": [],
        "ringwise": __version__,
    }


def checked_name(name: bytes) -> bytes:
    if len(name) > NAME_BYTES_MAX:
        raise CommandError(f"ERR a client name has at most {NAME_BYTES_MAX} bytes")
    if not all(0x21 <= byte <= 0x7E for byte in name):
        raise CommandError("ERR Client names cannot contain spaces, newlines or special characters.")
    return name


def client_id(call: Call) -> None:
    call.answer(call.client.id)


def client_getname(call: Call) -> None:
    call.answer(call.client.profile.name or None)


def client_setname(call: Call) -> None:
    call.client.profile.set_name(checked_name(call.arguments[2]))
    call.reply(OK)


def client_setinfo(call: Call) -> None:
    option = call.arguments[2].lower()
    if option not in (b"lib-name", b"lib-ver"):
        raise CommandError(f"ERR Unrecognized option '{printable(call.arguments[2])}'")
    text = call.arguments[3]
    if len(text) > NAME_BYTES_MAX or not all(0x21 <= byte <= 0x7E for byte in text):
        raise CommandError(f"ERR {option.decode()} cannot contain spaces, newlines or special characters.")
    call.client.profile.library[option.decode()] = text.decode("ascii")
    call.reply(OK)


def client_info(call: Call) -> None:
    call.answer(Verbatim(call.client.describe()))


def client_switch(call: Call) -> None:
    """Accepts NO-EVICT and NO-TOUCH. Nodes never evict clients, and reads do not change when a key was last used."""
    if call.arguments[2].upper() not in (b"ON", b"OFF"):
        raise CommandError(SYNTAX)
    call.reply(OK)


def client_reply(call: Call) -> None:
    """Runs CLIENT REPLY, which turns replies ON or OFF, or drops the next reply with SKIP. Only ON is itself answered."""
    client = call.client
    how = call.arguments[2].upper()
    if how not in (b"ON", b"OFF", b"SKIP"):
        raise CommandError(SYNTAX)
    if how != b"ON" and call.order is not client.order:
        raise CommandError("ERR CLIENT REPLY OFF and SKIP are not served inside a MULTI")
    client.replies.mute(0 if how == b"ON" else inf if how == b"OFF" else max(1, client.replies.muted))
    call.reply(OK if how == b"ON" else b"")


def rw_consistency(call: Call) -> None:
    if len(call.arguments) > 2:
        raise CommandError(wrong_arity("rw.consistency"))
    if len(call.arguments) == 1:
        call.answer(call.client.level.name)
        return
    call.client.set_level(level_in(call.client, call.arguments[1]))
    call.reply(OK)


def rw_at(call: Call) -> None:
    """Runs one command at a level. The connection's own level stays, so callers can share the connections of a pool."""
    level, inner = parts_of_at(call.client, call.table, call.arguments)
    call.table.run(call.client, inner, level, call.batch, call.index, call.order)


def rw_dev(call: Call) -> None:
    """Cuts this node off from the others, or connects it again: simulates a partition, on trial clusters only."""
    partition = call.client.clients.partition
    if partition is None:
        raise CommandError("ERR RW.DEV is served only by nodes that 'ringwise dev' has started")
    match [argument.upper() for argument in call.arguments[1:]]:
        case [b"HEAL"]:
            direction = ""
        case [b"PARTITION"]:
            direction = "both"
        case [b"PARTITION", (b"BOTH" | b"IN" | b"OUT") as named]:
            direction = named.decode().lower()
        case _:
            raise CommandError("ERR RW.DEV takes PARTITION [BOTH | IN | OUT] or HEAL")
    call.client.clients.note_partition(direction)
    partition(direction)
    call.reply(OK)
