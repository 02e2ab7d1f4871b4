"""Reads paths, queries and headers strictly: what it cannot read it refuses, and it never guesses."""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from urllib.parse import unquote_to_bytes

from ringwise.core.config import NodeConfig
from ringwise.core.consistency import Level
from ringwise.core.data.causal_context import Context
from ringwise.core.errors import Failure
from ringwise.server.execute.arguments import CONTENT_TYPE_BYTES_MAX
from ringwise.server.http.bodies import TOKEN_PATTERN, TTL_S_MAX
from ringwise.server.http.message import Refusal, Request, refusal_of
from ringwise.server.node_interface import Node, default_level

CONTEXT_HEADER = "X-Ringwise-Context"
FLAGS_HEADER = "X-Ringwise-Flags"
LEVELS = "eventual, one, quorum, all or strong"

_BROKEN = re.compile(rb"%(?![0-9A-Fa-f]{2})")
_COUNT = re.compile(r"[1-9][0-9]?")
_NATURAL = re.compile(r"[0-9]{1,20}")
_SECONDS = re.compile(r"[0-9]{1,11}(\.[0-9]{1,30})?([eE][+-]?[0-9]{1,2})?")
_TOKEN = re.compile(TOKEN_PATTERN)


def percent_decoded(text: str) -> bytes:
    """Decodes a percent-encoded text into bytes. Raises Refusal if a % is not followed by two hexadecimal digits."""
    raw = text.encode("utf-8", "surrogateescape")
    if _BROKEN.search(raw):
        raise Refusal(
            400, "bad_percent_encoding", "a % must be followed by two hexadecimal digits; write % itself as %25"
        )
    return unquote_to_bytes(raw)


def query_of(text: str) -> dict[str, bytes]:
    """Returns the decoded parameters of a query. A `+` is a space, as in forms. Raises Refusal if a parameter occurs twice."""
    parameters: dict[str, bytes] = {}
    for pair in text.split("&") if text else []:
        name, _, value = pair.replace("+", " ").partition("=")
        decoded = percent_decoded(name).decode("utf-8", "replace")
        if decoded in parameters:
            raise Refusal(400, "bad_parameter", f"the parameter {decoded!r} occurs twice; send it once")
        parameters[decoded] = percent_decoded(value)
    return parameters


def key_of(text: str, config: NodeConfig) -> bytes:
    return checked_key(percent_decoded(text), config)


def checked_key(key: bytes, config: NodeConfig) -> bytes:
    limit = config.key_bytes_max
    if not key:
        raise Refusal(400, "key_empty", f"the key is empty; a key has 1 to {limit} bytes", limit=limit)
    if len(key) > limit:
        message = f"the key has {len(key)} bytes, the limit is {limit}; use a shorter key, or raise --key-bytes-max"
        raise Refusal(400, "key_too_long", message, limit=limit)
    return key


def level_of(request: Request, node: Node) -> Level:
    """Returns a request's consistency level: by its headers `R` and `W`, else `Consistency`, else its bucket or the node."""
    counts = {which: request.headers[which].strip() for which in ("R", "W") if which in request.headers}
    for which, count in counts.items():
        if not _COUNT.fullmatch(count):
            raise _bad_level(f"{which} is a number of owners, from 1 to as many as a key has")
    if not counts and "Consistency" not in request.headers:
        return node.bucket.level or default_level(node)
    name = request.headers.get("Consistency", default_level(node).name).strip().lower()
    level = _level(name)
    return _level(",".join(f"{which.lower()}={count}" for which, count in counts.items())) if counts else level


def _level(text: str) -> Level:
    try:
        return Level.parse(text.encode("utf-8", "replace"))
    except Failure as error:
        raise _bad_level(f"unknown consistency level; use {LEVELS}, or the headers R and W") from error


def _bad_level(message: str) -> Refusal:
    return Refusal(400, "bad_level", message)


def context_header(request: Request) -> str:
    """Returns the token in the header X-Ringwise-Context, or "" without that header. Raises Refusal if the header is empty."""
    token = request.header(CONTEXT_HEADER).strip()
    if CONTEXT_HEADER in request.headers and not token:
        raise Refusal(400, "bad_context", f"{CONTEXT_HEADER} is empty; leave it out, or pass the context of a read")
    return token


def context_of(token: str, key: bytes) -> Context | None:
    """Parses a context token, or returns None for an empty one. Raises Refusal if it is malformed or of another key."""
    if not token:
        return None
    if not _TOKEN.fullmatch(token):
        raise Refusal(
            400, "bad_context", "this is no context; pass back, unchanged, the context of a read of the same key"
        )
    try:
        return Context.parse(token.encode("ascii"), key)
    except Failure as error:
        raise refusal_of(error) from error


def content_type_of(text: str) -> str:
    """Returns a media type if it can be stored and sent back as a header, and raises Refusal otherwise."""
    if len(text) > CONTENT_TYPE_BYTES_MAX or not (text.isascii() and text.isprintable()):
        message = f"a content type has at most {CONTENT_TYPE_BYTES_MAX} printable ASCII characters"
        raise Refusal(400, "bad_content_type", message, limit=CONTENT_TYPE_BYTES_MAX)
    return text


def natural_of(text: str, name: str, most: int, least: int = 0) -> int:
    if not _NATURAL.fullmatch(text) or not least <= int(text) <= most:
        raise Refusal(400, "bad_parameter", f"{name} is a whole number from {least} to {most}", limit=most)
    return int(text)


def ttl_of(text: str) -> float:
    if not _SECONDS.fullmatch(text):
        raise bad_ttl()
    return float(text)


def bad_ttl() -> Refusal:
    message = f"ttl is a number of seconds from 0.001 to {TTL_S_MAX}; leave it out for a value that stays"
    return Refusal(400, "bad_ttl", message, limit=TTL_S_MAX)


def expiry_ms(ttl_s: float | None, wall_ms: int) -> int:
    """Returns the wall-clock time at which a value expires, or 0 for None. Raises Refusal if `ttl_s` is out of range."""
    if ttl_s is None:
        return 0
    if not 0.001 <= ttl_s <= TTL_S_MAX:
        raise bad_ttl()
    return wall_ms + math.ceil(ttl_s * 1000)


def text_of(request: Request, name: str, default: str = "") -> str:
    return request.query[name].decode("utf-8", "replace") if name in request.query else default


def flag_of(request: Request, name: str) -> bool:
    """Returns whether the query has `?name` or `?name=true`. Raises Refusal for a value other than true or false."""
    value = request.query.get(name, b"false")
    if value in (b"", b"true", b"false"):
        return value != b"false"
    raise Refusal(400, "bad_parameter", f"{name} is true or false")


def check_parameters(request: Request, known: Sequence[str]) -> None:
    """Raises Refusal if the query has a parameter that is not in `known`, because it may be misspelt."""
    for name in request.query:
        if name not in known:
            raise Refusal(
                400, "bad_parameter", f"unknown parameter {name[:64]!r}; known are: {', '.join(known) or 'none'}"
            )


def without_parameters(media_type: str) -> str:
    return media_type.partition(";")[0].strip().lower()


def accepts(header: str, media_type: str) -> bool:
    """Returns whether an Accept header allows a media type. An empty header allows all types."""
    if not header.strip():
        return True
    own_type = without_parameters(media_type)
    family = own_type.partition("/")[0] + "/*"
    best = (-1, 0.0)
    for each in header.lower().split(","):
        name, _, rest = each.partition(";")
        rank = {own_type: 2, family: 1, "*/*": 0}.get(name.strip(), -1)
        if rank > best[0]:
            best = (rank, _quality(rest))
    return best[1] > 0


def _quality(parameters: str) -> float:
    match = re.search(r"(?:^|;)\s*q\s*=\s*([0-9.]{1,5})", parameters)
    try:
        return float(match[1]) if match else 1.0
    except ValueError:
        return 0.0
