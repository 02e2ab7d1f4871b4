"""Whether a read has found its key, for statistics and key events."""

from __future__ import annotations

from collections.abc import Container

from ringwise.core.data.merging import versions
from ringwise.core.data.record import EXCERPT, FORM_AT, GENERAL, PLAIN, head_of


def is_hit(record: bytes, reply: object, of_absent_keys: Container[object], wall_ms: int) -> bool:
    """To find out whether a collection has a member would cost as much as the command, so mostly the reply tells."""
    # hot path
    if record and (record[FORM_AT] in (PLAIN, EXCERPT) or (record[FORM_AT] != GENERAL and reply not in of_absent_keys)):
        return True
    return versions.visible_version(head_of(record), wall_ms) is not None
