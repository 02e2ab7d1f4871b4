"""What every table of owners has to keep (T1)."""

from collections import Counter
from collections.abc import Sequence

from ringwise.core.cluster.document import Member
from ringwise.core.cluster.placement import Owners, copies_per_rack_and_host, fair_shares
from ringwise.core.cluster.ring import SLOTS


def loads(owners: Owners, first: int | None = None) -> Counter[bytes]:
    return Counter(node for nodes in owners for node in nodes[:first])


def moved(before: Owners, after: Owners) -> int:
    return sum(len(set(new) - set(old)) for old, new in zip(before, after, strict=True))


def check_owners(members: Sequence[Member], owners: Owners, replicas: int) -> None:
    copies = min(replicas, len(members))
    by_id = {each.id: each for each in members}
    rack_most, host_most = copies_per_rack_and_host(members, copies)
    assert len(owners) == SLOTS
    for nodes in set(owners):
        assert len(nodes) == len(set(nodes)) == copies
        racks = Counter((by_id[node].dc, by_id[node].rack) for node in nodes)
        hosts = Counter((by_id[node].dc, by_id[node].rack, by_id[node].host) for node in nodes)
        assert max(racks.values()) <= rack_most
        assert max(hosts.values()) <= host_most


def check_balance(members: Sequence[Member], owners: Owners, replicas: int) -> None:
    copies = min(replicas, len(members))
    held, first = loads(owners), loads(owners, 1)
    for each, share in zip(members, fair_shares(members, copies), strict=True):
        assert share - 1 < held[each.id] < share + 1, f"{each.name} holds {held[each.id]} of a fair {share:.1f}"
        assert first[each.id] <= 1.05 * share / copies + 1
