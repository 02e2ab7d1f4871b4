"""Reads or writes of many keys in one request, each with a result of its own, in the order of the request.

A batch is not a transaction: some keys may be written and others refused, as their results say.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial

from msgspec import UNSET

from ringwise.core.config import NodeConfig
from ringwise.core.data.merging.outline import whole_size_of
from ringwise.core.data.merging.versions import Write
from ringwise.core.errors import Failure
from ringwise.server.execute.long_replies import REPLY_BYTES_MAX
from ringwise.server.http.bodies import BATCH_ITEMS_MAX, Conflict, Found, GetBatch, Item, KeyBase64, PutBatch, Written
from ringwise.server.http.keys import as_json, visible, written
from ringwise.server.http.message import Answer, Refusal, Request, json_answer, refusal_of
from ringwise.server.http.operations import Operations, Outcome, record_of
from ringwise.server.http.parse import level_of
from ringwise.server.http.values import batch_key, decoded, json_write, key_json

BODY_BYTES_MAX = 4 * 1024 * 1024  # parsed in one piece, in some ten milliseconds
# The answer is encoded in one piece, too. A key that does not fit gets an error that says to read it again.
ANSWER_BYTES_MAX = 8 * 1024 * 1024


async def batch_get(operations: Operations, request: Request) -> Answer:
    config = operations.node.config
    level = level_of(request, operations.node)
    named = decoded(request.body, GetBatch).keys
    _check_count(len(named), "keys")
    keys = [_key_of(each, config) for each in named]
    outcomes = await operations.get_many(keys, level)
    room = ANSWER_BYTES_MAX
    large_room = REPLY_BYTES_MAX  # this also counts the members of large collections

    async def read_result(key: bytes, record: bytes) -> tuple[Found | Conflict, int]:
        nonlocal room, large_room
        if room < len(record) or large_room < 0:
            message = f"the values of this batch have more than {ANSWER_BYTES_MAX} bytes; read this key again"
            raise Refusal(413, "batch_too_large", message, limit=ANSWER_BYTES_MAX)
        room -= len(record)
        large_room -= whole_size_of(record)
        return as_json(*await visible(operations, record, key, level), operations.node.now.wall_ms)

    results = [
        await _result(key, outcome, partial(read_result, key)) for key, outcome in zip(keys, outcomes, strict=True)
    ]
    return json_answer({"results": results})


async def _result(
    key: bytes, outcome: Outcome, reply_to: Callable[[bytes], Awaitable[tuple[Mapping[str, object], int]]]
) -> dict[str, object]:
    """Returns the result for one key of a batch. `reply_to` turns the key's record into a reply and its status."""
    try:
        reply, status = await reply_to(record_of(outcome))
    except (Refusal, Failure) as error:
        refusal = refusal_of(error)
        reply = refusal.body()
        status = refusal.status
    return {**key_json(key), "status": status, **reply}


def _key_of(named: str | KeyBase64, config: NodeConfig) -> bytes:
    return batch_key(named, UNSET, config) if isinstance(named, str) else batch_key(UNSET, named.key_base64, config)


async def batch_put(operations: Operations, request: Request) -> Answer:
    """Writes the items of a batch. If one item is invalid, the whole batch is refused before anything is written."""
    level = level_of(request, operations.node)
    items = decoded(request.body, PutBatch).items
    _check_count(len(items), "items")
    writes = [_write(operations, index, item) for index, item in enumerate(items)]
    outcomes = await operations.write_many(writes, level)

    async def write_result(key: bytes, write: Write, record: bytes) -> tuple[Written, int]:
        return written(operations, record, key, write), 200

    results = [
        await _result(key, outcome, partial(write_result, key, write))
        for (key, write), outcome in zip(writes, outcomes, strict=True)
    ]
    return json_answer({"results": results})


def _write(operations: Operations, index: int, item: Item) -> tuple[bytes, Write]:
    """Returns the key and the write of an item, or raises Refusal with the item's index."""
    config = operations.node.config
    try:
        key = batch_key(item.key, item.key_base64, config)
        return key, json_write(item, operations.node.bucket.context_key(key), config, operations.node.now.wall_ms)
    except Refusal as refusal:
        refusal.message = f"item {index}: {refusal.message}; nothing of this batch was written"
        refusal.details["item"] = index
        raise


def _check_count(count: int, what: str) -> None:
    if not 1 <= count <= BATCH_ITEMS_MAX:
        raise Refusal(
            400, "bad_batch_size", f"{what} has {count} entries; send 1 to {BATCH_ITEMS_MAX}", limit=BATCH_ITEMS_MAX
        )
