"""Topology documents of machines with several members."""

from functools import cache

from msgspec import structs

from ringwise.core.cluster.document_changes import first_document, form, join
from ringwise.sim.nodes import member_of


@cache
def on_hosts(hosts):
    """Returns a formed document with a member for each letter, which is its host."""
    first, second, *rest = (structs.replace(member_of(number), host=host) for number, host in enumerate(hosts))
    return form(join(first_document(b"c" * 16, first), second, rest))
