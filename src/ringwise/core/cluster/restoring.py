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
    """Returns a hash of the members and the owners, which must be equal for all snapshots of one backup.

    It leaves out buckets, users and libraries, which may change meanwhile. Under a format before 0.6.0, it returns the epoch.
    """
    if not document.allows(Format.BACKUP_LAYOUTS):
        return str(document.epoch)
    members = [member.id for member in document.members]
    nodes = members, document.former, document.lost, document.bootstrapping, document.survivors
    return xxh3_128_hexdigest(msgspec.msgpack.encode((document.cluster, nodes, document.table)))


def begin_restore(document: Document, backup: str, saved: SavedBuckets, members_expected: int) -> Document | None:
    """Marks a new cluster as being restored from `backup`, and gives it the `saved` buckets with unchanged row key prefixes.

    Returns None if this restore has begun. Raises ChangeRefused if the cluster is not new, has fewer members than expected,
    or cannot take the buckets.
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
    """Opens a restored cluster to clients, or returns None if it is open. Raises ChangeRefused if this restore has not begun.

    The `saved` users are added only now, because their rules could have locked out the client that runs the restore.
    """
    if document.formed:
        return None
    if document.restoring != backup:
        raise ChangeRefused(f"the restore of backup {backup} has not begun")
    users = {each.name: each for each in (*saved, *document.users)}
    check_users(restored := [users[name] for name in sorted(users)])
    return document.successor(restoring="", formed=True, users=restored)


def check_restoring(document: Document, changed: Document) -> None:
    """Raises ChangeRefused if `changed` alters members, owners or buckets during a restore, when no
    data would follow the slots.
    """

    def essentials(each: Document) -> object:
        return each.formed, each.table, each.buckets, [member.id for member in each.members]

    if document.restoring and changed.restoring and essentials(document) != essentials(changed):
        raise ChangeRefused(f"the restore of backup {document.restoring} is not finished", again=True)


def _fitted(document: Document, rules: BucketRules) -> BucketRules:
    """Returns the rules that a bucket of the backup gets in the new cluster. The bucket keeps an N of its own if the cluster
    has all data centres that this N names. Otherwise it gets the cluster's N.
    """
    is_possible = isinstance(rules.n, int) or rules.n.keys() <= document.datacenters
    n = rules.n if copies_decided_by(rules.number) and is_possible else document.replicas
    try:
        return with_settings(rules, Settings(n=n))
    except ChangeRefused as refusal:
        raise ChangeRefused(f"bucket {rules.label} does not fit this cluster: {refusal.reason}") from refusal


def _check_numbers(saved: SavedBuckets) -> None:
    """Raises ChangeRefused if no cluster could have made these buckets. They come from a client, and
    every node relies on them.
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
