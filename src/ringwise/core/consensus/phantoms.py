"""An owner's part in KEYS and SCAN within a step across groups (R17). The coordinator's is in transactions/listings.py.

A scan sees no single moment, and no part can hold a key that does not exist yet (a *phantom*; Eswaran et al. 1976). So while a
step *watches* a pattern, each owner notes the matching keys of all steps on which it votes.

Invariant: a watch has each matching key of each step that was open here at any time since it began. Only one with
more than NOTED_MAX may lack some.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from math import inf

from ringwise.core.data.keys import key_of
from ringwise.core.glob import Matches, matcher
from ringwise.core.operations.internal_keys import is_internal_key

NOTED_MAX = 10_000  # keys of a watch, whose step has to hold their groups


@dataclass(eq=False, slots=True)
class PatternWatch:
    """Collects the keys that other steps use at this owner, and that match the pattern of a transaction's KEYS or SCAN."""

    prefix: bytes  # of the row keys of its bucket
    matches: Matches
    heard_ms: float
    keys: set[bytes] = field(default_factory=set)
    exclusive_until_ms: float = -inf  # other steps wait until then, so that its own step catches up with them

    def note(self, row_keys: Iterable[bytes]) -> None:
        for row_key in row_keys if len(self.keys) <= NOTED_MAX else ():
            if row_key.startswith(self.prefix) and self.matches(key := key_of(row_key)) and not is_internal_key(key):
                self.keys.add(key)


class Phantoms:
    """The patterns that transactions watch at this node. A transaction is named by the key of its `decision`."""

    def __init__(self) -> None:
        self.watches: dict[tuple[bytes, bytes], PatternWatch] = {}  # by the decision of their step, and their pattern

    def begin(self, decision: bytes, pattern: bytes, prefix: bytes, in_use: Iterable[bytes], now_ms: float) -> None:
        """Starts to watch a pattern for a transaction, and notes the matches among `in_use`, the row keys of the open steps."""
        self.watches.setdefault((decision, pattern), PatternWatch(prefix, matcher(pattern), now_ms)).note(in_use)

    def note(self, row_keys: list[bytes]) -> None:
        for watch in self.watches.values():
            watch.note(row_keys)

    def keeps_back(self, name: bytes, now_ms: float) -> bool:
        """Returns whether a step on the group `name` should wait for a KEYS or SCAN in its bucket. A transaction that keeps
        finding new keys gets a short time without other steps, so that it can finish. No promise depends on this wait.
        """
        return any(now_ms < each.exclusive_until_ms and name.startswith(each.prefix) for each in self.watches.values())

    def renew(self, decision: bytes, now_ms: float) -> None:
        for name, watch in self.watches.items():
            if name[0] == decision:
                watch.heard_ms = now_ms

    def end(self, decision: bytes) -> None:
        self.watches = {name: each for name, each in self.watches.items() if name[0] != decision}

    def drop_silent(self, silent_ms: float) -> None:
        """Drops the watches of all transactions whose coordinators have sent nothing since the time `silent_ms`."""
        self.watches = {name: each for name, each in self.watches.items() if each.heard_ms >= silent_ms}
