"""Writes rows into an engine."""

from __future__ import annotations

from ringwise.storage.engine import Engine


def flush(engine: Engine, records: dict[bytes, bytes], log_offset: int, stamp: int = 0, slice_: int = 3) -> None:
    writer = engine.flush()
    pairs = sorted(records.items())
    for at in range(0, len(pairs), slice_):
        writer.add(pairs[at : at + slice_])
    writer.finish(log_offset, stamp)
