"""What holds for all tests."""

from __future__ import annotations

import gc
import os
import sys
import tomllib
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest
from harness import ports, preloaded
from hypothesis import settings
from tests.rotation import due_cases

from ringwise.core.data.record import alarms

# Without cached bytecode, each of the many hundred processes that tests start would compile Ringwise again.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# Tests make millions of short-lived objects. With Python's 700, the garbage collector takes a tenth of their time.
gc.set_threshold(20_000)

# How long an example takes depends on what else the machine does.
settings.register_profile("short", deadline=None, max_examples=40, derandomize=True)
settings.register_profile("long", deadline=None, max_examples=200, derandomize=False)
settings.load_profile("short")

EXAMPLES_MAX, HISTORIES_MAX = 50, 15  # in `make test`
LONG = tomllib.loads(Path(__file__).with_name("long.toml").read_text())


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


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Without --long, tests that are marked as long are left out. The whole suite also leaves out those of long.toml."""
    if config.getoption("--long"):
        return
    listed = {} if config.getoption("file_or_dir") else LONG
    cases: Counter[tuple[str, str]] = Counter()
    kept, left_out = [], []
    for item in items:
        file, _, name = function_of(item).partition("::")
        cases[file, name] += 1
        is_listed = name in listed.get(file, ()) and cases[file, name] > listed[file][name]
        (left_out if is_listed or item.get_closest_marker("long") else kept).append(item)
    if config.getoption("--left-out"):
        commit = config.getoption("--rotation")
        due = due_in_ci(kept, left_out, int(commit[:7], 16)) if commit else set(left_out)
        kept, left_out = [item for item in items if item in due], [item for item in items if item not in due]
    config.hook.pytest_deselected(items=left_out)
    items[:] = kept
    if listed:
        for item in kept:
            limit_examples(item)


def due_in_ci(quick: list[pytest.Item], long: list[pytest.Item], rotation: int) -> set[pytest.Item]:
    """Tests of real processes and seeds that found a bug always run. The other long ones take turns."""
    due = {item for item in long if any(map(item.get_closest_marker, ("cluster", "found_a_bug", "alone")))}
    with_quick_case = set(map(function_of, quick))
    by_function: dict[str, list[pytest.Item]] = {}
    for item in long:
        by_function.setdefault(function_of(item), []).append(item)
    for function, cases in by_function.items():
        due.update(due_cases(function, cases, function in with_quick_case, rotation))
    return due


def function_of(item: pytest.Item) -> str:
    return item.nodeid.partition("[")[0]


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
    gc.collect()
