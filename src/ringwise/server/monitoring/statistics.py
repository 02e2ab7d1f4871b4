"""Errors and durations of commands, by name: for INFO, `ringwise status` and the metrics.

Clients choose the names of commands, and scripts the words of errors. Each becomes a time series, so only few are kept.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Sequence

from ringwise.server.commands.redis_commands import GROUPS
from ringwise.wire.refusals import IN_SCRIPT, NOT_SERVED, REASONS, SCRIPTS, reason_in

OTHER = "other"
NAMES_MAX = 64  # beside those of Redis's commands
CODES_MAX = 128  # as in Redis

_NAME = re.compile(r"[a-z][a-z._]{0,23}(\|[a-z][a-z_-]{0,23})?")
_CODE = re.compile(rb"-([A-Z][A-Z0-9_]{0,31})[ \r]")
_WITHOUT_GROUP = "delex", "delifeq", "sentinel"  # These are served, too.
_WITH_SUBCOMMANDS = frozenset(
    ("acl", "client", "cluster", "command", "config", "debug", "function", "latency", "memory", "object", "pubsub", "script",
     "sentinel", "slowlog", "xgroup", "xinfo")
)  # fmt: skip


def is_command_name(word: str) -> bool:
    """Returns whether a word in lower case names a command of Redis or Ringwise. Any other word may be a password."""
    return word in GROUPS or word in _WITHOUT_GROUP or word.startswith("rw.")


class Errors:
    def __init__(self) -> None:
        self.by_code: Counter[str] = Counter()  # by the first word of the reply
        self.failed: Counter[str] = Counter()  # by command, without the refused ones
        # By reason, and by command or "command|subcommand".
        self.refusals: dict[str, Counter[str]] = {reason: Counter() for reason in REASONS}
        self.refused = self.refusals[NOT_SERVED]
        self._names: set[str] = set()

    def note(self, reply: bytes, arguments: Sequence[bytes]) -> None:
        """Counts an encoded error reply. `arguments` is empty if the error belongs to no command."""
        code = found[1].decode() if (found := _CODE.match(reply)) else OTHER
        self.by_code[code if code in self.by_code or len(self.by_code) < CODES_MAX else OTHER] += 1
        if code == "NOAUTH":  # strangers must not use up the names
            return
        reason = reason_in(reply)
        if not arguments:
            if reason is not None:  # such as a request that was too large to be read
                self.refusals[reason][OTHER] += 1
            return
        words = [word[:32].decode("ascii", "replace").lower() for word in arguments[:4]]
        words = words[2:] if words[0] == "rw.at" and words[2:] else words
        if reason == NOT_SERVED and words[0] in SCRIPTS:
            reason = IN_SCRIPT
        if reason is not None:
            name = "|".join(words[:2]) if words[0] in _WITH_SUBCOMMANDS else words[0]
            self.refusals[reason][self._bounded(name)] += 1
        else:
            self.failed[self._bounded(words[0]) if is_command_name(words[0]) else OTHER] += 1

    def _bounded(self, name: str) -> str:
        """Returns the name under which a command's errors are counted. That is OTHER for an unknown name that is malformed,
        or that appears after NAMES_MAX other unknown names.
        """
        if name not in GROUPS and name not in self._names:
            if len(self._names) >= NAMES_MAX or not _NAME.fullmatch(name):
                return OTHER
            self._names.add(name)
        return name


class Durations:
    """The estimated durations of each command. runtime/server.py times only a sample, so a measurement counts several times."""

    def __init__(self) -> None:
        self.microseconds: Counter[str] = Counter()
        self.buckets: defaultdict[str, Counter[int]] = defaultdict(Counter)  # by the next power of two of microseconds

    def add(self, name: str, duration_s: float, count: int) -> None:
        duration_us = max(1, round(duration_s * 1e6))
        self.microseconds[name] += duration_us * count
        self.buckets[name][1 << (duration_us - 1).bit_length()] += count
