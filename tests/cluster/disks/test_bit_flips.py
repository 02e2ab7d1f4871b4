"""The sweep of checks/durability/bit_flips.py, with fewer keys, and with one moment for each kind of block."""

import pytest
from checks.durability import bit_flips
from harness.trials import Trial

CASES = [
    ("lsm-records", "running"),
    ("lsm-pages", "stopped"),
    ("btree-pages", "stopped"),
    ("lsm-index", "stopped"),
    ("lsm-filter", "running"),
    ("lsm-summaries", "stopped"),
    ("lsm-hints", "stopped"),
    ("lsm-manifest", "stopped"),
    ("btree-records", "stopped"),
]


def remedy_of(name, moment):
    with Trial() as trial:
        bit_flips.check(trial, 2_000, [name], [moment])
    assert not trial.failures
    return trial.figures[f"{name}, {moment}"]


def test_a_damaged_block_of_records_heals_unasked():
    assert remedy_of("lsm-records", "stopped") == "healed"


@pytest.mark.long
def test_a_node_without_other_owners_goes_on_without_its_lost_records():
    assert remedy_of("lsm-one-copy", "stopped") == "recover"


@pytest.mark.long
def test_a_node_with_a_damaged_key_in_its_btree_is_replaced():
    assert remedy_of("btree-keys", "stopped") == "replace"


@pytest.mark.long
@pytest.mark.parametrize(("name", "moment"), CASES)
def test_a_flipped_bit_ends_with_all_keys_right(name, moment):
    assert remedy_of(name, moment) in ("healed", "harmless", "start n2", "replace")
