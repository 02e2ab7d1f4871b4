"""Converts between the JSON, text or bytes of requests and replies, and the stored bytes with their content type.

    {"value": "text"}            the text's UTF-8 bytes, without a content type: what `SET key text` stores
    {"value": other JSON}        its JSON text as it was sent, as application/json
    {"value_base64": "…"}        those bytes, without a content type
    a raw body                   the body, with the content type of the request

So a string is the same for HTTP and Redis clients, and numbers and objects come back exactly as they were sent. With a JSON
content type, JSON text is stored, including the quotes of a string.
"""

from __future__ import annotations

import json
import re
from base64 import b64decode, b64encode

import msgspec
from msgspec import UNSET, Raw, UnsetType

from ringwise.core.config import NodeConfig
from ringwise.core.data.causal_context import Context
from ringwise.core.data.merging.versions import Write, version_name
from ringwise.core.data.record import Sibling
from ringwise.core.operations.strings import DELETE
from ringwise.server.execute.arguments import FLAGS_MAX
from ringwise.server.http.bodies import (
    Delete,
    KeyName,
    Put,
    Value,
    Version,
)
from ringwise.server.http.message import JSON, Refusal, Request
from ringwise.server.http.parse import (
    CONTEXT_HEADER,
    checked_key,
    content_type_of,
    context_header,
    context_of,
    expiry_ms,
    flag_of,
    natural_of,
    text_of,
    ttl_of,
    without_parameters,
)

FORM = "application/x-www-form-urlencoded"  # the default of `curl -d`
_UNCHOSEN_TYPES = ("text/plain", "")  # what `fetch()` and Python's requests send by default
_SPACES_MAX = 256  # bytes before the brace of a JSON object
_TEXT = re.compile(r"text/[^;]+(; *charset=\"?utf-8\"?)?", re.IGNORECASE)


def decoded[T](body: bytes, kind: type[T]) -> T:
    try:
        # Editors add a byte-order mark, and PowerShell writes UTF-16. Also, msgspec does not check the parts that it skips.
        return msgspec.json.decode(body.decode(json.detect_encoding(body)), type=kind)
    except msgspec.ValidationError as error:
        raise Refusal(400, "bad_body", f"{error}") from error
    except UnicodeDecodeError as error:
        message = (
            f"the body is no text in UTF-8 ({error}); to store it as it is, name its type: Content-Type: text/plain"
        )
        raise Refusal(400, "malformed_json", message) from error
    except msgspec.DecodeError as error:
        raise Refusal(
            400,
            "malformed_json",
            f"the body is no JSON ({error}); to store it as it is, name its type: Content-Type: text/plain",
        ) from error
    except RecursionError as error:
        raise Refusal(400, "malformed_json", "the JSON is nested too deeply; store it as a raw body") from error


def write_of(request: Request, key: bytes, config: NodeConfig, wall_ms: int) -> Write:
    """Returns the write that a PUT asks for, or raises Refusal."""
    kind = request.header("Content-Type").strip()
    name = without_parameters(kind)
    raw = flag_of(request, "raw")
    flags, ttl = _parameters(request)
    if raw or name not in (JSON, FORM):
        if not raw and name in _UNCHOSEN_TYPES and _is_put(request.body):
            message = (
                f"the body looks like the JSON of a put, but its type is {name or 'not named'}; send Content-Type: {JSON} "
                "to store its value, or add ?raw to store the whole body"
            )
            raise Refusal(415, "ambiguous_body", message)
        write = _checked(request.body, kind, flags, ttl, config, wall_ms)
        return _with_context(write, context_of(context_header(request), key), flag_of(request, "if_current"))
    put = decoded(request.body, Put)
    for field, given in (("flags", flags), ("ttl", ttl)):
        if field in request.query:
            if getattr(put, field) not in (UNSET, given):
                raise Refusal(409, "contradiction", f"the query and the body differ in {field}; send one of them")
            setattr(put, field, given)
    put.if_current = put.if_current or flag_of(request, "if_current")
    return json_write(put, key, config, wall_ms, context_header(request))


def deletion_of(request: Request, key: bytes) -> Write:
    """Returns the write that a DELETE asks for, or raises Refusal."""
    body = Delete() if request.body in (b"", b"null") else decoded(request.body, Delete)
    return _with_context(DELETE, _context(body, context_header(request), key), body.if_current)


def _is_put(body: bytes) -> bool:
    """Returns whether a body is a JSON object that has `value` or `value_base64`, and no field that `Put` lacks."""
    if b"{" not in body[:_SPACES_MAX]:
        return False
    try:
        fields = decoded(body, dict[str, Raw]).keys()
    except Refusal:
        return False
    return fields <= {*Put.__struct_fields__} and not fields.isdisjoint(("value", "value_base64"))


def _context(body: Put | Delete, header: str, key: bytes) -> Context | None:
    """Returns the context that a request has in its body or in its header. Raises Refusal if the two differ."""
    if body.context is UNSET:
        return context_of(header, key)
    if header and body.context != header:
        raise Refusal(409, "bad_context", f"{CONTEXT_HEADER} and the body have different contexts; send one of them")
    if not body.context:
        raise Refusal(400, "bad_context", "the context is empty; leave it out, or pass the context of a read")
    return context_of(body.context, key)


def _checked(value: bytes, kind: str, flags: int, ttl: float | None, config: NodeConfig, wall_ms: int) -> Write:
    """Returns a write, or raises Refusal if one of its parts is beyond its limit. `ttl` is in seconds."""
    if len(value) > (limit := config.value_bytes_max):
        message = f"the value has {len(value)} bytes, the limit is {limit}; split it over several keys"
        raise Refusal(413, "value_too_large", message, limit=limit)
    return Write(value, content_type_of(kind), flags, expiry_ms(ttl, wall_ms))


def _with_context(write: Write, context: Context | None, if_current: bool) -> Write:
    if if_current and context is None:
        raise Refusal(409, "bad_context", "if_current needs the context of a read of the same key")
    return msgspec.structs.replace(write, context=context, if_current=if_current)


def _parameters(request: Request) -> tuple[int, float | None]:
    """Returns the flags and the time to live in seconds from the query of a request. They default to 0 and None."""
    flags = natural_of(text_of(request, "flags", "0"), "flags", FLAGS_MAX)
    return flags, ttl_of(text_of(request, "ttl")) if "ttl" in request.query else None


def json_write(put: Put, key: bytes, config: NodeConfig, wall_ms: int, token: str = "") -> Write:
    """Returns the write that a JSON body asks for, or raises Refusal. `token` is the context in the request's header."""
    value, content_type = _value(put)
    flags = 0 if put.flags is UNSET else int(put.flags)
    ttl = None if put.ttl is UNSET else put.ttl
    write = _checked(value, content_type, flags, ttl, config, wall_ms)
    return _with_context(write, _context(put, token, key), put.if_current)


def _value(put: Put) -> tuple[bytes, str]:
    """Returns the bytes to store for a JSON body, and their content type ("" for none)."""
    named = put.content_type or ""
    if (put.value is UNSET) == (put.value_base64 is UNSET):
        raise Refusal(400, "bad_body", 'give either "value" (any JSON) or "value_base64" (bytes)')
    if put.value_base64 is not UNSET:
        return from_base64(put.value_base64, "value_base64"), named
    assert put.value is not UNSET
    text = bytes(put.value).strip()
    if text.startswith(b'"') and not is_json(named):
        return msgspec.json.decode(text, type=str).encode(), named
    return text, named or JSON


def from_base64(text: str, name: str) -> bytes:
    try:
        return b64decode(text.encode("ascii"), validate=True)
    except ValueError as error:
        raise Refusal(400, "bad_base64", f"{name} is not base64 (standard alphabet, padded)") from error


def batch_key(key: str | UnsetType, key_base64: str | UnsetType, config: NodeConfig) -> bytes:
    if key is not UNSET and key_base64 is UNSET:
        return checked_key(key.encode(), config)
    if key_base64 is not UNSET and key is UNSET:
        return checked_key(from_base64(key_base64, "key_base64"), config)
    raise Refusal(400, "bad_body", 'each item needs either "key" or "key_base64"')


def is_json(content_type: str) -> bool:
    name = without_parameters(content_type)
    return name == JSON or name.endswith("+json")


def version_json(sibling: Sibling, wall_ms: int) -> Version:
    return {
        **_value_json(sibling.value, sibling.content_type),
        "version": version_name(sibling),
        "ttl": ttl_s(sibling, wall_ms),
        "content_type": sibling.content_type or None,
        "flags": sibling.flags,
    }


def _value_json(value: bytes, content_type: str) -> Value:
    try:
        text = value.decode("utf-8")
        if is_json(content_type):
            return {"value": msgspec.json.decode(value, type=Raw)}
        if not content_type or _TEXT.fullmatch(content_type):
            return {"value": text}
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        pass  # the content type is wrong
    return {"value_base64": b64encode(value).decode("ascii")}


def key_json(key: bytes) -> KeyName:
    try:
        return {"key": key.decode("utf-8")}
    except UnicodeDecodeError:
        return {"key_base64": b64encode(key).decode("ascii")}


def ttl_s(sibling: Sibling, wall_ms: int) -> int | None:
    """Returns the seconds that a version has left, rounded up so that a live one never has 0, or None if it does not expire."""
    return -((wall_ms - sibling.expiry_ms) // 1000) if sibling.expiry_ms else None
