"""The operations by name. A node that owns no copy of a key forwards an update to an owner by this name."""

from __future__ import annotations

from collections.abc import Collection

from msgspec import structs

from ringwise.core.cluster.document import FORMAT, FORMAT_LATE_WRITES
from ringwise.core.data import versions
from ringwise.core.data.versions import Write
from ringwise.core.operations import conditional, copy, counters, expiry, hyperloglogs, late, maps, sets, strings
from ringwise.core.operations.change import Arguments, Change, Operation
from ringwise.core.operations.expiry import WithExpiry

READ_LATEST = "read"  # changes nothing
MERGE_LATE, DROP_REMOVED = "merge_late", "drop_removed"  # of registers, and not from clients (V10)
POPS = {"set_pop", "score_pop"}  # remove members that they choose themselves

OPERATIONS: dict[str, Operation] = {
    READ_LATEST: lambda _record, _arguments, _wall_ms: None,
    MERGE_LATE: late.merge_late,
    DROP_REMOVED: late.drop_removed,
    "put": strings.put,
    "put_unless_seen": strings.put_unless_seen,
    "delete": strings.delete,
    "set": strings.set_,
    "set_if": conditional.set_if,
    "delete_if": conditional.delete_if,
    "expire_if": conditional.expire_if,
    "hash_set_new": conditional.hash_set_new,
    "increment_present": conditional.increment_present,
    "append": strings.append,
    "put_if_current": strings.put_if_current,
    "delete_if_current": strings.delete_if_current,
    "set_range": strings.set_range,
    "take": strings.take,
    "expire": expiry.expire,
    "increment": counters.increment,
    "increment_once": counters.increment_once,
    "set_add": sets.set_add,
    "set_remove": sets.set_remove,
    "set_pop": sets.set_pop,
    "set_store": sets.set_store,
    "estimate_add": hyperloglogs.estimate_add,
    "hash_set": maps.hash_set,
    "hash_increment": maps.hash_increment,
    "hash_remove": maps.hash_remove,
    "score_set": maps.score_set,
    "score_increment": maps.score_increment,
    "score_remove": maps.score_remove,
    "score_pop": maps.score_pop,
    "score_remove_range": maps.score_remove_range,
    "place": copy.place,
    "forget": copy.forget,
}


def run_operation(
    name: str, arguments: Arguments, record: bytes, wall_ms: int, ttl_s: int, known_format: int = FORMAT
) -> Write | Change | None:
    """What an operation does to a record; None: nothing. Raises a Failure.

    In a bucket with a time to live (`ttl_s`), a new key and a value that a SET replaces get it, unless the command names another.
    """
    result = OPERATIONS[name](record, arguments, wall_ms)
    if isinstance(result, strings.DeleteUnseen):
        return result if known_format >= FORMAT_LATE_WRITES else None  # T6
    if result is None or not ttl_s or name in (MERGE_LATE, DROP_REMOVED):
        return result
    replaces = name in ("set", "set_if") and not arguments[-2]
    if not replaces and versions.visible_version(record, wall_ms) is not None:
        return result
    expiry_ms = wall_ms + 1000 * ttl_s
    if not isinstance(result, Write):
        return WithExpiry(result, expiry_ms)
    return result if result.tombstone or result.expiry_ms else structs.replace(result, expiry_ms=expiry_ms)


def names_in(operation: str, arguments: Arguments) -> Collection[bytes] | None:
    """The members or fields that an update is about; None if it may be about others than its arguments name."""
    match operation:
        case "set_add":
            names = arguments[1:]
        case "set_remove" | "hash_remove" | "score_remove":
            names = arguments
        case "hash_set":
            names = arguments[1::2]
        case "hash_increment":
            names = arguments[1:2]
        case "score_set" | "score_increment":
            names = arguments[2::2]
        case "merge_late":
            names = ()
        case _:
            return None
    return {name for name in names if isinstance(name, bytes)}
