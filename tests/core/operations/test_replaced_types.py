"""S10: what a write does to a large collection of another type that its key hides."""

import pytest
from tests.core.changes import AddMembers, Change, RemoveMembers, SetFields

from ringwise.core.data.collections import head, reconciliation, sifting
from ringwise.core.data.collections.replaced_types import replaced_types
from ringwise.core.data.collections.rows import Rows
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.types.or_map import HASH
from ringwise.core.errors import CollectionTooLarge
from ringwise.core.operations import lists

HERE, THERE = (DotSource(name * 6, b"inc1") for name in (b"a", b"b"))
NAMES = [b"%d" % number for number in range(300)]
LIMIT = 50_000  # that only the hash exceeds


@pytest.fixture(autouse=True)
def all_are_large(monkeypatch):
    monkeypatch.setattr(sifting, "PURGED_FROM_BYTES", 0)
    monkeypatch.setattr(reconciliation, "FROM_BYTES", 0)
    monkeypatch.setattr(head, "INLINE_BYTES_MAX", 0)


def above_a_hash(add, fields=400):
    """Only one member is newer than the hash."""
    hidden = SetFields([(b"%d" % at, bytes(500)) for at in range(fields)], 0).apply(THERE, b"", 200, 0)
    return versions.merge(hidden, add([b"newest"]).apply(HERE, add(NAMES).apply(HERE, b"", 100, 0), 300, 0))


def sadd(names):
    return AddMembers(names, LIMIT)


def rpush(names):
    return Change(lists.list_push, LIMIT, False, True, *names)


@pytest.mark.parametrize("add", [sadd, rpush])
def test_only_the_shown_type_counts_towards_the_limit(add):
    record = above_a_hash(add)
    with pytest.raises(CollectionTooLarge):
        add([bytes(LIMIT)]).apply(HERE, record, 400, 0)
    assert not replaced_types(record)
    assert list(replaced_types(add([b"x"]).apply(HERE, record, 400, 0))) == [HASH.entry]


@pytest.mark.parametrize("fields", [200, 400])
def test_changes_of_the_shown_type_pass_over_neither_type_and_keep_one_mark(fields, monkeypatch):
    record = sadd([b"first"]).apply(HERE, above_a_hash(sadd, fields), 400, 0)
    tombstones = replaced_types(record)
    monkeypatch.setattr(Rows, "values", lambda _: pytest.fail("it reads all rows"))
    for name in [b"newest", *NAMES[:30]]:
        for change in sadd([b"new " + name]), RemoveMembers([name]):
            record = change.apply(HERE, record, 500, 0)
            assert change.result == 1
    assert replaced_types(record) == tombstones and len(record.others) == 2
