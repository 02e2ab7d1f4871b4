"""EVAL of the few scripts on one key that lock and cache libraries send: "delete it if it is still mine", and their kin.

There is no Lua. A script is recognised by its text, without regard to white space and quotes, and runs as one operation of a
linearizable key (core/operations/conditional.py). Any other script is refused.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from hashlib import sha1

from ringwise.core.operations import conditional, counters
from ringwise.core.operations.conditional import ADDS, EQUAL, EXPIRING
from ringwise.server.arguments import (
    EXPIRY_OPTIONS,
    check_key,
    check_value,
    expiry_of,
    integer_of,
)
from ringwise.server.call import Call
from ringwise.server.clients import Client
from ringwise.server.errors import SYNTAX, CommandError
from ringwise.server.function import Key
from ringwise.server.run import command
from ringwise.server.view import DONE, View
from ringwise.wire.replies import Simple, Value
from ringwise.wire.resp import Request

NO_SCRIPT = "NOSCRIPT No matching script. Please use EVAL."
UNKNOWN_SCRIPT = (
    "ERR this script is not served; there is no Lua, only some scripts of lock libraries; see docs/use/locks.md"
)


def _increment(view: View, key: Key, given: Sequence[bytes]) -> Value:
    view.apply_if(key, counters.increment, b"%d" % integer_of(given[0]))
    return int(view.number(key))


def _increment_present(view: View, key: Key, given: Sequence[bytes]) -> Value:
    exists = view.apply_if(key, conditional.increment_present, b"%d" % integer_of(given[0]))
    return int(view.number(key)) if exists else None


def _release(view: View, key: Key, given: Sequence[bytes]) -> Value:
    return int(view.apply_if(key, conditional.delete_if, EQUAL, expected=given[0]))


def _renew(view: View, key: Key, given: Sequence[bytes], options: int = 0) -> Value:
    return int(view.apply_if(key, conditional.expire_if, given[0], ttl_ms=integer_of(given[1]), options=options))


def _extend(view: View, key: Key, given: Sequence[bytes]) -> Value:
    return _renew(view, key, given, EXPIRING | (ADDS if given[2] == b"0" else 0))


def _replace(view: View, key: Key, given: Sequence[bytes]) -> Value:
    """The value, the expected one, and perhaps EX or PX with a number."""
    value, expected, *option = given
    if option and (len(option) != 2 or option[0].upper() not in EXPIRY_OPTIONS):
        raise CommandError(SYNTAX)
    expiry_ms = expiry_of(view, option[0].upper(), option[1]) if option else 0
    is_met, _ = view.apply_if(key, conditional.set_if, EQUAL, expected, check_value(view, value), expiry_ms)
    return DONE if is_met else 0


SCRIPTS: dict[bytes, tuple[Callable[[View, Key, Sequence[bytes]], Value], int]] = {
    # By the SHA-1 of the text without white space, and with double quotes: the function, and how many arguments it needs.
    b"8495ec8158ab82a537af96feaa2f098671909b2f": (_release, 1),  # as in the documentation of Redis; aiocache, redlock
    b"d214d855453090fb73077dd608bef0fdf06d89f0": (_release, 1),  # redis-py
    b"69c83c2c72f194f785721733b61d8e231462a0f3": (_renew, 2),
    b"409f8ac7e94a48cdbc580ae97a2fef60def449e3": (_renew, 2),  # redis-py
    b"e2fec663793074635604e47026e7592ce9835275": (_extend, 3),  # redis-py
    b"636135a6d9b74beb4fda41e7506c13cc6273a0ed": (_replace, 2),  # aiocache
    b"182511ebe3f3ba1693484ff8fa50f90f0388a1a6": (_increment_present, 1),  # django-redis
    b"c1278cb02d2a088b4bcbdc62715cb0bb9cda9247": (_increment, 1),  # django-redis
}


@command
def eval_(view: View, name: bytes, count: bytes, *rest: bytes) -> Value:
    """EVAL and EVALSHA: script 1 key argument …"""
    script, needed = SCRIPTS[name]
    if count != b"1" or not rest:
        raise CommandError("ERR this script has one key")
    if len(rest) <= needed:
        raise CommandError("ERR this script needs other arguments")
    return script(view, check_key(view, rest[0]), rest[1:])


def _resolve(client: Client, line: Request) -> Request:
    """With the script's name in `SCRIPTS`."""
    name = client.clients.scripts.get(_note(client, line[1]) if line[0].lower() == b"eval" else line[1].lower())
    if name is None:
        raise CommandError(NO_SCRIPT)
    return [line[0], name, *line[2:]]


eval_.resolve = _resolve


def script_load(call: Call) -> None:
    call.answer(_note(call.client, call.arguments[2]))


def script_exists(call: Call) -> None:
    call.answer([int(each.lower() in call.client.clients.scripts) for each in call.arguments[2:]])


def script_flush(call: Call) -> None:
    call.client.clients.scripts.clear()
    call.answer(Simple("OK"))


def _note(client: Client, text: bytes) -> bytes:
    """From now on, EVALSHA finds the script on this node."""
    name = sha1(b"".join(text.replace(b"'", b'"').split())).hexdigest().encode()
    if name not in SCRIPTS:
        raise CommandError(UNKNOWN_SCRIPT)
    digest = sha1(text).hexdigest().encode()
    client.clients.scripts[digest] = name
    return digest
