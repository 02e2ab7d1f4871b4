"""COPY and RENAME: a read of one key, then a write of another (core/operations/copy.py).

Writes to the source between the two steps are not in the copy. RENAME then deletes what it has read, and nothing else;
only after increments does it take everything, and write the target again.
"""

from __future__ import annotations

from ringwise.core.cluster.document import FORMAT_STEPS
from ringwise.core.data import versions
from ringwise.core.data.record import Sibling
from ringwise.core.operations.copy import copied_values, forget, move_out, place, read_context
from ringwise.server.commands.buckets import numbered_bucket
from ringwise.server.errors import SYNTAX, CommandError
from ringwise.server.function import Key
from ringwise.server.run import command
from ringwise.server.view import DONE, View
from ringwise.wire.replies import Value


@command
def copy(view: View, source: Key, target: Key, *options: bytes) -> Value:
    """COPY source destination [DB n] [REPLACE]."""
    replaces, rest = False, iter(options)
    for option in rest:
        if option.upper() == b"REPLACE":
            replaces = True
        elif option.upper() == b"DB" and (number := next(rest, None)) is not None:
            view.target = numbered_bucket(view, number)
        else:
            raise CommandError(SYNTAX)
    if source == target and (view.target is None or view.target.bucket is view.bucket):
        raise CommandError("ERR source and destination objects are the same")
    record, version = _source(view, source)
    return int(version is not None and _write(view, target, replaces, record, version))


@command
def rename(view: View, source: Key, target: Key) -> Value:
    """RENAME and RENAMENX; in between, both keys exist."""
    replaces = view.name == "rename"
    record, version = _source(view, source)
    if version is None:
        raise CommandError("ERR no such key")
    if is_moved := source != target and _write(view, target, replaces, record, version):
        if view.node.topology.format < FORMAT_STEPS:
            view.send(source, forget, read_context(record))
        else:
            record = view.apply(source, move_out, read_context(record))
            if (version := versions.visible_version(record, view.wall_ms)) is not None:
                _write(view, target, True, record, version)
    return DONE if replaces else int(is_moved)


def _source(view: View, key: Key) -> tuple[bytes, Sibling | None]:
    record = view.read(key)
    return record, versions.visible_version(record, view.wall_ms)


def _write(view: View, key: Key, replaces: bool, record: bytes, version: Sibling) -> bool:
    limit, values = view.node.config.collection_bytes_max, copied_values(record, version, view.wall_ms)
    apply = view.apply if replaces else view.apply_if
    return apply(key, place, replaces, limit, version.expiry_ms, version.flags, version.content_type.encode(), *values)
