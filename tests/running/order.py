"""A plug-in of pytest that orders the tests for the workers of `--dist loadfile`.

A worker takes a batch of tests at a time. Usually that is a file, so that the file starts its cluster once. Long batches
go first, so that all workers end together. Those that wait for real nodes are mixed evenly with those that compute, which
keeps the cores busy.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from zlib import crc32

import pytest
from tests.running import stored
from xdist.scheduler import LoadFileScheduling

# The tests of these files take long and share nothing, so each is a batch of its own.
SPREAD = {"tests/cluster/test_short_runs.py"}


def batch_of(test: str) -> str:
    file = test.partition("::")[0]
    return test if file in SPREAD else file


def _guessed_seconds(item: pytest.Item) -> float:
    """Returns what the test adds to a batch that has no stored duration."""
    usual, long = (5.0, 40.0) if item.get_closest_marker("cluster") else (0.3, 10.0)
    return long if item.get_closest_marker("long") else usual


def starts(seconds: Mapping[str, float]) -> Iterator[tuple[str, float]]:
    """Yields the batches of one kind, longest first, each with the share of their time that comes before it."""
    total, before = sum(seconds.values()), 0.0
    for batch in sorted(seconds, key=lambda batch: (-seconds[batch], crc32(batch.encode()))):
        yield batch, before / total
        before += seconds[batch]


def mixed(waiting: Mapping[str, float], computing: Mapping[str, float]) -> list[str]:
    """Returns the batches in an order in which both kinds advance at the same pace. The arguments have their seconds."""
    shares = dict([*starts(waiting), *starts(computing)])
    return sorted(shares, key=shares.__getitem__)


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if not (run := config.getoption("--record")):
        return
    known = stored.read(stored.DURATIONS).get(run, {})
    with_nodes = {batch_of(item.nodeid) for item in items if item.get_closest_marker("cluster")}
    guesses, waiting, computing = Counter[str](), {}, {}
    for item in items:
        guesses[batch_of(item.nodeid)] += _guessed_seconds(item)
    for batch, guess in guesses.items():
        (waiting if batch in with_nodes else computing)[batch] = known.get(batch, guess)
    places = {batch: place for place, batch in enumerate(mixed(waiting, computing))}
    items.sort(key=lambda item: places[batch_of(item.nodeid)])


class _BatchScheduling(LoadFileScheduling):
    def _split_scope(self, nodeid: str) -> str:
        return batch_of(nodeid)


def pytest_xdist_make_scheduler(config: pytest.Config, log) -> LoadFileScheduling | None:
    return _BatchScheduling(config, log) if config.getoption("dist") == "loadfile" else None
