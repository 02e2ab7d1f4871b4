"""The JSON bodies of requests and replies, and the parameters of queries, as types.

Requests are decoded into them, replies are built as them, and the OpenAPI document is derived from them (openapi.py).
"""

from __future__ import annotations

from typing import Annotated, Any, Literal, TypedDict

from msgspec import UNSET, Meta, Raw, Struct, UnsetType

from ringwise.server.execute.arguments import CONTENT_TYPE_BYTES_MAX, FLAGS_MAX

BATCH_ITEMS_MAX = 256  # one turn handles so many without delaying other clients
TOKEN_PATTERN = "^[A-Za-z0-9_-]{20,}$"
TTL_S_MAX = 10_000_000_000  # some 300 years; what is longer is a mistake in the unit
LIST_LIMIT = 100
LIST_LIMIT_MAX = 1000
CURSOR_MAX = 2**63 - 1  # in a request; the cursors in replies are below 2^53 (core/data/keys.py)


def _meta(description: str = "", **schema: Any) -> Meta:
    """Describes a field for OpenAPI. Handlers enforce the limits in `schema`, because their errors explain more."""
    return Meta(description=description or None, extra_json_schema=schema)


BASE64_PATTERN = "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?$"
Base64 = Annotated[str, _meta(contentEncoding="base64", pattern=BASE64_PATTERN)]
ContextToken = Annotated[
    str,
    _meta("The context of your read: the write then replaces exactly what that read returned", pattern=TOKEN_PATTERN),
]
Count = Annotated[int, _meta(minimum=0)]
# 7.0 is a whole number in JSON, too.
Flags = Annotated[float, Meta(ge=0, le=FLAGS_MAX, multiple_of=1, description="A number kept beside the value")]
IfCurrent = Annotated[
    bool,
    _meta(
        "Refuse the write (412) if the key was written or deleted after the context was read, as far as the owners that are read "
        "first know. Of two such writes, one succeeds, unless availability is chosen and a partition separates them"
    ),
]
Ignored = Annotated[str, _meta("Ignored, so that the reply to a GET can be changed and sent back")]
Json = Annotated[Raw, _meta("Any JSON. A string is stored as its UTF-8 bytes, anything else as its JSON text")]
MediaType = Annotated[str, _meta("Media type, kept beside the value", pattern=f"^[ -~]{{0,{CONTENT_TYPE_BYTES_MAX}}}$")]
Ttl = Annotated[float, _meta("Seconds to live, for a value that expires", minimum=0.001, maximum=TTL_S_MAX)]
VersionId = Annotated[str, _meta("The dot of a version: unique for ever")]
# Keys in requests: their limits are settings of the node, so openapi.py makes these two schemas.
Key = Annotated[str, _meta(**{"$ref": "#/components/schemas/Key"})]
KeyInBase64 = Annotated[str, _meta(**{"$ref": "#/components/schemas/KeyInBase64"})]


class Put(Struct, forbid_unknown_fields=True):
    """A value, as JSON or as base64, and what is kept beside it."""

    value: Json | UnsetType = UNSET
    value_base64: Base64 | UnsetType = UNSET
    ttl: Ttl | UnsetType | None = UNSET
    context: ContextToken | UnsetType = UNSET
    content_type: MediaType | UnsetType | None = UNSET
    flags: Flags | UnsetType = UNSET
    if_current: IfCurrent = False
    version: Ignored | UnsetType = UNSET
    clock: Ignored | UnsetType = UNSET


class Delete(Struct, forbid_unknown_fields=True):
    """What a deletion may have in its body."""

    context: ContextToken | UnsetType = UNSET
    if_current: IfCurrent = False


class Item(Put):
    """A put of a batch."""

    key: Key | UnsetType = UNSET
    key_base64: KeyInBase64 | UnsetType = UNSET


class PutBatch(Struct, forbid_unknown_fields=True):
    items: Annotated[list[Item], _meta(minItems=1, maxItems=BATCH_ITEMS_MAX)]


class KeyBase64(Struct, forbid_unknown_fields=True):
    key_base64: KeyInBase64


class GetBatch(Struct, forbid_unknown_fields=True):
    keys: Annotated[list[Key | KeyBase64], _meta(minItems=1, maxItems=BATCH_ITEMS_MAX)]


class KeyName(TypedDict, total=False):
    """A key, as text if it is UTF-8, else as base64."""

    key: str
    key_base64: Base64


class ListedKey(KeyName):
    version: VersionId
    siblings: Annotated[int, _meta(minimum=1)]


class Listing(TypedDict):
    keys: list[ListedKey]
    cursor: Annotated[str | None, _meta("Where the next page begins, null at the end")]


class Value(TypedDict, total=False):
    value: Annotated[Any, _meta("Text, or JSON as it was stored")]
    value_base64: Base64


class Version(Value):
    version: VersionId
    ttl: Annotated[Count | None, _meta("Seconds left, null if the value does not expire")]
    content_type: str | None
    flags: Count


class Seen(TypedDict):
    """What a reader of a key has seen."""

    context: Annotated[str, _meta("For your next put")]
    clock: Annotated[str, _meta("The vector clock of all that the context covers", examples=["n1:2 n3:1"])]


class Found(Version, Seen):
    """The only version of a key."""


class Conflict(Seen):
    """Concurrent versions of a key."""

    siblings: Annotated[list[Version], _meta(minItems=2)]


class Written(TypedDict):
    version: VersionId
    siblings: Count
    context: Annotated[str | None, _meta("null if there are siblings that the writer has not seen: read them")]
    overtaken: Annotated[
        bool, _meta("The key was written or deleted after the context was read, and this was written nevertheless")
    ]


class ErrorDetails(TypedDict, total=False):
    limit: Annotated[
        int, _meta("The limit that was hit: bytes, entries, seconds of a ttl, a parameter's largest value")
    ]
    limit_s: Annotated[float, _meta("The time, in seconds, in which a body has to arrive")]
    outcome: Literal["not_applied", "unknown"]
    item: Annotated[int, _meta("Of a batch: the position of the item that is wrong")]
    context: Annotated[str, _meta("Of a missing key: for your next put")]


class Error(ErrorDetails):
    error: Annotated[str, _meta("A word for programs")]
    message: Annotated[str, _meta("What to do, for people")]


class Result(KeyName):
    """A result in a batch; beside these fields it has those of the reply to a request for this key alone."""

    status: int


class Health(TypedDict):
    status: Literal["ok"]
    node: str


class Ready(TypedDict):
    status: Literal["ready"]
    node: str
    members: int


_FLAG = [True, False, "true", "false", ""]


class Query(TypedDict, total=False):
    raw: Annotated[Any, _meta("The body is the value itself, though it may be JSON", enum=_FLAG)]
    ttl: Ttl
    flags: Annotated[int, _meta("A number kept beside the value", minimum=0, maximum=FLAGS_MAX)]
    if_current: Annotated[Any, _meta("As in the JSON body", enum=_FLAG)]
    prefix: Annotated[str, _meta("Only keys that begin with it")]
    cursor: Annotated[int, _meta("Of the page before", minimum=0, maximum=CURSOR_MAX)]
    limit: Annotated[int, _meta("About so many keys", minimum=1, maximum=LIST_LIMIT_MAX, default=LIST_LIMIT)]
