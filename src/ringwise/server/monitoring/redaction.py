"""What SLOWLOG, MONITOR and the audit log may show of a command line (P5).

A word is shown only if it is known to be no password. So a command that is unknown, misspelt or has the wrong number of
arguments loses its arguments, and so does a new command about connections or the server until `_PLAIN` lists it.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from ringwise.core.consistency import Level
from ringwise.core.errors import UnknownLevel
from ringwise.server.access.rules import is_rule, redacted
from ringwise.server.execute.call import Command, CommandTable
from ringwise.wire.resp import Request

HIDDEN = b"(redacted)"
# Searching a whole large request would hold the event loop.
WORDS_MAX = 128
TEXT_BYTES_MAX = 64 * 1024

# A command of these groups may carry a password, or another command, unless it is on keys or in `_PLAIN`.
_GUARDED_GROUPS = "connection", "server", "ringwise"
_PLAIN = frozenset(
    ("client", "debug", "echo", "flushall", "flushdb", "info", "latency", "lolwut", "memory", "ping", "select", "slowlog", "time",
     "rw.backup", "rw.bucket", "rw.consistency", "rw.dev", "rw.hot", "rw.job", "rw.members", "rw.repair", "rw.replace",
     "rw.ring", "rw.undo")
)  # fmt: skip
_PLAIN_SETTING = re.compile(
    rb"(?:slowlog|acllog|tracking|hash|list|set|zset|stream)-[a-z-]+|rw\.multi|notify-keyspace-events|timeout|tcp-keepalive",
    re.IGNORECASE,
)
_SETTING = re.compile(rb"[a-z.-]{1,64}", re.IGNORECASE)
_NAMES_IN_FILE = re.compile(rb"^[ \t]*user[ \t]+(\S+)", re.IGNORECASE | re.MULTILINE)
_CALLED = re.compile(rb"""(?:redis|server)\.p?call\s*\(\s*["']([\w.]+)["']""")


def without_secrets(table: CommandTable, line: Request) -> Request:
    """Returns a command line as logs may show it, with "(redacted)" for the words that may be passwords."""
    if len(line) > 2 and table.find(line[0]) is table.commands["rw.at"] and _is_level(line[1]):
        return [*line[:2], *_without_secrets(table, line[2:])]
    return _without_secrets(table, line)


def _without_secrets(table: CommandTable, line: Request) -> Request:
    command = table.find(line[0])
    if command is None:
        return [HIDDEN]
    row = command.by_name.get(line[1].lower()) if command.is_family and len(line) > 1 else command
    if row is not None and row.accepts(len(line)) and _is_plain(command) and not _calls_guarded(table, command, line):
        return line
    names = 2 if row is not None and row.parent else 1
    shown = [*line[:names], *_safe_arguments(row.full_name if row else "", line[names:WORDS_MAX])]
    return shown if len(shown) >= len(line) or HIDDEN in shown[-1] else [*shown, HIDDEN]


def _is_plain(command: Command | None) -> bool:
    """Returns whether a command is known, and takes no password."""
    return command is not None and (
        command.is_on_keys or command.group not in _GUARDED_GROUPS or command.name in _PLAIN
    )


def _calls_guarded(table: CommandTable, command: Command, line: Request) -> bool:
    """Returns whether the line has the text of a script that tries to call a command such as AUTH. No script may do that."""
    texts = line[1:4] if command.is_script else ()
    return any(not _is_plain(table.find(name)) for text in texts for name in _CALLED.findall(text, 0, TEXT_BYTES_MAX))


def _is_level(word: bytes) -> bool:
    try:
        Level.parse(word[:64])
    except UnknownLevel:
        return False
    return True


def _safe_arguments(name: str, words: Request) -> Iterator[bytes]:
    """Yields the arguments that logs may show of a command that can carry a password, such as ACL SETUSER. The words behind
    an unrecognised word are withheld, because they may be the rest of a password with spaces.
    """
    match name, words:
        case "acl|setuser", [user, *rules]:
            yield redacted(user)
            for rule in rules:
                if not is_rule(rule):
                    return
                yield redacted(rule)
        case "acl|deluser" | "acl|getuser", _:
            yield from map(redacted, words)
        case "acl|load", [text, *options]:
            yield HIDDEN
            yield from (each for each in options[:1] if each.upper() == b"PRUNE")
            yield from map(redacted, _NAMES_IN_FILE.findall(text, 0, TEXT_BYTES_MAX))
        case "config|set", _ if len(words) % 2 == 0:
            is_understood = True
            for setting, value in zip(words[::2], words[1::2], strict=True):
                if _PLAIN_SETTING.fullmatch(setting):
                    yield from (setting, value)
                else:
                    yield from (setting if is_understood and _SETTING.fullmatch(setting) else HIDDEN, HIDDEN)
                    is_understood = False
        case "rw.restore", [action, *_]:  # The other actions have users or data behind the name of the backup.
            yield from words if action.upper() == b"BUCKET" else words[:2]
