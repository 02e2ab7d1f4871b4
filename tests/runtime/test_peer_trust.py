"""The format that demands a password of every peer waits until its demand ends no link (P1, T6)."""

import msgspec
import pytest
from tests.core.nodes import Cluster

from ringwise.core.cluster.formats import Format
from ringwise.runtime.peer_trust import PeerTrust


@pytest.mark.parametrize(
    ("keys", "proved", "waits_for"),
    [
        ([b"a", b"b"], [{b"a"}, {b"a", b"b"}], 0),
        ([b"a", b"b"], [{b"a"}, {b"b"}], 1),  # The two others have no line in common.
        ([b"a"], [{b"a"}, None], 1),
        ([], [set(), set()], 2),  # Only the others have a password.
    ],
)
def test_the_format_waits_for_a_line_that_all_members_have(keys, proved, waits_for):
    node, *others = Cluster(3).nodes
    topology = node.topology
    topology.format = Format.PROVED_PASSWORDS - 1
    trust = PeerTrust(node, keys, has_tls=True, admits_all=not keys)
    for other, its_keys in zip(others, proved, strict=True):
        hello = msgspec.structs.replace(other.membership.handshake.hello(), wants_proof=True)
        topology.formats[other.id] = Format.PROVED_PASSWORDS
        assert not trust.refusal(its_keys, hello)
        trust.note(hello, its_keys)
    trust.update()
    assert len(topology.older_members(topology.document, Format.PROVED_PASSWORDS)) == waits_for
