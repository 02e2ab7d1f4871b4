"""What holds for all tests."""

from __future__ import annotations

import gc
import os
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest
from harness import ports, preloaded
from hypothesis import settings
from tests.rotation import due_cases

from ringwise.core.data.record import alarms
from ringwise.core.fibers import Fibers

pytest_plugins = ["tests.running.records", "tests.running.order"]

# Without cached bytecode, each of the many hundred processes that tests start would compile Ringwise again.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# Tests make millions of short-lived objects. With Python's default, the garbage collector takes a tenth of their time.
gc.set_threshold(200_000)

# How long an example takes depends on what else the machine does.
settings.register_profile("short", deadline=None, max_examples=40, derandomize=True)
settings.register_profile("long", deadline=None, max_examples=200, derandomize=False)
settings.load_profile("short")

EXAMPLES_MAX, HISTORIES_MAX = 50, 15  # in `make test`


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--long", action="store_true", help="also the long tests, all planted faults, and more examples")
    parser.addoption("--left-out", action="store_true", help="only the tests that do not run without --long")
    parser.addoption(
        "--rotation",
        metavar="COMMIT",
        help="with --left-out: only the cases that CI runs for the commit with this hash",
    )
    parser.addoption("--rewrite", action="store_true", help="put the present output into the transcripts")


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("--long"):
        settings.load_profile("long")


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Iterator[None]:
    """Nearly all that pytest imports and collects stays until the end, so the garbage collector would search it in vain."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def pytest_itemcollected(item: pytest.Item) -> None:
    """A search through seeds can compute for minutes, and gets only a small share of a core beside busy nodes."""
    if item.nodeid.startswith("tests/sim/") and item.get_closest_marker("long"):
        item.add_marker(pytest.mark.timeout(1200))


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Without --long, tests that are marked as long are left out. The whole suite also leaves out the listed ones."""
    if config.getoption("--long"):
        return
    is_whole_suite = not config.getoption("file_or_dir")
    long = {item for item in items if item.get_closest_marker("long")}
    slow = set()
    if is_whole_suite:
        long |= listed_in("long.toml", items)
        slow = listed_in("slow.toml", [item for item in items if item not in long])
    if not config.getoption("--left-out"):
        chosen = set(items) - slow - long
    elif commit := config.getoption("--rotation"):
        chosen = slow | due_in_ci(items, long, int(commit[:7], 16))
    else:
        chosen = slow | long
    config.hook.pytest_deselected(items=[item for item in items if item not in chosen])
    items[:] = [item for item in items if item in chosen]
    if is_whole_suite:
        for item in items:
            limit_examples(item)


def listed_in(list_name: str, items: list[pytest.Item]) -> set[pytest.Item]:
    """The cases that this list takes out of `make test`."""
    files = tomllib.loads(Path(__file__).with_name(list_name).read_text())
    kept = {f"{file}::{name}": count for file, names in files.items() for name, count in names.items()}
    return {item for name, cases in by_function(items).items() if name in kept for item in cases[kept[name] :]}


def due_in_ci(items: list[pytest.Item], long: set[pytest.Item], rotation: int) -> set[pytest.Item]:
    """Tests of real processes and seeds that found a bug always run. The other long ones take turns."""
    due = {item for item in long if any(map(item.get_closest_marker, ("cluster", "found_a_bug", "alone")))}
    for function, cases in by_function(items).items():
        long_cases = [item for item in cases if item in long]
        due.update(due_cases(function, long_cases, len(long_cases) < len(cases), rotation))
    return due


def by_function(items: list[pytest.Item]) -> dict[str, list[pytest.Item]]:
    cases: dict[str, list[pytest.Item]] = {}
    for item in items:
        cases.setdefault(item.nodeid.partition("[")[0], []).append(item)
    return cases


def limit_examples(item: pytest.Function) -> None:
    """For properties and state machines with settings of their own, which no profile reaches."""
    for holder, attribute, limit in (
        (item.function, "_hypothesis_internal_use_settings", EXAMPLES_MAX),
        (item.cls, "settings", HISTORIES_MAX),
    ):
        own = getattr(holder, attribute, None)
        if isinstance(own, settings) and own.max_examples > limit:
            setattr(holder, attribute, settings(own, max_examples=limit))


@pytest.fixture(autouse=True, scope="session")
def usual_allocator() -> None:
    """The Makefile gives pytest another allocator. The processes that tests start get the one that users have."""
    os.environ.pop("PYTHONMALLOC", None)


@pytest.fixture(autouse=True, scope="session")
def forked_nodes() -> Iterator[None]:
    """They pause less between the steps of a move, and before they repair a difference."""
    with preloaded.switched(True, step_pause_ms=150, repair_confirm_ms=500):
        yield


@pytest.fixture
def usual_pauses() -> Iterator[None]:
    """For a test that has to catch real nodes in the middle of a move."""
    with preloaded.switched(True):
        yield


@pytest.fixture
def fresh_interpreters() -> Iterator[None]:
    """For a test that is about starting: each `ringwise` imports its code itself."""
    with preloaded.switched(False):
        yield


@pytest.fixture(autouse=True)
def reserved_ports() -> Iterator[None]:
    """A test gives its ports back. Fixtures of a wider scope are set up before this one, and keep theirs."""
    with ports.scope():
        yield


@pytest.fixture
def no_steps_across_groups(monkeypatch: pytest.MonkeyPatch) -> None:
    """Clients in this process count as those of the cluster port, but are not redirected."""
    monkeypatch.setattr("ringwise.server.connection.session.Session.on_cluster_port", True)


@pytest.fixture(autouse=True)
def no_earlier_alarms() -> None:
    """They count for a process, and some tests raise them on purpose."""
    alarms.clear()


@pytest.fixture(autouse=True, scope="module")
def collected() -> Iterator[None]:
    """A cluster in one process has large arrays for each node, in cycles whose size the collector does not count.
    What is alive between two files stays until the end, so the collector need not examine it again."""
    gc.collect()
    gc.freeze()
    yield
    for fibers in [each for each in gc.get_objects() if type(each) is Fibers]:
        fibers.cancel_all()  # the collector frees no fiber that waits, and so not its cluster either
    gc.collect()
