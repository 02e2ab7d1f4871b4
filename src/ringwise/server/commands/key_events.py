"""The kind of change that each command makes to its keys, from which its key events follow (core/events/kinds.py, R13)."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeAlias

from ringwise.core.events.kinds import KEY_MISS, KINDS, NEW, fields_at
from ringwise.core.events.publisher import Announcement
from ringwise.core.operations.table import LabelledStep, Step
from ringwise.server.commands.collections.option_keys import source_and_target
from ringwise.server.commands.streams import stream_keys
from ringwise.server.execute.arguments import can_be
from ringwise.server.execute.call import CommandTable
from ringwise.server.execute.view import View
from ringwise.wire.resp import Request

Changes: TypeAlias = list[tuple[bytes, str]]  # keys with their kinds, in the order of Redis's events
# Returns the changes of a command line. The line has the right number of words, but may be wrong otherwise.
Declaration: TypeAlias = Callable[[Request], Changes]


def on(kind: str, keys: slice = slice(1, 2)) -> Declaration:
    return lambda line: [(key, kind) for key in line[keys]]


def _has(word: bytes, words: Sequence[bytes]) -> bool:
    return any(len(each) == len(word) and each.upper() == word for each in words)


def _set(line: Request) -> Changes:
    words = map(bytes.upper, line[3:])
    for word in words:
        if word == b"KEEPTTL":
            return [(line[1], "set_value")]
        if word not in (b"NX", b"XX", b"GET"):
            next(words, None)  # its value
    return [(line[1], "set")]


def _zadd(line: Request) -> Changes:
    """Returns the key of a ZADD line with its kind of change: "zincr" with the option INCR, and otherwise "zadd"."""
    return [(line[1], "zincr" if len(line) < 12 and _has(b"INCR", line[2:-2]) else "zadd")]


def _by_time(width: int, with_time: str, without: str) -> Declaration:
    """Returns a function that finds the kind of change of an HGETEX or HSETEX line: `with_time` if the line sets an expiry,
    and otherwise `without`. `width` is the number of words for each field.
    """

    def changes(line: Request) -> Changes:
        at = fields_at(line)
        count = b"".join(line[at - 1 : at])
        options = [*line[2:at], *line[at + width * int(count) :]] if count.isdigit() and len(count) < 10 else []
        return [
            (line[1], with_time if any(_has(each, options) for each in (b"EX", b"PX", b"EXAT", b"PXAT")) else without)
        ]

    return changes


def _list_move(line: Request) -> Changes:
    from_left, to_left = (_has(b"LEFT", line[3:4]), _has(b"LEFT", line[4:5])) if line[4:] else (False, True)
    return [(line[2], "lpush" if to_left else "rpush"), (line[1], "lpop" if from_left else "rpop")]


def _multiple_pop(count_at: int) -> Declaration:
    def changes(line: Request) -> Changes:
        count = line[count_at]
        end = count_at + 1 + (int(count) if count.isdigit() and len(count) < 10 else 0)
        kinds = {b"LEFT": "lpop", b"RIGHT": "rpop", b"MIN": "zpopmin", b"MAX": "zpopmax"}
        kind = kinds.get(b"".join(line[end : end + 1]).upper())
        return [(key, kind) for key in line[count_at + 1 : end] if kind]

    return changes


def _on_target(kind: str) -> Declaration:
    return lambda line: [(key, kind) for key in source_and_target(line)[1:]]


def _rename(line: Request) -> Changes:
    return [(line[1], "rename_from"), (line[2], "rename_to")]


def _of_group(line: Request) -> Changes:
    kind = f"xgroup-{line[1].lower().decode('latin-1')}"
    return [(key, kind) for key in line[2:3] if kind in KINDS]


_ALL_KEYS = slice(1, None)
_BUT_LAST = slice(1, -1)
_SECOND = slice(2, 3)
_NAMED_AS_THEIR_KIND = """append expire hdel hincrby hincrbyfloat hset incrby incrbyfloat linsert lpop lpush lrem lset ltrim pfadd
    pfmerge restore rpop rpush sadd sdiffstore setbit setrange sinterstore spop srem sunionstore xdel xsetid xtrim zdiffstore
    zinterstore zpopmax zpopmin zrangestore zrem zremrangebylex zremrangebyrank zremrangebyscore zunionstore"""
_OTHERS: dict[str, Declaration] = {
    "set": _set,
    "getset psetex setex setnx rw.cas rw.put": on("set"),
    "mset msetnx": on("set", slice(1, None, 2)),
    "bitop": on("set", _SECOND),
    "bitfield": on("setbit"),
    "rw.load": lambda line: [(line[1], "set" if _has(b"STRING", line[3:4]) else "restore")],
    "rw.merge": lambda line: [(line[1], "restore")],
    "rw.place": lambda line: [(line[2], "restore"), (line[1], "del")],
    "rw.pfload": on("pfmerge"),
    "decr decrby incr rw.incr": on("incrby"),
    "del unlink": on("del", _ALL_KEYS),
    "delex delifeq getdel rw.del": on("del"),
    "expireat getex persist pexpire pexpireat": on("expire"),
    "copy": on("copy_to", _SECOND),
    "move": lambda line: [(line[1], "move_from"), (line[1], "move_to")],
    "rename renamenx": _rename,
    "hmset hsetnx": on("hset"),
    "hexpire hexpireat hpexpire hpexpireat": on("hexpire"),
    "hpersist": on("hpersist"),
    "hgetdel": on("hdel"),
    "hgetex": _by_time(1, "hexpire", "hpersist"),
    "hsetex": _by_time(2, "hsetex", "hset"),
    "lpushx": on("lpush"),
    "rpushx": on("rpush"),
    "blpop": on("lpop", _BUT_LAST),
    "brpop": on("rpop", _BUT_LAST),
    "blmove brpoplpush lmove rpoplpush": _list_move,
    "lmpop zmpop": _multiple_pop(1),
    "blmpop bzmpop": _multiple_pop(2),
    "smove": lambda line: [(line[1], "srem"), (line[2], "sadd")],
    "zadd": _zadd,
    "geoadd": on("zadd"),
    "georadius georadiusbymember": _on_target("georadiusstore"),
    "geosearchstore": on("geosearchstore"),
    "sort": _on_target("sortstore"),
    "zincrby": on("zincr"),
    "bzpopmin": on("zpopmin", _BUT_LAST),
    "bzpopmax": on("zpopmax", _BUT_LAST),
    "xadd": lambda line: [(line[1], "xadd"), (line[1], "xtrim")],
    "rw.xload": on("xadd"),
    "xack": lambda _line: [],
    "xautoclaim xclaim": on("xgroup-createconsumer"),
    "xgroup": _of_group,
    "xreadgroup": lambda line: [(key, "xgroup-createconsumer") for key in stream_keys.keys_in(line)],
}
DECLARED: dict[bytes, Declaration] = {name.encode(): on(name) for name in _NAMED_AS_THEIR_KIND.split()}
DECLARED |= {name.encode(): declaration for names, declaration in _OTHERS.items() for name in names.split()}


def _changes_of(line: Request) -> Changes:
    declaration = DECLARED.get(line[0].lower())
    return list(dict.fromkeys(declaration(line))) if declaration else []


def announce(announcement: Announcement, view: View, run: Callable[[], bytes]) -> bytes:
    """Runs a command by calling `run`, returns its reply, and announces key events by comparing its keys before and after."""
    line = view.arguments
    wall_ms = view.wall_ms
    changes = [(key, KINDS[kind]) for key, kind in _changes_of(line) if can_be(view, key)]
    records = {key: view.peek(key) for key, _ in changes}
    looks = [kind.look(records[key], wall_ms, line) for key, kind in changes]
    for (key, _), before in zip(changes, looks, strict=True):
        if before is None:
            announcement.finds_absent(key, records[key])
        else:
            announcement.finds_present(key, records[key], wall_ms)
    reply = run()
    first = len(announcement.events)
    created: set[bytes] = set()
    for (key, kind), before in zip(changes, looks, strict=True) if reply[:1] != b"-" else ():
        after = kind.look_after(records[key], view.peek(key), wall_ms, line)
        announcement.add(key, [each for each in kind.events(before, after) if each != NEW or key not in created])
        announcement.leaves(key, after, wall_ms)
        created.add(key)
    if DECLARED.get(line[0].lower()) is _rename:  # Redis makes the new key first
        announcement.events[first:] = sorted(announcement.events[first:], key=lambda each: each[1] != NEW)
    return reply


def kinds_of_changes(line: Request) -> dict[bytes, str]:
    """Returns the kind of change that a command line makes to each of its keys. Of several for one key, the first counts."""
    return dict(reversed([*_changes_of(line)]))


def announce_operation[T](announcement: Announcement, view: View, key: bytes, name: str, run: Callable[[], T]) -> T:
    """Calls `run`, which changes one key for a command on several groups (R17), and returns its result. It announces the key
    events of that change, whose kind is `name`.
    """
    kind = KINDS[name]
    record = view.peek(key)
    if (before := kind.look(record, view.wall_ms)) is None:
        announcement.finds_absent(key, record)
    else:
        announcement.finds_present(key, record, view.wall_ms)
    result = run()
    after = kind.look_after(record, view.peek(key), view.wall_ms)
    announcement.add(key, kind.events(before, after))
    announcement.leaves(key, after, view.wall_ms)
    return result


def labelled(step: Step, view: View, key: bytes, is_elsewhere: bool) -> Step:
    """Returns a plan's step, labelled with the kind of change that the command makes to `key`, if any, so that the owner can
    send key events. `is_elsewhere` says that the key is in another bucket, as the target of MOVE is.
    """
    kinds = [kind for each, kind in _changes_of(view.arguments) if each == key]
    return LabelledStep(step.name, step.arguments(), kinds[-is_elsewhere]) if kinds else step


def announce_misses(announcement: Announcement, view: View, table: CommandTable) -> None:
    """Announces "keymiss" for each absent key of the view's command, if that is a read and no script."""
    command, line = table.innermost(view.arguments)
    for key in command.keys_of(line) if command is not None and command.only_reads and not command.is_script else ():
        if view.visible(key) is None:
            announcement.finds_absent(key, view.read(key))
            announcement.add(key, [KEY_MISS])
