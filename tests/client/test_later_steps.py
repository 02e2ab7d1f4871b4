"""A call that may have written raises no error that means "certainly not applied"."""

from types import SimpleNamespace

import pytest

from ringwise.client import Client, ConnectionFailed, QuorumNotReached, TimedOut, UnknownOutcome
from ringwise.client.results import Reply, Sibling

pytestmark = pytest.mark.parametrize("error", [QuorumNotReached("no"), ConnectionFailed("no"), TimedOut("no")])


def client_with(*outcomes):
    """Its requests have these outcomes, and go nowhere."""
    client, rest = Client(), iter(outcomes)
    client._run = lambda *_: SimpleNamespace(outcomes=[next(rest)])
    return client


def test_a_lock_whose_token_cannot_be_read(error):
    with pytest.raises(UnknownOutcome, match="the lock was taken"):
        client_with(True, error).lock("k").acquire()


def test_an_increment_that_is_refused_when_it_is_repeated(error):
    counter = client_with(error, UnknownOutcome("lost"), error).counter("k")
    for expected in (type(error), UnknownOutcome, UnknownOutcome):
        with pytest.raises(expected):
            counter.increment_once()


@pytest.mark.parametrize("steps", [1, 2, 3])
def test_a_merge_that_fails_after_its_first_write(error, steps):
    conflict = Reply((Sibling(b"a", "a:1", 2, None, "", 0), Sibling(b"b", "b:1", 1, None, "", 0)), b"context")
    outcomes = [conflict, SimpleNamespace(context=None), conflict][:steps]
    with pytest.raises(UnknownOutcome if steps > 1 else type(error)):
        client_with(*outcomes, error).get("k", resolve=lambda _: b"ab")
