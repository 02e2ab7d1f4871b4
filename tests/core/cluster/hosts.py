"""Topology documents of machines with several members."""

from functools import cache

from msgspec import structs
from sim.nodes import member_of

from ringwise.core.cluster.document_changes import first_document, form, join


@cache
def on_hosts(hosts):
    """Returns a formed document with a member for each letter, which is its host."""
    first, second, *rest = (structs.replace(member_of(number), host=host) for number, host in enumerate(hosts))
    return form(join(first_document(b"c" * 16, first), second, rest))


def formed_of(members):
    """Returns a formed cluster of these members. All their data centres count, however small they are (T7)."""
    document = first_document(b"c" * 16, members[0])
    for member in members[1:]:
        document = join(document, member, members) or document
    assert len(document.members) == len(members)
    return form(document)
