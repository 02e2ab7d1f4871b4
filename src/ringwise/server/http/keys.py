"""PUT, GET (HEAD) and DELETE of one key, and the listing of keys by prefix.

Like RW.GET, a GET returns one version (200), or all siblings of a conflict (300) with the context that covers them. A PUT with
that context replaces exactly those siblings.
"""

from __future__ import annotations

from operator import attrgetter

from msgspec import structs
from xxhash import xxh3_64_hexdigest

from ringwise.core.consistency import Level
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.versions import Write, version_name
from ringwise.core.data.record import Sibling
from ringwise.core.data.types.collection_json import COLLECTION_TYPES
from ringwise.server.commands.keys.clock_text import clock_of
from ringwise.server.commands.keys.versions import knows_all, was_overtaken
from ringwise.server.commands.keys.whole_values import is_of_large_collection, outlined_versions
from ringwise.server.http.bodies import (
    CURSOR_MAX,
    LIST_LIMIT,
    LIST_LIMIT_MAX,
    Conflict,
    Found,
    ListedKey,
    Listing,
    Seen,
    Written,
)
from ringwise.server.http.conditions import IF_MATCH, IF_NONE_MATCH, has_conditions, is_met, not_met
from ringwise.server.http.message import JSON, Answer, Refusal, Request, json_answer
from ringwise.server.http.operations import Operations
from ringwise.server.http.parse import (
    CONTEXT_HEADER,
    FLAGS_HEADER,
    accepts,
    flag_of,
    key_of,
    level_of,
    natural_of,
    text_of,
)
from ringwise.server.http.values import deletion_of, key_json, ttl_s, version_json, write_of

TTL_HEADER = "X-Ringwise-TTL"
VERSION_HEADER = "X-Ringwise-Version"
OCTETS = "application/octet-stream"
_CONTENT = attrgetter("value", "content_type", "flags", "expiry_ms")  # of a version, and of a write
# Most clients refuse longer header lines; a longer context (some 180 dots) is only in the JSON answer.
CONTEXT_HEADER_BYTES_MAX = 4096
# A listing reads at most so many pages of so many keys in search of live ones with the prefix, then it answers with its cursor:
# about a second of the cluster's time in the worst case.
SCAN_COUNT = 500
SCANS_MAX = 8


async def put(operations: Operations, request: Request) -> Answer:
    config = operations.node.config
    key = key_of(request.key, config)
    level = level_of(request, operations.node)
    write = write_of(request, operations.node.bucket.context_key(key), config, operations.node.now.wall_ms)
    if has_conditions(request):
        level = operations.node.bucket.conditional(level)
        write = await _with_conditions(operations, request, key, write, level)
    record = await operations.write(key, write, level)
    reply = written(operations, record, key, write)
    return json_answer(reply, headers={"ETag": f'W/"{reply["version"]}"'})


async def _with_conditions(operations: Operations, request: Request, key: bytes, write: Write, level: Level) -> Write:
    """Checks If-Match and If-None-Match (RFC 9110, 13.1), and returns a write that fails if the key changes after this check."""
    if write.context is not None:
        raise Refusal(409, "bad_context", "send the context of a read, or If-Match with its ETag, but not both")
    record = await operations.get(key, level)
    siblings = outlined_versions(operations.node.bucket, record, operations.node.now.wall_ms)
    etag = etag_of(siblings) if siblings else ""
    if not (is_met(request, IF_MATCH, etag) and is_met(request, IF_NONE_MATCH, etag)):
        raise not_met(etag)
    return structs.replace(write, context=versions.context_of(record), if_current=True)


def written(operations: Operations, record: bytes, key: bytes, write: Write) -> Written:
    """Returns the reply to a write that has left this record. It has no context if the client has not seen all values."""
    siblings = outlined_versions(operations.node.bucket, record, operations.node.now.wall_ms)
    own = next((each for each in siblings if _CONTENT(each) == _CONTENT(write)), versions.newest(record))
    assert own is not None, "a write leaves a version"
    token = versions.context_of(record).token(operations.node.bucket.context_key(key)).decode("ascii")
    return {
        "version": version_name(own),
        "siblings": len(siblings),
        "context": token if knows_all(write, siblings) else None,
        "overtaken": was_overtaken(write.context, record),
    }


async def get(operations: Operations, request: Request) -> Answer:
    config = operations.node.config
    key = key_of(request.key, config)
    raw = flag_of(request, "raw")
    level = level_of(request, operations.node)
    siblings, seen = await visible(operations, await operations.get(key, level), key, level)
    wall_ms = operations.node.now.wall_ms
    etag = etag_of(siblings)
    headers = {"ETag": etag, "Vary": "Accept", **_as_header(seen["context"])}
    if not is_met(request, IF_MATCH, etag):
        raise not_met(etag)
    if not is_met(request, IF_NONE_MATCH, etag):
        return Answer(304, headers=headers)
    if len(siblings) == 1 and (raw or not accepts(request.header("Accept"), JSON)):
        return _raw(siblings[0], request, headers, wall_ms, forced=raw)
    return json_answer(*as_json(siblings, seen, wall_ms), headers)


async def visible(operations: Operations, record: bytes, key: bytes, level: Level) -> tuple[list[Sibling], Seen]:
    """Returns the live versions of a record with their context and clock. Raises Refusal (404) if there are none."""
    record, siblings = await operations.with_members(key, record, level)
    context = versions.context_of(record)
    token = context.token(operations.node.bucket.context_key(key)).decode("ascii")
    if not siblings:
        raise Refusal(404, "not_found", "there is no such key, or it has expired", _as_header(token), context=token)
    return siblings, {"context": token, "clock": clock_of(operations.node.topology, context)}


def _as_header(token: str) -> dict[str, str]:
    return {CONTEXT_HEADER: token} if len(token) <= CONTEXT_HEADER_BYTES_MAX else {}


def as_json(siblings: list[Sibling], seen: Seen, wall_ms: int) -> tuple[Found | Conflict, int]:
    """Returns the JSON body and the HTTP status for a read: 200 with the only version, or 300 with all siblings."""
    versions_ = [version_json(sibling, wall_ms) for sibling in siblings]
    if len(versions_) > 1:
        return {"siblings": versions_, **seen}, 300
    return {**versions_[0], **seen}, 200


def etag_of(siblings: list[Sibling]) -> str:
    """Returns the ETag of a key with these versions. It is a weak ETag, because JSON and raw answers share it, and because
    the time to live in an answer changes without a new version.
    """
    names = ",".join(_tag(sibling) for sibling in siblings)
    return f'W/"{names if len(siblings) == 1 else xxh3_64_hexdigest(names.encode())}"'


def _tag(sibling: Sibling) -> str:
    """Returns the text that stands for one version in an ETag. For a small collection it includes a hash of the contents,
    because removing a member does not change the name of the version.
    """
    name = version_name(sibling)
    if is_of_large_collection(sibling):
        return name
    return f"{name}-{xxh3_64_hexdigest(sibling.value)}" if sibling.content_type in COLLECTION_TYPES else name


def _raw(sibling: Sibling, request: Request, headers: dict[str, str], wall_ms: int, *, forced: bool) -> Answer:
    """Returns an answer whose body is the stored bytes of a version, without JSON around them. Unless `forced`, it raises
    Refusal (406) if the client does not accept their content type.
    """
    kind = sibling.content_type or OCTETS
    accept = request.header("Accept")
    if not (forced or accepts(accept, kind) or accepts(accept, OCTETS)):
        message = f"the value is of type {kind}; accept that, {JSON} or {OCTETS}, or ask with ?raw"
        raise Refusal(406, "not_acceptable", message)
    headers[VERSION_HEADER] = version_name(sibling)
    headers[FLAGS_HEADER] = str(sibling.flags)
    left = ttl_s(sibling, wall_ms)
    if left is not None:
        headers[TTL_HEADER] = str(left)
    # In a browser, a stored value must not act as a page of this origin.
    headers["Content-Security-Policy"] = "sandbox"
    headers["X-Content-Type-Options"] = "nosniff"
    return Answer(200, sibling.value, kind, headers)


async def delete(operations: Operations, request: Request) -> Answer:
    """Deletes the versions that the request's context covers, or without one what a read at its level returns."""
    config = operations.node.config
    key = key_of(request.key, config)
    level = level_of(request, operations.node)
    deletion = deletion_of(request, operations.node.bucket.context_key(key))
    if has_conditions(request):
        level = operations.node.bucket.conditional(level)
        deletion = await _with_conditions(operations, request, key, deletion, level)
    await (operations.delete(key, level) if deletion.context is None else operations.write(key, deletion, level))
    return Answer(204)


async def listing(operations: Operations, request: Request) -> Answer:
    """Answers with one page of keys. A cursor is a position in the key space, so no node keeps state between pages."""
    level = level_of(request, operations.node)
    cursor = natural_of(text_of(request, "cursor", "0"), "cursor", CURSOR_MAX)
    limit = natural_of(text_of(request, "limit", str(LIST_LIMIT)), "limit", LIST_LIMIT_MAX, 1)
    prefix = request.query.get("prefix", b"")
    keys, cursor = await _keys(operations, cursor, limit, prefix, level)
    page: Listing = {"keys": keys, "cursor": str(cursor) if cursor else None}
    return json_answer(page)


async def _keys(
    operations: Operations, cursor: int, limit: int, prefix: bytes, level: Level
) -> tuple[list[ListedKey], int]:
    """Returns about `limit` live keys with the prefix, and the next cursor, which is 0 at the end."""
    keys: list[ListedKey] = []
    reached = -1
    for number in range(SCANS_MAX):
        count = SCAN_COUNT if prefix or number > 1 else 0  # most names may have another prefix, or be dead
        page = await operations.scan(cursor, max(count, limit - len(keys)), level)
        wall_ms = operations.node.now.wall_ms
        for key, record in page.found:
            siblings = outlined_versions(operations.node.bucket, record, wall_ms)
            if not (siblings and key.startswith(prefix)):
                continue
            position = operations.node.bucket.cursor_of(key)
            if len(keys) >= limit and position > reached:
                return keys, position
            reached = position
            keys.append({**key_json(key), "version": version_name(siblings[0]), "siblings": len(siblings)})
        cursor = page.cursor
        if not cursor or len(keys) >= limit:
            break
    return keys, cursor
