"""Plain values under keys: GET, SET, MGET, MSET, DEL, EXISTS.

The session serves `GET key` and `SET key value` itself as it reads them. Here are the commands with options, with other
spellings, and with keys and values beyond a limit.
"""

from __future__ import annotations

from collections.abc import Sequence

from ringwise.core.data import versions
from ringwise.core.operations import conditional, strings
from ringwise.core.operations.conditional import DIFFERENT, EQUAL
from ringwise.core.operations.draft import NX, XX
from ringwise.core.operations.group import no_step
from ringwise.server.arguments import (
    EXPIRY_OPTIONS,
    can_be,
    check_key,
    check_value,
    distinct,
    expiry_of,
)
from ringwise.server.errors import SYNTAX, CommandError, wrong_arity
from ringwise.server.function import Data, Key
from ringwise.server.run import command, deletion, update
from ringwise.server.view import DONE, View
from ringwise.wire.replies import Value

CONDITIONS = {b"NX": NX, b"XX": XX, b"IFEQ": EQUAL, b"IFNE": DIFFERENT}

# A request of a few bytes may name one large value a million times. 64 MiB is as much as 64 of the largest values, and far more
# than clients ask for at once; the reply is built in memory, more than once.
REPLY_BYTES_MAX = 64 * 1024 * 1024


@command
def get(view: View, key: Key) -> Value:
    return view.string(key)


@command
def mget(view: View, *keys: bytes) -> Value:
    view.needs_members = False
    values: list[Value] = []
    size = 0
    for record in view.read_all(keys):
        live = versions.visible_version(record, view.wall_ms)
        value = live.value if live is not None and versions.is_plain(live) else None
        size += len(value or b"")
        check_reply_size(size)  # at once, since each value is a copy
        values.append(value)
    return values


def check_reply_size(size: int) -> None:
    if size > REPLY_BYTES_MAX:
        raise CommandError(f"ERR the reply has more than {REPLY_BYTES_MAX} bytes; ask for fewer at once")


@command
def exists(view: View, *keys: bytes) -> Value:
    view.needs_members = False
    return sum(versions.visible_version(record, view.wall_ms) is not None for record in view.read_all(keys))


@command
def set_(view: View, key: Key, value: Data, *words: bytes) -> Value:
    if not words:
        view.put(key, value)
        return DONE
    options = _set_options(words)
    expiry_ms = expiry_of(view, options.lifetime, options.time) if options.lifetime in EXPIRY_OPTIONS else 0
    keeps_expiry, returns_old = options.lifetime == b"KEEPTTL", options.returns_old
    is_met, old = True, None
    if options.condition:
        condition, expected = CONDITIONS[options.condition], options.expected
        is_met, old = view.apply_if(
            key, conditional.set_if, condition, expected, value, expiry_ms, keeps_expiry, returns_old
        )
    elif keeps_expiry or returns_old:
        old = view.apply(key, strings.set_, value, expiry_ms, keeps_expiry, returns_old)
    else:
        view.put(key, value, expiry_ms)
    return old if returns_old else DONE if is_met else None


class _SetOptions:
    condition = expected = b""
    lifetime = time = b""  # EX and its kin, or KEEPTTL
    returns_old = False


def _set_options(words: Sequence[bytes]) -> _SetOptions:
    """In the combinations that Redis allows."""
    options, rest = _SetOptions(), iter(words)
    for word in rest:
        option = word.upper()
        argument = next(rest, None) if option in EXPIRY_OPTIONS or option.startswith(b"IF") else b""
        if argument is None:
            raise CommandError(SYNTAX)
        if option in CONDITIONS and options.condition in (b"", option):
            options.condition, options.expected = option, argument
        elif (option in EXPIRY_OPTIONS or option == b"KEEPTTL") and options.lifetime in (b"", option):
            options.lifetime, options.time = option, argument
        elif option == b"GET":
            options.returns_old = True
        else:
            raise CommandError(SYNTAX)
    return options


@update
def getset(view: View, key: Key, value: Data) -> Value:
    return view.apply(key, strings.set_, value, returns_old=True)


@update
def getdel(view: View, key: Key) -> Value:
    return view.apply(key, strings.take)


@command
def setex(view: View, key: Key, lifetime: bytes, value: Data) -> Value:
    """SETEX and PSETEX."""
    view.put(key, value, expiry_of(view, b"PX" if view.name == "psetex" else b"EX", lifetime))
    return DONE


@command
def set_new(view: View, key: Key, value: Data) -> Value:
    is_met, _ = view.apply_if(key, conditional.set_if, NX, expected=b"", value=value)
    return int(is_met)


@command
def set_all_new(view: View, *pairs: bytes) -> Value:
    """MSETNX."""
    values = _pairs_in(view, pairs)
    if len(values) == 1:
        return set_new.body(view, *values.popitem())
    if not view.is_atomic:
        raise no_step(view.bucket, "MSETNX needs keys with the same {hashtag} that are not linearizable")
    if any(map(view.visible, values)):
        return 0
    for key, value in values.items():
        view.put(key, value)
    return 1


def _pairs_in(view: View, pairs: Sequence[bytes]) -> dict[bytes, bytes]:
    if len(pairs) % 2:
        raise CommandError(wrong_arity(view.name))
    keys, values = pairs[::2], pairs[1::2]
    return {check_key(view, key): check_value(view, value) for key, value in zip(keys, values, strict=True)}


@command
def delete_if(view: View, key: Key, *condition: bytes) -> Value:
    """DELEX key [IFEQ value | IFNE value], and DELIFEQ key value."""
    if view.name == "delifeq":
        condition = (b"IFEQ", *condition)
    if not condition:
        return int(view.apply_if(key, strings.delete))
    if len(condition) != 2 or condition[0].upper() not in (b"IFEQ", b"IFNE"):
        raise CommandError(SYNTAX)
    return int(view.apply_if(key, conditional.delete_if, CONDITIONS[condition[0].upper()], condition[1]))


@command
def mset(view: View, *pairs: bytes) -> Value:
    for key, value in _pairs_in(view, pairs).items():
        view.put(key, value)
    return DONE


@deletion
def delete(view: View, *names: bytes) -> Value:
    """A key that is named twice counts once, and one that cannot exist does not count."""
    keys = [key for key in distinct(names) if can_be(view, key)]
    return view.delete(keys) if keys else 0
