"""Decides whether a user may run a command line (P5).

Commands, keys and channels are judged as in Redis. A user with a list of buckets is *confined*: whatever its other rules say, it
runs no command that concerns other buckets or the whole cluster, and commands that report on the node show it only its own part.
It cannot be given all channels, so it needs no rule to subscribe to what the nodes themselves announce to it.
"""

from __future__ import annotations

import hmac
from functools import lru_cache
from itertools import pairwise
from typing import NamedTuple, Protocol

from ringwise.core.cluster.document import Document, User
from ringwise.core.cluster.users import USERS_MAX
from ringwise.core.glob import matcher
from ringwise.core.pubsub.subscriptions import bucket_of_events
from ringwise.server.access.categories import ADMIN
from ringwise.server.access.key_access import BOTH, READ, WRITE, needs_of
from ringwise.server.access.rules import EVERYTHING, Account, Selector, hash_of
from ringwise.server.commands.collections.option_keys import patterns_in
from ringwise.server.connection.admin_only import GUARDED, needs_admin
from ringwise.server.errors import printable
from ringwise.server.node_interface import Node
from ringwise.wire.resp import Request

DEFAULT_USER = b"default"  # that of a new connection, and of the passwords in `--password-file`
ADMIN_USER = b"admin"  # that of the admin password
COMMAND, KEY, CHANNEL, BUCKET = REASONS = "command", "key", "channel", "bucket"

_UNLIMITED = User(DEFAULT_USER, (b"on", b"nopass", b"~*", b"&*", b"+@all"))
_SHARED = frozenset(("flushall", "function|delete", "function|flush", "function|load", "rw.backup", "script|flush"))
# Of the category @admin: these change nothing, or only the user's own connections.
_HARMLESS = frozenset(
    ("client|kill", "client|list", "client|no-evict", "client|unblock", "client|unpause", "cluster|replicas", "cluster|slaves",
     "cluster|count-failure-reports", "config|get", "latency|histogram", "latency|history", "latency|latest", "role",
     "slowlog|get", "slowlog|len")
)  # fmt: skip
_SUBSCRIBING = ("subscribe", "ssubscribe", "psubscribe")
_PUBLISHING = ("publish", "spublish")
# Invalidations, and the events of a Sentinel for which libraries ask.
_ANNOUNCEMENTS = frozenset(
    b"__redis__:invalidate +switch-master +sdown -sdown +slave +sentinel +reboot +replica-reconf-done +slave-reconf-done".split()
)


class Row(Protocol):
    """The attributes of a command or a subcommand (execute/call.py) that a check of rights needs."""

    full_name: str
    flags: str
    categories: frozenset[str]
    only_reads: bool
    all_keys: bool
    is_script: bool
    is_family: bool

    def keys_of(self, arguments: Request) -> list[bytes]: ...
    def accepts(self, count: int) -> bool: ...
    def may_grow(self, node: Node, line: Request) -> bool: ...


class Denial(NamedTuple):
    reason: str
    subject: bytes  # the command, key, channel or bucket
    position: int = 0  # of the subject among the line's keys or channels

    def text(self, user: bytes, names_all: bool = False) -> str:
        """Returns the error in Redis's words. It names a denied key or channel only with `names_all`."""
        name = printable(user)
        subject = printable(self.subject)
        if self.reason == COMMAND:
            return f"User {name} has no permissions to run the '{subject}' command"
        if names_all or self.reason == BUCKET:
            return f"User {name} has no permissions to access the '{subject}' {self.reason}"
        return f"No permissions to access a {self.reason}"


class _Selector:
    """One selector of a user (a set of commands with their keys and channels), compiled for quick checks."""

    def __init__(self, rules: Selector, is_confined: bool) -> None:
        self._is_confined = is_confined
        self._commands = rules.commands
        self._keys = [(matcher(pattern), access) for pattern, access in rules.keys.items()]
        self._channels = {pattern: matcher(pattern) for pattern in rules.channels}
        self._verdicts: dict[tuple[str, frozenset[str]], bool] = {}
        self.all_keys = rules.keys.get(EVERYTHING, 0)  # the access that the pattern * gives
        self.is_unlimited = self._commands == ["+@all"] and self.all_keys == BOTH and EVERYTHING in self._channels

    def runs(self, name: str, categories: frozenset[str], first_argument: bytes = b"") -> bool:
        """Returns whether the selector allows a command. A rule such as +select|1 also looks at its first argument."""
        verdict = self._verdicts.get((name, categories))
        if verdict is None:
            verdict = self._verdicts[name, categories] = self._last_rule({name}, categories)
        return verdict or (
            bool(first_argument) and self._last_rule({name, _with_argument(name, first_argument)}, categories)
        )

    def _last_rule(self, names: set[str], categories: frozenset[str]) -> bool:
        """Returns whether a command with these names and categories is allowed. The last rule that names one of them decides."""
        subjects = {"@all", *names, *(name.partition("|")[0] for name in names), *(f"@{each}" for each in categories)}
        return next(rule for rule in reversed(self._commands) if rule[1:] in subjects).startswith("+")

    def uses_key(self, key: bytes, need: int) -> bool:
        return any(access & need == need and matches(key) for matches, access in self._keys)

    def subscribes(self, name: bytes, is_pattern: bool) -> bool:
        """Returns whether the selector allows a subscription. A confined user who may read all keys may also subscribe to key
        events, and `Rights.hears` keeps out those of other buckets.
        """
        if self._is_confined:
            needs_no_rule = name in _ANNOUNCEMENTS or (self.all_keys & READ and bucket_of_events(name))
            if needs_no_rule:
                return True
        return name in self._channels or EVERYTHING in self._channels if is_pattern else self._has_channel(name)

    def _has_channel(self, name: bytes) -> bool:
        return any(matches(name) for matches in self._channels.values())

    def denial(self, name: str, categories: frozenset[str], command: Row, line: Request) -> Denial | None:
        """Returns a denial for the first command, key or channel of the line that the selector forbids, or None."""
        if "no_auth" not in command.flags and not self.runs(name, categories, b"".join(line[1:2])):
            return Denial(COMMAND, name.encode())
        if self.all_keys != BOTH and (keys := command.keys_of(line)):
            first, others = needs_of(name, command.only_reads, line)
            for at, key in enumerate(keys):
                if not self.uses_key(key, others if at else first):
                    return Denial(KEY, key, at)
            if name in ("sort", "sort_ro") and not self.all_keys & READ and (patterns := patterns_in(line)):
                return Denial(KEY, patterns[0], len(keys))  # the elements decide which keys it reads
        for at, channel in enumerate(_channels_in(name, line)):
            is_pattern = name == "psubscribe"
            is_allowed = self._has_channel(channel) if name in _PUBLISHING else self.subscribes(channel, is_pattern)
            if not is_allowed:
                return Denial(CHANNEL, channel, at)
        return None


class Rights:
    """Decides which commands, keys, channels and buckets one user may use. A change of the user's rules makes a new object."""

    def __init__(self, user: User) -> None:
        self.name = user.name
        self.since = user.since
        self.account = Account().with_rules(user.rules)
        self.buckets = self.account.buckets
        self.is_confined = self.buckets is not None
        self.first_bucket = self.buckets[0] if self.buckets and "0" not in self.buckets else "0"  # selected at login
        self.is_open = self.account.is_on and self.account.takes_any_password
        self._selectors = [_Selector(each, self.is_confined) for each in self.account.selectors]
        self.is_unlimited = not self.is_confined and any(each.is_unlimited for each in self._selectors)

    def has_password(self, password: bytes) -> bool:
        hashed = hash_of(password)
        return self.account.is_on and any(hmac.compare_digest(hashed, each) for each in self.account.hashes)

    def uses_bucket(self, label: str) -> bool:
        return self.buckets is None or label in self.buckets

    def uses_channel(self, name: bytes, is_pattern: bool) -> bool:
        """Returns whether the user may subscribe to a channel or pattern. A pattern is allowed even if it matches key events
        of forbidden buckets, because those are not delivered.
        """
        return (is_pattern or self.hears(name)) and any(each.subscribes(name, is_pattern) for each in self._selectors)

    def hears(self, channel: bytes) -> bool:
        """Returns False for the key events of a bucket that the user may not use, and True for any other channel."""
        label = bucket_of_events(channel) if self.is_confined else None
        return label is None or self.uses_bucket(label)

    def runs_on_any_key(self, command: Row) -> bool:
        """Returns whether the user may run a plain GET or SET on every key, so that the keys need no check."""
        need = READ if command.only_reads else WRITE
        return any(
            each.all_keys & need and each.runs(command.full_name, command.categories) for each in self._selectors
        )

    def denial(self, command: Row, line: Request, bucket: str) -> Denial | None:
        """Returns why the user may not run a line while `bucket` is selected, or None. `command` is the innermost command."""
        if self.is_unlimited:
            return None
        name, categories = _as_judged(command, line)
        denials = []
        for selector in self._selectors:
            if (denial := selector.denial(name, categories, command, line)) is None:
                return self._beyond_buckets(name, categories, command, line, bucket) if self.is_confined else None
            denials.append(denial)
        return max(denials, key=lambda each: (REASONS.index(each.reason), each.position))

    def _beyond_buckets(
        self, name: str, categories: frozenset[str], command: Row, line: Request, bucket: str
    ) -> Denial | None:
        """Returns a denial if a command line reaches beyond the buckets to which the user is confined, and otherwise None."""
        is_for_admins = "admin" in categories and name not in _HARMLESS
        if name in _SHARED or is_for_admins:
            return Denial(COMMAND, name.encode())
        uses_keys = command.all_keys or command.is_script or name == "flushdb" or command.keys_of(line)
        for label in [*([bucket] if uses_keys else []), *buckets_named_in(name, line)]:
            if not self.uses_bucket(label):
                return Denial(BUCKET, label.encode())
        channels = () if name == "psubscribe" else _channels_in(name, line)
        return next((Denial(CHANNEL, each) for each in channels if not self.hears(each)), None)


def _as_judged(command: Row, line: Request) -> tuple[str, frozenset[str]]:
    """Returns the name and categories by which a line is judged. Some RW commands are @admin only if they ask for a change."""
    name = command.full_name
    categories = command.categories
    if command.is_family and len(line) > 1:  # HELP, or a subcommand that is not served
        return f"{name}|help", categories - ADMIN
    if name in GUARDED and name.startswith("rw."):
        return name, categories - {"connection"} | ADMIN if needs_admin(name, line) else categories - ADMIN
    return name, categories


def _with_argument(name: str, argument: bytes) -> str:
    return f"{name}|{printable(argument[:128].lower())}"


def _channels_in(name: str, line: Request) -> Request:
    return line[1:] if name in _SUBSCRIBING else line[1:2] if name in _PUBLISHING else []


def buckets_named_in(name: str, line: Request) -> list[str]:
    """Returns the labels of the buckets that SELECT, MOVE, COPY or RW.BUCKET SHOW names."""
    if name == "copy":
        named = [label for option, label in pairwise(line[3:]) if option.upper() == b"DB"]
    elif name == "move" or (name == "rw.bucket" and line[1].upper() == b"SHOW"):
        named = line[2:3]
    else:
        named = line[1:2] if name == "select" else []
    return list(map(printable, named))


_rights_of_user = lru_cache(maxsize=2 * USERS_MAX)(Rights)
OF_ADMIN = Rights(User(ADMIN_USER, _UNLIMITED.rules))
OF_NOBODY = Rights(User(b"", (b"resetdbs",)))


def rights_of(document: Document | None, name: bytes) -> Rights | None:
    """Returns a user's rights, or None for an unknown user. The default user may do everything until it gets rules."""
    user = document.users_by_name.get(name) if document is not None else None
    user = user or (_UNLIMITED if name == DEFAULT_USER else None)
    return None if user is None else _rights_of_user(user)


def default_rights(document: Document | None) -> Rights:
    return rights_of(document, DEFAULT_USER) or OF_NOBODY


def restricts_default(document: Document | None) -> bool:
    """Returns whether the rules of the default user keep anything from a client that has not logged in."""
    rights = default_rights(document)
    return not (rights.is_open and rights.is_unlimited)
