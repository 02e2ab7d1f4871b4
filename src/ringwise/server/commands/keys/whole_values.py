"""The versions of a key as RW.GET and HTTP show them. A collection is one value in JSON, so its size is limited."""

from __future__ import annotations

from msgspec import structs

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.data.merging.outline import is_outline, outline, whole_size_of
from ringwise.core.data.record import Sibling, size_of
from ringwise.core.data.types.collection_json import COLLECTION_TYPES
from ringwise.core.errors import OverLimit
from ringwise.server.execute import long_replies
from ringwise.wire.replies import PIECE_BYTES


class TooLargeToShow(OverLimit):
    def __init__(self, size_bytes: int) -> None:
        super().__init__(
            f"the collection has {size_bytes} bytes, and one reply shows {long_replies.REPLY_BYTES_MAX} at most; "
            "read it with the Redis commands of its type"
        )


def check_shown(bucket: Bucket, record: bytes, wall_ms: int) -> bool:
    """Returns whether a large collection is among a record's live versions. Raises TooLargeToShow if it exceeds one reply."""
    record = outline(record, wall_ms)
    if not is_outline(record) or not any(map(is_of_large_collection, bucket.visible_siblings(record, wall_ms))):
        return False
    if (size := whole_size_of(record)) > long_replies.REPLY_BYTES_MAX:
        raise TooLargeToShow(size)
    return True


def is_of_large_collection(version: Sibling) -> bool:
    """Returns whether a version is the placeholder that stands for a whole large collection in an outline. Such a version is
    recognised by its artificial dot.
    """
    return version.content_type in COLLECTION_TYPES and version.actor[:8] == version.actor[8:]


def is_long_to_show(record: bytes) -> bool:
    return type(record) is not bytes and size_of(record) > PIECE_BYTES


def outlined_versions(bucket: Bucket, record: bytes, wall_ms: int) -> list[Sibling]:
    """Returns the live versions of a record, without reading the members of a large collection."""
    return bucket.visible_siblings(outline(record, wall_ms), wall_ms)


def shown_versions(bucket: Bucket, record: bytes, wall_ms: int) -> list[Sibling]:
    """Returns the live versions with their values, or raises TooLargeToShow. Any thread may call it."""
    outlined = outlined_versions(bucket, record, wall_ms)
    if type(record) is bytes or not check_shown(bucket, record, wall_ms):
        return outlined
    values = {each.content_type: each.value for each in bucket.visible_siblings(record, wall_ms)}
    return [
        structs.replace(each, value=values[each.content_type]) if is_of_large_collection(each) else each
        for each in outlined
    ]
