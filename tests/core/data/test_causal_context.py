"""Context tokens (V1), and the progress of a state (V3) checked against plain sets of dots."""

from __future__ import annotations

from itertools import product

import pytest
from tests.core.data.plain_dots import compact

from ringwise.core.data.causal_context import TOKEN_BYTES_MAX, Context, DotSet, Progress
from ringwise.core.errors import BadContext

A, B = b"A" * 16, b"B" * 16


@pytest.mark.parametrize("count", [0, 1, 255, 256, 2000])
def test_a_token_holds_any_number_of_actors(count: int) -> None:
    context = Context([(number.to_bytes(16, "big"), 1) for number in range(count)], [(B, 3), (B, 5)], 7)
    assert Context.parse(context.token(b"k"), b"k") == context


@pytest.mark.parametrize(
    ("vector", "cloud"),
    [
        pytest.param([(B, 1), (A, 1)], [], id="actors out of order"),
        pytest.param([(A, 1), (A, 2)], [], id="an actor twice"),
        pytest.param([(A, 0)], [], id="a counter of zero"),
        pytest.param([], [(B, 2), (A, 2)], id="cloud out of order"),
        pytest.param([], [(A, 2), (A, 2)], id="a dot twice"),
        pytest.param([(A, 1)], [(A, 2)], id="no gap"),
        pytest.param([], [(A, 1)], id="no gap at the start"),
        pytest.param([(A, 3)], [(A, 2), (A, 5)], id="a dot that the vector has"),
    ],
)
def test_a_malformed_token_with_a_valid_checksum_is_refused(
    vector: list[tuple[bytes, int]], cloud: list[tuple[bytes, int]]
) -> None:
    """Anybody can compute the checksum. A record made with such a context would be refused as damaged by every replica."""
    with pytest.raises(BadContext):
        Context.parse(Context(vector, cloud, 5).token(b"k"), b"k")


def test_a_token_has_one_spelling() -> None:
    token = Context([(A, 1)], [], 5).token(b"k")
    for other in (token + b"=", token[:8] + b"\n" + token[8:], token[:-1] + bytes((token[-1] + 1,))):
        with pytest.raises(BadContext):
            Context.parse(other, b"k")


def test_progress_matches_sets_of_changes() -> None:
    """Each of four changes is unseen, missing (heard of only), or there."""
    dots = [(A, 1), (A, 2), (A, 3), (B, 1)]
    states = []
    for fates in product(("unseen", "missing", "there"), repeat=len(dots)):
        seen = {dot for dot, fate in zip(dots, fates, strict=True) if fate != "unseen"}
        missing = {dot for dot, fate in zip(dots, fates, strict=True) if fate == "missing"}
        vector, cloud = compact(seen)
        progress = Progress(dict(vector), frozenset(cloud), frozenset(missing))
        assert [progress.has_seen(dot) for dot in dots] == [dot in seen for dot in dots]
        assert [progress.contains(dot) for dot in dots] == [dot in seen - missing for dot in dots]
        states.append((progress, seen, missing))
    for (one, seen, missing), (other, others_seen, others_missing) in product(states, states):
        assert one.includes(other) == (others_seen <= seen and not (others_seen - others_missing) & missing)


def test_dots_beyond_a_gap_count_for_their_actor() -> None:
    """V2: a node that overlooks its own dot there issues it again."""
    seen = DotSet(Context([(A, 1)], [(A, 4), (A, 6), (B, 2)]))
    assert seen.last_counters(b"A") == {A: 6} and seen.last_counters(b"B") == {B: 2} and seen.last_counters(b"C") == {}
    assert seen.has_actor(A) and seen.has_actor(B) and not seen.has_actor(b"C" * 16)


def test_a_token_has_a_limit():
    with pytest.raises(BadContext, match="the limit is"):
        Context.parse(b"A" * (TOKEN_BYTES_MAX + 1))


def test_all_dots_behind_a_filled_gap_move_into_the_vector():
    dots = DotSet(Progress({}, frozenset((A, counter) for counter in range(2, 50))))
    dots.update(DotSet(Progress({A: 1})))
    assert (dots.vector, dots.cloud) == ({A: 49}, set())


def test_a_join_lacks_only_what_both_sides_lack():
    one, other = (Progress({A: 3}, missing=frozenset({(A, own), (A, 3)})) for own in (1, 2))
    assert one.missing_in_join(other) == {(A, 3)}
