"""What the writes of counters need of a record, beside the rules of core/data/types/counter.py (V9)."""

from ringwise.core.data import record as records
from ringwise.core.data.causal_context import DotSet
from ringwise.core.data.collections import collection_changes, ended_members
from ringwise.core.data.collections.indexed_collection import as_indexed
from ringwise.core.data.merging.versions import living_versions, merge_states, seen_dots, unseen
from ringwise.core.data.record import Record, Sibling
from ringwise.core.data.types import counter as counters


def with_contributions(version: Sibling, record: bytes) -> tuple[Sibling, list[Sibling]]:
    """Applies the increments and the later expiry in `record` to the value `version`. Returns the resulting version, and the
    versions that hold those increments and that expiry.
    """
    return counters.with_contributions(version, living_versions(record))


def with_session_version(record: bytes, version: Sibling, covered: collection_changes.Covered) -> bytes:
    """Returns the record with `version` in place of the versions `covered`. Unlike in other writes, the version has its dot
    already: a client's session has chosen it, so that a retry does not count twice.
    """
    if (indexed := as_indexed(record)) is not None and ended_members.Bulk.of(indexed).dot not in covered.cloud:
        return collection_changes.after_write(indexed, [version], covered, merge_states)
    state = records.unpack(record) if indexed is None else indexed.without_rows()
    dots = DotSet(state)
    client = DotSet(covered)
    siblings = [*unseen(state.siblings, client), version]
    dots.update(client)
    dots.add([version.dot])
    siblings.sort(key=records.order)
    return records.encode(Record(*dots.lists(), siblings, state.world, state.partial))


def last_counter(record: bytes, actor: bytes) -> int:
    """Returns the greatest counter of `actor` that the record has seen, or 0."""
    return seen_dots(record).last_counters(actor).get(actor, 0)
