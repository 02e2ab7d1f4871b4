"""HyperLogLogs (V9): PFADD and PFMERGE."""

from __future__ import annotations

from ringwise.core.data.merging import reading
from ringwise.core.data.types import hyperloglog
from ringwise.core.operations.field_expiry import end_with_last_field
from ringwise.core.operations.working_copy import WorkingCopy


def estimate_add(working_copy: WorkingCopy, added: bytes) -> bool:
    """Merges the HyperLogLog `added` into that of the key, as one new version. Returns whether the key has changed."""
    present = reading.hyperloglog_value(working_copy.record, working_copy.wall_ms)
    if present is not None and hyperloglog.covers(present, added):
        return False
    if present is None:
        end_with_last_field(working_copy)
    union = added if present is None else hyperloglog.union([present, added])
    replaced = hyperloglog.replaced_versions(reading.beside_members(working_copy.record), working_copy.wall_ms)
    working_copy.write_each([(hyperloglog.ESTIMATE, union)], replaced)
    return True
