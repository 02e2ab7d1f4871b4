"""A file of users, as Redis's `aclfile` and `ACL LIST` have it: a line `user NAME RULES` for each.

Unlike those, it may have a word in quotes with bytes in hexadecimal, such as "~a\\x1b". No rule of Redis begins with a quote.
"""

from __future__ import annotations

import re

from ringwise.core.errors import Refused
from ringwise.server.access.rules import Account, CheckName
from ringwise.server.errors import printable

NAME_BYTES_MAX = 128
BAD_LINES_MAX = 5  # that an error names
NO_BREAK_SPACE = "\N{NO-BREAK SPACE}".encode()
_QUOTED = re.compile(rb'"((?:[^"\\]*\\x[0-9a-fA-F]{2})+[^"\\]*)"')


def quoted(word: bytes) -> bytes:
    """Returns a name or a rule as printable UTF-8 that `accounts_in` reads back. Most words stay as they are."""
    text = word.decode(errors="surrogateescape")
    if text.isprintable() and not _QUOTED.fullmatch(word):
        return word
    return b'"%b"' % b"".join(map(_escaped, text))


def _escaped(character: str) -> bytes:
    data = character.encode(errors="surrogateescape")
    return data if character.isprintable() and character not in '"\\' else b"".join(b"\\x%02x" % each for each in data)


def _unquoted(word: bytes) -> bytes:
    found = _QUOTED.fullmatch(word)
    return re.sub(rb"\\x(..)", lambda escape: bytes.fromhex(escape[1].decode()), found[1]) if found else word


def checked_name(name: bytes) -> bytes:
    """Returns the name of a user, or raises Refused if no user may have it."""
    if re.search(rb"[\s\0]", name):
        raise Refused("Usernames can't contain spaces or null characters")
    if not 0 < len(name) <= NAME_BYTES_MAX or re.search(rb"[\x01-\x1f\x7f]", name):
        raise Refused(f"the name of a user has 1 to {NAME_BYTES_MAX} bytes, and no control characters")
    if name.startswith(b">"):
        raise Refused("the name of the user is missing before its password")
    return name


def accounts_in(text: bytes, check_name: CheckName) -> dict[bytes, Account]:
    """Parses a file of users into their accounts by name. Raises Refused if the file has no user, or has invalid lines."""
    accounts: dict[bytes, Account] = {}
    problems = []
    for number, words in enumerate(map(bytes.split, text.splitlines()), 1):
        if not words or words[0].startswith(b"#"):
            continue
        try:
            if any(NO_BREAK_SPACE in word for word in words):
                raise Refused("it has a no-break space, as text from a web page may; replace that by a space")
            if words[0].lower() != b"user" or len(words) < 2:
                raise Refused("it does not begin with 'user NAME'")
            name, *rules = map(_unquoted, words[1:])
            if checked_name(name) in accounts:
                raise Refused(f"an earlier line has the user '{printable(name)}', too")
            accounts[name] = Account().with_rules(rules, check_name)
        except Refused as refusal:
            problems.append(f"line {number}: {refusal}")
        if len(problems) == BAD_LINES_MAX:
            break
    if problems or not accounts:
        raise Refused(
            f"no user was changed: {'; '.join(problems) or 'the file has no line such as: user NAME on >PASSWORD'}"
        )
    return accounts
