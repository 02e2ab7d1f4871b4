"""Tells whether a read has found its key, for statistics and key events."""

from __future__ import annotations

from collections.abc import Container

from ringwise.core.data.merging import reading
from ringwise.core.data.record import EXCERPT, FORM_AT, GENERAL, PLAIN, head_of


def is_hit(record: bytes, reply: object, of_absent_keys: Container[object], wall_ms: int) -> bool:
    """Returns whether the key existed for a read command that has answered with `reply`. `of_absent_keys` has the replies
    that the command gives for an absent key. Any other reply saves examining a collection.
    """
    # hot path
    if record and (record[FORM_AT] in (PLAIN, EXCERPT) or (record[FORM_AT] != GENERAL and reply not in of_absent_keys)):
        return True
    return reading.visible_version(head_of(record), wall_ms) is not None
