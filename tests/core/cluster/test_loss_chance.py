"""The chance that three failed nodes take all copies of a slot."""

import random
from itertools import combinations

from ringwise.core.cluster.loss_chance import loss_chance


def test_it_is_the_share_of_all_triples_that_include_all_owners_of_a_slot():
    rng = random.Random(1)
    for _ in range(300):
        nodes = [bytes([number]) for number in range(rng.randint(4, 9))]
        copies = rng.choice([[1], [2], [3], [4], [2, 3], [1, 2, 2, 3, 3, 4]])
        owners = [tuple(rng.sample(nodes, rng.choice(copies))) for _ in range(rng.randint(1, 12))]
        lost = [any(set(each) <= set(failed) for each in owners) for failed in combinations(nodes, 3)]
        assert loss_chance(owners, len(nodes)) == sum(lost) / len(lost)
