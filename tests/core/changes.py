"""Operations with their arguments, as values that a test can draw and apply to a record."""

from contextlib import contextmanager
from unittest.mock import patch

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.document import BucketRules
from ringwise.core.data.merging import reading
from ringwise.core.data.types.counter import amount_text
from ringwise.core.data.types.or_map import HASH, score_bytes
from ringwise.core.hybrid_clock import HybridClock
from ringwise.core.operations import copy, counters, hashes, hyperloglogs, sets, sorted_sets
from ringwise.core.operations.working_copy import WorkingCopy

BUCKET = Bucket(BucketRules())


class Stopped(HybridClock):
    def issue(self):
        return self.last


@contextmanager
def without_origins():
    """For models of the tags alone, which are all that the contributions of earlier releases have."""
    with patch.object(WorkingCopy, "origin", lambda *_: 0):
        yield


class Change:
    def __init__(self, operation, *arguments):
        self.operation, self.arguments = operation, arguments

    def apply(self, dots, record, stamp, wall_ms, bucket=BUCKET):
        working_copy = WorkingCopy(record, wall_ms, wall_ms, dots, Stopped(0, stamp), bucket)
        self.result = working_copy.apply(self.operation, *self.arguments)
        return working_copy.record


def flat(pairs):
    return [part for pair in pairs for part in pair]


class Increment(Change):
    def __init__(self, amount):
        super().__init__(counters.increment, amount_text(amount), not isinstance(amount, int))


class Expire(Change):
    def __init__(self, expiry_ms):
        super().__init__(WorkingCopy.expire, expiry_ms)


class AddElements(Change):
    def __init__(self, value):
        super().__init__(hyperloglogs.estimate_add, value)


class AddMembers(Change):
    def __init__(self, members, bytes_max):
        super().__init__(sets.set_add, bytes_max, *members)


class RemoveMembers(Change):
    def __init__(self, members):
        super().__init__(sets.set_remove, *members)


class StoreMembers(Change):
    def __init__(self, members, bytes_max):
        super().__init__(sets.set_store, bytes_max, *members)


class SetFields(Change):
    def __init__(self, pairs, bytes_max):
        super().__init__(hashes.hash_set, bytes_max, *flat(pairs))


class SetScores(Change):
    def __init__(self, pairs, conditions, bytes_max):
        super().__init__(
            sorted_sets.score_set, bytes_max, conditions, *flat((name, score_bytes(score)) for name, score in pairs)
        )


class AddToField(Change):
    def __init__(self, field, amount, bytes_max):
        super().__init__(hashes.hash_increment, bytes_max, field, amount_text(amount), not isinstance(amount, int))


class AddToScore(Change):
    def __init__(self, member, amount, conditions, bytes_max):
        super().__init__(sorted_sets.score_increment, bytes_max, conditions, member, score_bytes(amount))


class RemoveFields(Change):
    def __init__(self, entry, names):
        super().__init__(hashes.hash_remove if entry == HASH.entry else sorted_sets.score_remove, *names)


class StoreAll(Change):
    def __init__(self, entry, pairs, bytes_max):
        super().__init__(copy.place, True, bytes_max, 0, 0, entry.encode(), *flat(pairs))


class Copy(Change):
    def __init__(self, source, wall_ms, bytes_max, replaces=True, expiry_ms=None):
        shown = reading.visible_version(source, wall_ms)
        head = replaces, bytes_max, expiry_ms or shown.expiry_ms, shown.flags, shown.content_type.encode()
        super().__init__(copy.place, *head, *copy.copied_values(source, shown, wall_ms))
