from collections import Counter
from typing import get_args

from tests.core.nodes import Cluster

from ringwise.core.peers.messages import ANY_MESSAGE, PasswordProofs


def test_each_message_has_one_receiver():
    (node,) = Cluster(1).nodes
    claims = Counter(
        kind for layer in vars(node).values() if "layers" in type(layer).__module__ for kind in layer.receivers
    )
    assert set(claims.values()) == {1}
    assert set(get_args(ANY_MESSAGE)) - node._receivers.keys() == {PasswordProofs}  # which the runtime takes
