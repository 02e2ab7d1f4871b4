"""What holds for all tests."""

from __future__ import annotations

import gc
import os
import sys
from collections.abc import Iterator

import pytest
from bench import ports
from hypothesis import settings

# Without cached bytecode, each of the many hundred processes that tests start would compile Ringwise again.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# How long an example takes depends on what else the machine does.
settings.register_profile("short", deadline=None, max_examples=40)
settings.register_profile("long", deadline=None, max_examples=200)
settings.load_profile("short")

WHOLE_SUITE = 2_000  # tests
PLANTED = "test_a_deliberate_fault"  # in simulated histories: each takes some seconds
FEW_SEEDS = 4  # that a fault may need until it is found
PLANTED_SHARE = 4


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--long", action="store_true", help="also the long tests, all planted faults, and more examples")


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("--long"):
        settings.load_profile("long")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Without --long, long tests are left out, and the whole suite has only a share of the planted faults that are found soon."""
    if config.getoption("--long"):
        return
    left_out = {item for item in items if item.get_closest_marker("long")}
    if len(items) >= WHOLE_SUITE:
        planted = [item for item in items if isinstance(item, pytest.Function) and item.name.startswith(PLANTED)]
        found_soon = [item for item in planted if item.callspec.params.get("seeds", 0) in range(FEW_SEEDS + 1)]
        left_out |= set(planted) - set(found_soon[::PLANTED_SHARE])
    config.hook.pytest_deselected(items=[item for item in items if item in left_out])
    items[:] = [item for item in items if item not in left_out]


def pytest_collection_finish() -> None:
    """Modules and collected tests live until the end, so the garbage collector need not examine them again."""
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True)
def reserved_ports() -> Iterator[None]:
    """A test gives its ports back. Fixtures of a wider scope are set up before this one, and keep theirs."""
    with ports.scope():
        yield


@pytest.fixture(autouse=True, scope="module")
def collected() -> Iterator[None]:
    """A cluster in one process has Merkle trees of some MiB for each node, in cycles that the collector does not count: a hundred
    scenes without this take gigabytes."""
    yield
    gc.collect()
