"""Plain values under keys: GET, SET, MGET, MSET, DEL, EXISTS.

The session serves `GET key` and `SET key value` itself as it reads them. Here are the commands with options, with other
spellings, and with keys and values beyond a limit.
"""

from __future__ import annotations

from ringwise.core.consistency import LINEARIZABLE
from ringwise.core.data import versions
from ringwise.core.data.versions import Write
from ringwise.core.operations.change import NX, XX
from ringwise.core.operations.conditional import DIFFERENT, EQUAL
from ringwise.server.arguments import EXPIRY_OPTIONS, can_be, check_key, check_value, expiry_of
from ringwise.server.call import Call
from ringwise.server.errors import SYNTAX, CommandError, wrong_arity
from ringwise.server.gather import Gather, answer_ok, fail_write, read_all, update, was_applied
from ringwise.wire.replies import OK, Value

CONDITIONS = {b"NX": NX, b"XX": XX, b"IFEQ": EQUAL, b"IFNE": DIFFERENT}

# A request of a few bytes may name one large value a million times. 64 MiB is as much as 64 of the largest values, and far more
# than clients ask for at once; the reply is built in memory, more than once.
REPLY_BYTES_MAX = 64 * 1024 * 1024


def get(call: Call) -> None:
    key = call.arguments[1]
    check_key(call, key)
    call.node.get(key, call.level, call.batch, call.index)


def mget(call: Call) -> None:
    read_all(call, call.arguments[1:], _values)


def _values(gather: Gather) -> None:
    wall_ms = gather.call.node.now.wall_ms
    values: list[Value] = []
    size = 0
    for record in gather.records:
        live = versions.visible_version(record, wall_ms)
        value = live.value if live is not None and versions.is_plain(live) else None
        size += len(value or b"")
        check_reply_size(size)  # at once, since each value is a copy
        values.append(value)
    gather.call.answer(values)


def check_reply_size(size: int) -> None:
    if size > REPLY_BYTES_MAX:
        raise CommandError(f"ERR the reply has more than {REPLY_BYTES_MAX} bytes; ask for fewer at once")


def exists(call: Call) -> None:
    read_all(call, call.arguments[1:], _count)


def _count(gather: Gather) -> None:
    """How many of the keys exist, or did before they were deleted."""
    wall_ms = gather.call.node.now.wall_ms
    gather.call.answer(sum(versions.visible_version(record, wall_ms) is not None for record in gather.records))


def set_(call: Call) -> None:
    key, value = call.arguments[1:3]
    options = _set_options(call)
    expiry_ms = next((expiry_of(call, option, options[option]) for option in EXPIRY_OPTIONS if option in options), 0)
    check_value(call, value)
    arguments = (value, expiry_ms, int(b"KEEPTTL" in options), int(b"GET" in options))
    condition = next(filter(options.__contains__, CONDITIONS), None)
    if condition is not None:  # R7: of several clients at the same time, one wins
        done = value_before if b"GET" in options else _ok_or_null
        update(call, key, "set_if", (CONDITIONS[condition], options[condition], *arguments), done, LINEARIZABLE)
    elif b"GET" in options or b"KEEPTTL" in options:
        update(call, key, "set", arguments, value_before if b"GET" in options else answer_ok)
    else:
        put(call, key, value, expiry_ms)


def put(call: Call, key: bytes, value: bytes, expiry_ms: int) -> None:
    """Sets a key without reading it; 0: it does not expire."""
    check_key(call, key)
    check_value(call, value)
    call.client.note_write(call.node, key, call.level)
    if expiry_ms:
        call.node.write(key, Write(value=value, expiry_ms=expiry_ms), call.level, call.batch, call.index)
    else:
        call.node.put(key, value, call.level, call.batch, call.index)


def _set_options(call: Call) -> dict[bytes, bytes]:
    """Options and their arguments, in the combinations that Redis allows."""
    options: dict[bytes, bytes] = {}
    rest = iter(call.arguments[3:])
    for text in rest:
        option = text.upper()
        lifetime = [*EXPIRY_OPTIONS, b"KEEPTTL"]
        argument: bytes | None = b""
        if option in CONDITIONS:
            clash = [other for other in CONDITIONS if other != option]
            if option.startswith(b"IF"):
                argument = next(rest, None)
        elif option in lifetime:
            clash = [other for other in lifetime if other != option]
            if option != b"KEEPTTL":
                argument = next(rest, None)
        elif option == b"GET":
            clash = []
        else:
            raise CommandError(SYNTAX)
        if argument is None or any(other in options for other in clash):
            raise CommandError(SYNTAX)
        options[option] = argument
    return options


def _ok_or_null(gather: Gather) -> None:
    if was_applied(gather):
        gather.call.reply(OK)
    else:
        gather.call.answer(None)


def set_new(call: Call) -> None:
    """SETNX, and MSETNX of one key."""
    key, value, *others = call.arguments[1:]
    if others:
        raise CommandError("ERR MSETNX takes one key here: several keys have no common order; use SET with NX for each")
    check_value(call, value)
    arguments = (NX, b"", value, 0, 0, 0)
    update(call, key, "set_if", arguments, answer_applied, LINEARIZABLE)


def delete_if(call: Call) -> None:
    """DELEX key [IFEQ value | IFNE value], and DELIFEQ key value."""
    key, *condition = call.arguments[1:]
    if call.arguments[0].lower() == b"delifeq":
        condition = [b"IFEQ", *condition]
    if not condition:
        update(call, key, "delete", (), _count, LINEARIZABLE)
        return
    if len(condition) != 2 or condition[0].upper() not in (b"IFEQ", b"IFNE"):
        raise CommandError(SYNTAX)
    update(call, key, "delete_if", (CONDITIONS[condition[0].upper()], condition[1]), answer_applied, LINEARIZABLE)


def answer_applied(gather: Gather) -> None:
    """1 if a conditional change was made, else 0."""
    gather.call.answer(int(was_applied(gather)))


def value_before(gather: Gather) -> None:
    gather.call.answer(versions.value_of(gather.records[0], gather.call.node.now.wall_ms))  # of a plain type


def mset(call: Call) -> None:
    pairs = call.arguments[1:]
    if len(pairs) % 2:
        raise CommandError(wrong_arity("mset"))
    keys, values = pairs[::2], pairs[1::2]
    for key, value in zip(keys, values, strict=True):
        check_key(call, key)
        check_value(call, value)
    gather = Gather(call, len(keys), answer_ok, fail_write)
    for index, (key, value) in enumerate(zip(keys, values, strict=True)):
        call.client.note_write(call.node, key, call.level)
        call.node.put(key, value, call.level, gather, index)


def delete(call: Call) -> None:
    # A key that is named twice counts once, and one that cannot exist does not count.
    keys = [key for key in dict.fromkeys(call.arguments[1:]) if can_be(call, key)]
    if not keys:
        call.answer(0)
        return
    call.begin_update(keys)
    gather = Gather(call, len(keys), _count, fail_write)
    for index, key in enumerate(keys):
        call.client.note_write(call.node, key, call.level)
        call.node.update(key, "delete", (), call.level, gather, index)
