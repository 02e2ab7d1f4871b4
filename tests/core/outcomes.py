"""Levels of operations, and their values and errors."""

from __future__ import annotations

from tests.core.nodes import Heard

from ringwise.core.consistency import Level
from ringwise.core.data.merging import reading
from ringwise.core.errors import (
    Failure,
)

W3 = Level.parse(b"w=3")
R3 = Level.parse(b"r=3")


def value(heard: Heard, index: int, wall_ms: int = 1_700_000_000_000) -> bytes | None:
    kind, record = heard.outcomes[index]
    assert kind == "found" and isinstance(record, bytes)
    return reading.value_of(record, wall_ms)


def error(heard: Heard, index: int) -> Failure:
    kind, failure = heard.outcomes[index]
    assert kind == "failed" and isinstance(failure, Failure)
    return failure
