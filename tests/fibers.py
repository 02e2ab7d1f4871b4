"""Runs code that may pause, outside a node."""

from ringwise.core.fibers import Fibers
from ringwise.core.slices import Slices


def in_slices(work, *arguments):
    """Returns what the work returns. A page that it waits for is read at once."""
    slices, results = Slices(), []
    slices.in_worker = lambda job, then, **_: then(job())
    Fibers().start(lambda: results.append(slices.run(work, *arguments)))
    return results.pop()
