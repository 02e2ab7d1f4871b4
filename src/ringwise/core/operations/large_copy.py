"""The steps of a copy that is too large for one frame (V11). The owners of the target have staged its members before."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from xxhash import xxh3_64_digest

from ringwise.core.consistency import Level
from ringwise.core.data.causal_context import Progress
from ringwise.core.data.collections import indexed_collection
from ringwise.core.data.collections.building import Batch, Content, NewVersion, in_portions, placed
from ringwise.core.data.collections.head import gets_head, is_inline
from ringwise.core.data.collections.indexed_collection import as_indexed
from ringwise.core.data.collections.pages import ENTRY_BYTES
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.linearizable import LINEARIZABLE_DOT
from ringwise.core.data.types.combinations import Combination
from ringwise.core.data.types.or_map import entry_of, score_bytes
from ringwise.core.data.types.or_set import MEMBER, MEMBER_TOMBSTONE, deleted_below, tombstone_value
from ringwise.core.errors import Busy, Interrupted
from ringwise.core.fibers import Work
from ringwise.core.operations.copy_sources import source_in
from ringwise.core.operations.strings import delete
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.core.slices import pause

NOT_STAGED = "the owners of the target have changed during the copy, nothing was done; try again"


class Unstaged(Interrupted):
    """Raised by a step that copies a large collection, if the owners have not staged the copy yet.

    The catcher calls `stage` to send the copy to the owners, and runs the step again when that is done.
    """

    def __init__(self, stage: Callable[[Level, Work], None], is_first: bool) -> None:
        self.stage = stage
        self.is_first = is_first  # else the keys have changed during a copy, so they must stay leased during this one


# -- what is copied


def content_of_result(role: str, result: Combination) -> Content:
    def version_of(name: bytes, score: float) -> NewVersion:
        return xxh3_64_digest(name) + name, role, name if role == MEMBER else entry_of(name, score_bytes(score))

    def batches(_actor: bytes) -> Iterator[Batch]:
        for some in in_portions(result.candidates, lambda candidate: 2 * len(candidate[0]) + ENTRY_BYTES):
            yield [version_of(name, score) for name, score in some if score is not None]

    return Content(role, batches, result.is_by_hash)


def content_of(role: str, record: bytes, wall_ms: int) -> Content:
    """Returns the members of the collection in `record`, in the form from which a large copy is built. `role` is the
    collection's content type.
    """
    source = source_in(role, record, wall_ms)
    return Content(role, source.batches, source=source)


# -- at the target


def is_absent(working_copy: WorkingCopy) -> bool:
    return not working_copy.exists()


def has_placed(working_copy: WorkingCopy, actor: bytes) -> bool:
    """Returns whether a large copy was ever stored under this key. The copy is known by `actor`, which wrote its versions."""
    return versions.seen_dots(working_copy.record).has_actor(actor)


def place_staged(working_copy: WorkingCopy, actor: bytes, replaces: bool, expiry_ms: int) -> bool:
    """Replaces whatever the key holds by the copy that is staged under `actor`. Returns False instead if the key exists and
    `replaces` is false. Raises Busy if this node lacks the copy.
    """
    if not replaces and working_copy.exists():
        return False
    place_body(working_copy, actor, expiry_ms or (0 if working_copy.exists() else working_copy.default_expiry_ms))
    return True


def place_body(working_copy: WorkingCopy, actor: bytes, expiry_ms: int) -> None:
    pause()  # so no later step shares its write, which the other owners could not make from the body
    body = working_copy.bucket.staged.get(working_copy.bucket.row_key(actor))
    old = working_copy.record
    if body is None or any(has_placed(working_copy, each) for each in body.vector):
        raise Busy(NOT_STAGED)
    if not body.rows.size:
        delete(working_copy)
        return
    stamp = body.totals.stamp
    working_copy.clock.follow(stamp, working_copy.now_ms)
    # The member tombstone is that of `maps.replace_all`. But a DEL that came during the copy must not delete its members.
    earlier = [each for each in versions.living_versions(old) if deleted_below([each]) <= stamp]
    tombstone = tombstone_value(earlier, versions.max_stamp(old) if body.kind else 0)
    working_copy.record = working_copy.dots.replace(
        old, [(MEMBER_TOMBSTONE, tombstone)], None, max(stamp, working_copy.stamp or working_copy.clock.issue())
    )
    if expiry_ms:
        working_copy.expire(expiry_ms)
    rest = as_indexed(working_copy.record)
    seen = versions.seen_dots(working_copy.record)
    seen.update(versions.seen_dots(body))
    # afterwards, the other owners could not make the state from the body
    seen.add([LINEARIZABLE_DOT] * working_copy.makes_linearizable)
    missing = rest.progress.missing if rest else ()
    state = placed(body, versions.living_versions(working_copy.record), Progress.of(seen, missing))
    is_small = is_inline(state) or not gets_head(state)
    working_copy.record = indexed_collection.encode(state.state(), missing) if is_small else state
