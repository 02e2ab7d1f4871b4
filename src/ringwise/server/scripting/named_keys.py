"""Tells by the text of a script that it uses no keys but those that its call names. Only then may later commands of its
connection begin beside it (B1).

It knows one form, which is that of most scripts on one key:

    local key = KEYS[1]                     an alias
    redis.call('INCR', key)                 a command in quotes, and its only key
    redis.call('PUBLISH', channel, text)    a command without keys

If `redis.call`, `KEYS` or an alias occurs in any other way, the script counts as one that may use any key.
"""

from __future__ import annotations

import re
from functools import lru_cache

from ringwise.server.execute.call import CommandTable

TEXT_BYTES_MAX = 4096  # about a millisecond
TEXTS_MAX = 1024

_COMMENT_OR_STRING = re.compile(
    rb"""(?:--)?\[(=*)\[.*?\]\1\]|--[^\r\n]*|"(?:\\.|[^\\"])*"|'(?:\\.|[^\\'])*'""", re.DOTALL
)
_NAMED = rb"KEYS\s*\[\s*\d+\s*\]"
_ALIAS = re.compile(rb"\blocal\s+(\w+)((?:\s*,\s*\w+)*)\s*=\s*%b(?=\s*(?:[,;]|(?!and\b|or\b)\w))" % _NAMED)
_CALL = re.compile(rb"\bredis\.p?call\s*\(\s*'(\w+)'(?=\s*[,)])(?:\s*,\s*(%b|\w+)(?=\s*([,)])))?" % _NAMED)
_HARMLESS = re.compile(rb"\bredis\.(?!p?call\b)\w+|'\w*'")
_REACH_KEYS = frozenset((b"redis", b"KEYS", b"_G", b"load", b"loadstring"))
_WITHOUT_KEYS = frozenset(("time", "publish", "spublish", "ping", "echo"))


def uses_only_named_keys(table: CommandTable, text: bytes) -> bool:
    """Returns True if the text of a valid script proves that it uses only the keys in KEYS. Returns False otherwise, also if
    the text is too long or intricate to tell.
    """
    # hot path
    return len(text) <= TEXT_BYTES_MAX and _has_the_form(table, text)


@lru_cache(TEXTS_MAX)
def _has_the_form(table: CommandTable, text: bytes) -> bool:
    """Deletes the known uses of `redis`, `KEYS` and the aliases from the code, and returns whether no other use remains."""
    code = _COMMENT_OR_STRING.sub(_shortened, text)
    aliases = {name for name, _ in _ALIAS.findall(code)}

    def without_its_key(call: re.Match[bytes]) -> bytes:
        command = table.find(call[1])
        key = call[2] or b""
        is_last = call[3] == b")"
        if command is None:
            return call[0]
        is_named = key in aliases or key.endswith(b"]")
        is_only_key = command.find_keys is None and command.keys[0] == 1 and (command.keys[1] == 1 or is_last)
        return b" " if (is_named and is_only_key) or command.name in _WITHOUT_KEYS else call[0]

    rest = _HARMLESS.sub(b" ", _CALL.sub(without_its_key, _ALIAS.sub(rb"\2 ", code)))
    return (_REACH_KEYS | aliases).isdisjoint(re.findall(rb"\w+", rest))


def _shortened(found: re.Match[bytes]) -> bytes:
    """Returns the replacement for a Lua comment or string literal that a regex has found. A comment becomes a space. A
    literal is emptied, unless it could be the name of a command.
    """
    if found[0].startswith(b"--"):
        return b" "
    return b"'%b'" % found[0][1:-1] if found[0][1:-1].isalnum() else b"''"
