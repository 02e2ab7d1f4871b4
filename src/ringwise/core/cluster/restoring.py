"""The topology of a cluster that is restored from a backup (S8).

    forming ── begin_restore ──▶ restoring, with the buckets of the backup ── end_restore ──▶ formed

A restore is a way to form a cluster (T3). So until its end, no client writes, and no protocol repairs or deletes records.
No client reads either, because the rest of the backup may still prove damaged.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
from msgspec import structs
from xxhash import xxh3_128_hexdigest

from ringwise.core.cluster.bucket_rules import Settings, copies_decided_by, is_name, with_settings
from ringwise.core.cluster.bucket_slots import OWN_NUMBERS, OWN_NUMBERS_EACH, own_range
from ringwise.core.cluster.document import NUMBERED_BUCKETS, BucketRules, Document, Library, User
from ringwise.core.cluster.document_changes import ChangeRefused, check_libraries, make_table, with_planned_table
from ringwise.core.cluster.formats import FORMAT, Format
from ringwise.core.cluster.ring import OWN_RANGES, OWN_SLOTS, SLOTS
from ringwise.core.cluster.users import check_users
from ringwise.core.data.keys import ENGINES, first_incarnation


class SavedBuckets(msgspec.Struct, frozen=True):
    """Has the fields of a backup's topology document that the new cluster takes over."""

    buckets: list[BucketRules]
    named: int
    own_named: list[int]
    libraries: list[Library] = []
    key_events: str = ""
    users: list[User] = []  # They are only checked when a restore begins, and taken over when it ends.

    @staticmethod
    def of(document: Document) -> SavedBuckets:
        return SavedBuckets(
            document.buckets,
            document.named,
            document.own_named,
            document.libraries,
            document.key_events,
            document.users,
        )


def layout_of(document: Document) -> str:
    """Returns a hash of the members and the slot owners in a topology document.

    A backup consists of one snapshot from each node, and the documents in all these snapshots must have the same hash. The
    hash leaves out buckets, ACL users and Lua libraries, because these may change between two snapshots. A restore takes them
    from the newest document.

    For a document in a format from before release 0.6.0, the result is the document's epoch as text.
    """
    if not document.allows(Format.BACKUP_LAYOUTS):
        return str(document.epoch)
    members = [member.id for member in document.members]
    nodes = members, document.former, document.lost, document.bootstrapping, document.survivors
    return xxh3_128_hexdigest(msgspec.msgpack.encode((document.cluster, nodes, document.table)))


def begin_restore(document: Document, backup: str, saved: SavedBuckets, members_expected: int) -> Document | None:
    """Returns the next topology document, which marks a new cluster as being restored from the backup named `backup`.

    Returns None if this restore has begun already. The document gets the backup's buckets from `saved`. They keep the
    prefixes of their storage keys, so the backup's records can be stored unchanged.

    Raises ChangeRefused if the cluster is not new, has fewer than `members_expected` members, or cannot take the saved
    buckets.
    """
    if document.restoring == backup:
        return None
    if document.restoring:
        raise ChangeRefused(f"this cluster has a part of backup {document.restoring}: restore that, or start a new one")
    was_flushed = any(rules.incarnation != 1 for rules in document.buckets)
    if document.formed or document.named or document.own_named or document.libraries or was_flushed:
        raise ChangeRefused(
            "this cluster was written to, or has buckets: start a new one, on empty directories, "
            "or restore one bucket with --bucket NAME"
        )
    if len(document.members) < members_expected:
        raise ChangeRefused(f"{len(document.members)} of {members_expected} expected members are there: wait for all")
    _check_numbers(saved)
    check_libraries(saved.libraries)
    slots = SLOTS + OWN_SLOTS * len(saved.own_named)
    unplanned = structs.replace(
        document,
        format=FORMAT,  # the records may have any form that this version knows
        restoring=backup,
        buckets=[_fitted(document, rules) for rules in saved.buckets],
        named=saved.named,
        own_named=saved.own_named,
        libraries=saved.libraries,
        key_events=saved.key_events or document.key_events,
        table=make_table(document.members, [()] * slots, [0] * slots),
    )
    return with_planned_table(unplanned, document.members)


def end_restore(document: Document, backup: str, saved: Sequence[User] = ()) -> Document | None:
    """Returns the next topology document, which opens a restored cluster to clients, or None if the cluster is open already.

    The document gets the backup's ACL users from `saved`, except where the cluster has a user of the same name. The users are
    added only at the end, because their rules could have locked out the client that runs the restore. Raises ChangeRefused if
    the restore of this backup has not begun, or the users exceed a limit.
    """
    if document.formed:
        return None
    if document.restoring != backup:
        raise ChangeRefused(f"the restore of backup {backup} has not begun")
    users = {each.name: each for each in (*saved, *document.users)}
    check_users(restored := [users[name] for name in sorted(users)])
    return document.successor(restoring="", formed=True, users=restored)


def check_restoring(document: Document, changed: Document) -> None:
    """Raises ChangeRefused if the next topology document, `changed`, would alter the members, slot owners or buckets during a
    restore.

    A cluster that is being restored reassigns slots without moving their data. So the new owners would lack the restored
    data.
    """

    def essentials(each: Document) -> object:
        return each.formed, each.table, each.buckets, [member.id for member in each.members]

    if document.restoring and changed.restoring and essentials(document) != essentials(changed):
        raise ChangeRefused(f"the restore of backup {document.restoring} is not finished", again=True)


def _fitted(document: Document, rules: BucketRules) -> BucketRules:
    """Returns the rules of a bucket from a backup, with a replication factor N that suits the cluster which is being
    restored.

    A bucket that had its own N keeps it, unless that N names a data centre which the cluster lacks. All other buckets get the
    cluster's N. Raises ChangeRefused if the rules are invalid with the resulting N.
    """
    is_possible = isinstance(rules.n, int) or rules.n.keys() <= document.datacenters
    n = rules.n if copies_decided_by(rules.number) and is_possible else document.replicas
    try:
        return with_settings(rules, Settings(n=n))
    except ChangeRefused as refusal:
        raise ChangeRefused(f"bucket {rules.label} does not fit this cluster: {refusal.reason}") from refusal


def _check_numbers(saved: SavedBuckets) -> None:
    """Raises ChangeRefused if the buckets of a backup have numbers, names or FLUSHDB counters that no cluster could have
    produced.

    The check is needed because `saved` comes from a client, and every node will rely on it.
    """

    def is_valid(rules: BucketRules) -> bool:
        own = own_range(rules.number)
        if own is None:
            was_issued = rules.number < NUMBERED_BUCKETS + saved.named
        else:
            was_issued = own < len(saved.own_named) and rules.number % OWN_NUMBERS_EACH < saved.own_named[own]
        is_moved = rules.name in map(str, range(1, NUMBERED_BUCKETS))
        has_name = is_name(rules.name) or is_moved if rules.number >= NUMBERED_BUCKETS else not rules.name
        has_engine = rules.engine in ENGINES and rules.incarnation == first_incarnation(rules.engine) + rules.flushes
        return was_issued and has_name and has_engine and rules.flushes >= 0

    numbers = [rules.number for rules in saved.buckets]
    ranges = [own for own in map(own_range, numbers) if own is not None]
    if not (
        numbers == sorted({0, *map(abs, numbers)})
        and len({rules.label for rules in saved.buckets}) == len(numbers)
        and len(set(ranges)) == len(ranges)
        and 0 <= saved.named <= OWN_NUMBERS - NUMBERED_BUCKETS
        and len(saved.own_named) <= OWN_RANGES
        and all(0 <= count <= OWN_NUMBERS_EACH for count in saved.own_named)
        and all(map(is_valid, saved.buckets))
    ):
        raise ChangeRefused("the buckets have impossible names or numbers, so they are not those of a backup")
