"""A ring of 128 slots. With all 16,384, a history spends most of its time on the plans, trees and tables of empty slots."""

import sys
from binascii import crc_hqx
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from unittest.mock import patch

from ringwise.core.cluster import bucket_slots, placement, ring, slot_moves
from ringwise.core.data.keys import POSITION_BITS
from ringwise.core.repair import merkle_tree

SMALL = merkle_tree.GROUP_SLOTS


@contextmanager
def small_ring(own_ranges: int = 0) -> Iterator[None]:
    """Shrinks the ring to 128 slots for all nodes of this process, within the `with` block.

    It leaves room for `own_ranges` buckets that have slots of their own.
    """
    constants = (
        ("SLOTS", ring.SLOTS, SMALL),
        ("OWN_SLOTS", ring.OWN_SLOTS, SMALL),
        ("ALL_SLOTS", ring.ALL_SLOTS, SMALL * (1 + own_ranges)),
        ("POSITIONS_END", ring.POSITIONS_END, SMALL * (1 + own_ranges) << POSITION_BITS),
        ("SLOTS_AT_ONCE", slot_moves.SLOTS_AT_ONCE, SMALL // 2),
    )
    with ExitStack() as stack:
        for module in [module for name, module in sys.modules.items() if name.startswith("ringwise.")]:
            for name, usual, small in constants:
                if vars(module).get(name) == usual:
                    stack.enter_context(patch.object(module, name, small))
        for function in (placement.plan, placement.fair_shares, ring.slot_point):
            stack.enter_context(patch.object(function, "__defaults__", (SMALL,)))
        for module in (ring, bucket_slots):
            stack.enter_context(patch.object(module, "crc_hqx", lambda key, start: crc_hqx(key, start) % SMALL))
        yield
