"""Collections in JSON, as `RW.GET` and HTTP show them: one version with a media type of its own.

UTF-8 is a string, other bytes are {"base64": …}. Names in JSON objects are strings, so a hash with other field names is a list of
pairs. JSON has no infinity, so an infinite score is the string "inf" or "-inf".
"""

from __future__ import annotations

from collections.abc import Sequence
from math import isinf

import msgspec
from msgspec import structs

from ringwise.core.data.record import Sibling
from ringwise.core.data.types import hyperloglog, stream_rows
from ringwise.core.data.types import or_map as maps
from ringwise.core.data.types import or_set as sets

SET_TYPE = "application/vnd.ringwise.set+json"
HASH_TYPE = "application/vnd.ringwise.hash+json"
SORTED_TYPE = "application/vnd.ringwise.sorted-set+json"
LIST_TYPE = "application/vnd.ringwise.list+json"
STREAM_TYPE = "application/vnd.ringwise.stream+json"
ESTIMATE_TYPE = "application/vnd.ringwise.hyperloglog"
COLLECTION_TYPES = (SET_TYPE, HASH_TYPE, SORTED_TYPE, LIST_TYPE, STREAM_TYPE)


def as_json(collection: Sibling, siblings: Sequence[Sibling], wall_ms: int) -> Sibling:
    """Returns a version that shows a whole collection as JSON. It is the placeholder version `collection`, with a media type
    and with the members in `siblings` as its value. A HyperLogLog gets only the media type.
    """
    if collection.content_type == hyperloglog.ESTIMATE:
        return structs.replace(collection, content_type=ESTIMATE_TYPE)
    content_type, value = _ENCODERS[collection.content_type](siblings, wall_ms)
    return structs.replace(collection, content_type=content_type, value=value)


def _set(siblings: Sequence[Sibling], wall_ms: int) -> tuple[str, bytes]:
    return SET_TYPE, msgspec.json.encode([_text(each) for each in sorted(sets.Members(siblings, wall_ms).by_name)])


def _hash(siblings: Sequence[Sibling], wall_ms: int) -> tuple[str, bytes]:
    pairs = [
        (_text(field), _text(value))
        for field, value in sorted(maps.Fields(maps.HASH, siblings, wall_ms).values().items())
    ]
    as_object = all(isinstance(field, str) for field, _ in pairs)
    return HASH_TYPE, msgspec.json.encode(dict(pairs) if as_object else pairs)


def _sorted_set(siblings: Sequence[Sibling], wall_ms: int) -> tuple[str, bytes]:
    scores = maps.Fields(maps.SORTED, siblings, wall_ms).scores()
    ranked = sorted((score, member) for member, score in scores.items())
    return SORTED_TYPE, msgspec.json.encode(
        [(_text(member), str(score) if isinf(score) else score) for score, member in ranked]
    )


def _list(siblings: Sequence[Sibling], wall_ms: int) -> tuple[str, bytes]:
    by_sort_key = maps.Fields(maps.LIST, siblings, wall_ms).values()
    return LIST_TYPE, msgspec.json.encode([_text(element) for _, element in sorted(by_sort_key.items())])


def _stream(siblings: Sequence[Sibling], wall_ms: int) -> tuple[str, bytes]:
    """Returns the media type and the JSON of a stream, which lists each entry as [id, [field, value, …]]."""
    values = sorted(row[0].value for row in maps.Fields(maps.STREAM, siblings, wall_ms).by_name.values())
    entries = map(stream_rows.entry_in, [each for each in values if each.startswith(stream_rows.ENTRIES)])
    return STREAM_TYPE, msgspec.json.encode([(_text(id_), list(map(_text, fields))) for id_, fields in entries])


_ENCODERS = {
    sets.MEMBER: _set,
    maps.HASH.entry: _hash,
    maps.SORTED.entry: _sorted_set,
    maps.LIST.entry: _list,
    maps.STREAM.entry: _stream,
}


def _text(value: bytes) -> str | dict[str, bytes]:
    try:
        return value.decode()
    except UnicodeDecodeError:
        return {"base64": value}
