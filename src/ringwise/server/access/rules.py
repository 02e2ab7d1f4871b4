"""The rules of a user, in the syntax of Redis's `ACL SETUSER`. For buckets, it is that of Valkey: `db=shop,1`.

The topology document has the rules as `ACL LIST` shows them, so with the SHA-256 of each password in its place.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from hashlib import sha256

from ringwise.core.cluster.bucket_rules import is_label
from ringwise.core.cluster.document import NUMBERED_BUCKETS
from ringwise.core.errors import Refused
from ringwise.core.glob import PATTERN_BYTES_MAX
from ringwise.server.access.key_access import BOTH, READ, WRITE
from ringwise.server.errors import printable

EVERYTHING = b"*"
PATTERNS_MAX = 256  # of keys, and of channels, in a selector: each command may have to try them all
SELECTORS_MAX = 32

CheckName = Callable[[str], None]  # raises ValueError if a rule such as "+get" names no known command or category

_SYNTAX = "Syntax error"
_HASH = re.compile(rb"[0-9a-f]{64}")
_KEY_RULE = re.compile(rb"(?:%([RW]+))?~(.*)", re.IGNORECASE | re.DOTALL)
_SECRET = re.compile(rb"(?:(^|[ (])[<#!]|>).*", re.DOTALL)
_KEY_SIGNS = {READ: b"%R~", WRITE: b"%W~", BOTH: b"~"}
_PAYLOAD_FLAGS = b"sanitize-payload", b"skip-sanitize-payload"  # without effect: RESTORE checks every payload
_ALIASES = {b"allkeys": b"~*", b"allchannels": b"&*", b"allcommands": b"+@all", b"nocommands": b"-@all"}
_WITH_SIGN = re.compile(rb"[-+~%&(]|[><#!].|db=", re.IGNORECASE | re.DOTALL)
_WORDS = {
    b"on", b"off", b"nopass", b"resetpass", b"reset", b"resetkeys", b"resetchannels", b"clearselectors", b"alldbs", b"resetdbs",
    *_ALIASES, *_PAYLOAD_FLAGS,
}  # fmt: skip


def hash_of(password: bytes) -> bytes:
    return sha256(password).hexdigest().encode()


def redacted(rule: bytes) -> bytes:
    """Returns a rule with its password or password hash replaced by "(redacted)", for logs and errors."""
    return _SECRET.sub(rb"\1(redacted)", rule)


def is_rule(word: bytes) -> bool:
    """Returns whether an argument of ACL SETUSER looks like a rule. Any other may be a password that lacks its ">"."""
    return not word or bool(_WITH_SIGN.match(word)) or word.lower().rstrip(b")") in _WORDS


@dataclass
class Selector:
    """Commands, with the keys and channels that they may use. A command line needs one selector that allows all of it."""

    keys: dict[bytes, int] = field(default_factory=dict)  # by pattern: READ, WRITE or BOTH
    channels: list[bytes] = field(default_factory=list)
    commands: list[str] = field(default_factory=lambda: ["-@all"])  # the last one that applies counts

    def apply(self, rule: bytes, check_name: CheckName) -> None:
        """Applies one rule on keys, channels or commands. Raises ValueError if it is invalid or exceeds a limit."""
        rule = _ALIASES.get(rule.lower(), rule)
        if rule.lower() == b"resetkeys":
            self.keys = {}
        elif rule.lower() == b"resetchannels":
            self.channels = []
        elif found := _KEY_RULE.fullmatch(rule):
            signs = (found[1] or b"RW").upper()
            self._add_keys(_checked(found[2]), READ * (b"R" in signs) | WRITE * (b"W" in signs))
        elif rule.startswith(b"&"):
            self._add_channels(_checked(rule[1:]))
        elif rule.startswith((b"+", b"-")):
            self._add_commands(printable(rule.lower()), check_name)
        else:
            raise ValueError(_SYNTAX)
        if max(len(self.keys), len(self.channels)) > PATTERNS_MAX:
            raise ValueError(f"A user has at most {PATTERNS_MAX} patterns of keys, and as many of channels")

    def _add_keys(self, pattern: bytes, access: int) -> None:
        if self.keys.get(EVERYTHING) == BOTH and (pattern, access) != (EVERYTHING, BOTH):
            raise ValueError(_without_effect("keys"))
        self.keys[pattern] = self.keys.get(pattern, 0) | access
        if self.keys.get(EVERYTHING) == BOTH:
            self.keys = {EVERYTHING: BOTH}

    def _add_channels(self, pattern: bytes) -> None:
        if pattern == EVERYTHING:
            self.channels = [pattern]
        elif self.channels == [EVERYTHING]:
            raise ValueError(_without_effect("channels"))
        elif pattern not in self.channels:
            self.channels.append(pattern)

    def _add_commands(self, rule: str, check_name: CheckName) -> None:
        name = rule[1:]
        if name == "@all":
            self.commands = [rule]
            return
        check_name(rule)
        self.commands = [each for each in self.commands if each[1:] != name and not each[1:].startswith(f"{name}|")]
        self.commands.append(rule)

    def key_rules(self) -> list[bytes]:
        return [_KEY_SIGNS[access] + pattern for pattern, access in self.keys.items()]

    def channel_rules(self) -> list[bytes]:
        return [b"&" + pattern for pattern in self.channels]

    def rules(self) -> list[bytes]:
        reset = [] if self.channels == [EVERYTHING] else [b"resetchannels"]
        return [*self.key_rules(), *reset, *self.channel_rules(), *map(str.encode, self.commands)]


@dataclass
class Account:
    """All rules of one user. A new account is off, and may run no command."""

    is_on: bool = False
    takes_any_password: bool = False
    payload_flag: bytes = _PAYLOAD_FLAGS[0]
    hashes: list[bytes] = field(default_factory=list)
    buckets: list[str] | None = None  # None: all
    selectors: list[Selector] = field(default_factory=lambda: [Selector()])  # the first one needs no parentheses

    def with_rules(self, rules: Iterable[bytes], check_name: CheckName = lambda _: None) -> Account:
        """Applies the rules to this account in place, and returns the account. Raises Refused at the first invalid rule."""
        for rule in _with_whole_selectors(rules):
            try:
                self._apply(rule, check_name)
            except ValueError as error:
                raise Refused(f"Error in ACL SETUSER modifier '{printable(redacted(rule))}': {error}") from None
        return self

    def _apply(self, rule: bytes, check_name: CheckName) -> None:
        word = rule.lower()
        if word in (b"on", b"off"):
            self.is_on = word == b"on"
        elif word in (b"nopass", b"resetpass"):
            self.takes_any_password = word == b"nopass"
            self.hashes = []
        elif word in _PAYLOAD_FLAGS:
            self.payload_flag = word
        elif word == b"reset":
            vars(self).update(vars(Account()))
        elif word == b"clearselectors":
            del self.selectors[1:]
        elif word in (b"alldbs", b"resetdbs") or word.startswith(b"db="):
            self.buckets = None if word == b"alldbs" else [] if word == b"resetdbs" else _buckets_in(rule[3:])
        elif rule.startswith((b">", b"<", b"#", b"!")):
            self._change_password(rule[:1], rule[1:])
        elif rule.startswith(b"(") and rule.endswith(b")"):
            self._add_selector(rule[1:-1].split(), check_name)
        elif rule:
            self.selectors[0].apply(rule, check_name)

    def _change_password(self, sign: bytes, text: bytes) -> None:
        if sign in b"#!" and not _HASH.fullmatch(text):
            raise ValueError(
                "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
            )
        hashed = text if sign in b"#!" else hash_of(text)
        if sign in b">#":
            self.takes_any_password = False
            self.hashes = [*dict.fromkeys([*self.hashes, hashed])]
        elif hashed in self.hashes:
            self.hashes.remove(hashed)
        else:
            raise ValueError("The password you are trying to remove from the user does not exist")

    def _add_selector(self, rules: list[bytes], check_name: CheckName) -> None:
        if len(self.selectors) > SELECTORS_MAX:
            raise ValueError(f"A user has at most {SELECTORS_MAX} selectors")
        self.selectors.append(Selector())
        for rule in rules:
            if rule.lower().startswith((b"db=", b"alldbs", b"resetdbs")):
                raise ValueError("Buckets are those of the whole user; name them outside the parentheses")
            if rule.endswith(b")"):
                raise ValueError("A pattern inside parentheses cannot end with one; write [)] instead")
            self.selectors[-1].apply(rule, check_name)

    def flags(self) -> list[bytes]:
        return [b"on" if self.is_on else b"off", *[b"nopass"] * self.takes_any_password, self.payload_flag]

    def bucket_rule(self) -> bytes:
        if self.buckets is None:
            return b"alldbs"
        return b"db=" + ",".join(self.buckets).encode() if self.buckets else b"resetdbs"

    def rules(self) -> tuple[bytes, ...]:
        """Returns the rules that turn a new account into an equal of this account, as ACL LIST shows them."""
        first, *others = self.selectors
        return (
            *self.flags(),
            *(b"#" + each for each in self.hashes),
            *([] if self.buckets is None else [self.bucket_rule()]),
            *first.rules(),
            *(b"(%b)" % b" ".join(each.rules()) for each in others),
        )


def _with_whole_selectors(words: Iterable[bytes]) -> Iterator[bytes]:
    """Yields the rules, with the words of each selector joined into one. Raises Refused if a parenthesis is not closed."""
    selector = b""
    for word in words:
        if selector or word.startswith(b"("):
            selector = b"%b %b" % (selector, word) if selector else word
            if not selector.endswith(b")"):
                continue
        yield selector or word
        selector = b""
    if selector:
        raise Refused(f"Unmatched parenthesis in acl selector starting at '{printable(redacted(selector))}'.")


def _checked(pattern: bytes) -> bytes:
    if re.search(rb"[\s\0]", pattern):
        raise ValueError(_SYNTAX)
    if len(pattern) > PATTERN_BYTES_MAX:
        raise ValueError(f"A pattern has at most {PATTERN_BYTES_MAX} bytes")
    return pattern


def _without_effect(kind: str) -> str:
    return (
        f"Adding a pattern after the * pattern (or the 'all{kind}' flag) is not valid and does not have any effect. "
        f"Try 'reset{kind}' to start with an empty list of {'patterns' if kind == 'keys' else kind}"
    )


def _buckets_in(text: bytes) -> list[str]:
    labels = list(dict.fromkeys(printable(each) for each in text.split(b",")))
    if not all(map(is_label, labels)):
        raise ValueError(f"A bucket is a number below {NUMBERED_BUCKETS} or a name in lower case, as in db=shop,1")
    return labels
