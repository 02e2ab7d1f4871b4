"""Checks what a bucket has after a flush and its undo, against the commands that clients have sent (S13).

Each command adds or removes a token that no other command adds, or increments a counter by one.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

from ringwise.core.undo.order import Mode

INCREMENT = "+1"


@dataclass
class Change:
    """One command of a client, and its outcome."""

    key: str
    token: str  # The command adds this value or member, or it is INCREMENT.
    began_ms: float
    removes: bool = False
    acknowledged_ms: float = inf


class Flush(NamedTuple):
    began_ms: float
    ended_ms: float  # By then, all nodes had heard of it.


def _is_cold(key: str) -> bool:
    """Returns whether clients leave a key alone after the flush, so that any mode has to bring all of it back."""
    return key.startswith("cold")


def check_undo(changes: Sequence[Change], shown: Mapping[str, list[str]], flush: Flush, mode: Mode) -> Iterator[str]:
    """Yields what is wrong with the tokens that the keys show after the undo. A counter shows one token for each increment."""
    by_key: dict[str, list[Change]] = {}
    for change in changes:
        by_key.setdefault(change.key, []).append(change)
    for key, own in by_key.items():
        tokens = shown[key]
        added = [each for each in own if not each.removes]
        required = [each.token for each in added if _has_to_stay(each, own, flush, mode)]
        for token in sorted({*required, *tokens}):
            attempts = sum(each.token == token for each in added)
            if not required.count(token) <= tokens.count(token) <= attempts:
                yield f"{key} has {token} {tokens.count(token)} times, and not {required.count(token)} to {attempts} times"
        for each in own:
            if each.removes and each.acknowledged_ms < flush.began_ms and each.token in tokens:
                yield f"{key} has {each.token} again, which was removed before the flush"


def _has_to_stay(change: Change, of_key: Sequence[Change], flush: Flush, mode: Mode) -> bool:
    if change.acknowledged_ms == inf or any(each.removes and each.token == change.token for each in of_key):
        return False
    is_old = change.acknowledged_ms < flush.began_ms
    is_new = change.began_ms > flush.ended_ms
    if change.key.startswith(
        ("string", "lock")
    ):  # Such a key gets one value before the flush, and perhaps one afterwards.
        is_alone = all(each is change for each in of_key)
        return (is_old and is_alone) or (is_new and mode is not Mode.REPLACE)
    if mode is Mode.MERGE:
        return True
    return is_old if mode is Mode.REPLACE or _is_cold(change.key) else is_new
