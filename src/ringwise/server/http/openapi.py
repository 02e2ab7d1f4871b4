"""The OpenAPI document of a node, derived from the table of routes and the types of their bodies.

`tests/cluster/commands/test_http.py` compares a running node with it.
"""

from __future__ import annotations

from typing import Any

import msgspec

from ringwise import __version__
from ringwise.core.config import NodeConfig
from ringwise.core.consistency import LEVELS
from ringwise.server.http.bodies import Error, Found, Query, Result
from ringwise.server.http.message import JSON
from ringwise.server.http.parse import CONTEXT_HEADER
from ringwise.server.http.routes import ABOUT_KEYS, BUCKETS, KEY, ROUTES, Route

_Schema = dict[str, Any]

_STRING: _Schema = {"type": "string"}
_PLAIN: dict[Any, _Schema] = {str: _STRING, dict: {"type": "object"}}
_ERRORS = {
    400: "The request is wrong, and the message says how",
    401: "The node needs its password, by HTTP Basic or as a bearer token, or the password is wrong",
    403: "The node has no password, and Host or Origin is not one of its names; nothing was changed",
    404: "There is no such key, or it has expired; or no such bucket",
    405: "The path does not support this method; Allow lists those it supports",
    406: "The value is of another type than those that are accepted",
    408: "The body did not arrive in time",
    409: "The context belongs to another key, was altered, or is missing with if_current; or the query contradicts the body",
    411: "There is no body and no length",
    412: "The key is not as if_current, If-Match or If-None-Match wants it; nothing was changed",
    413: "The body or value is too large; limit is in bytes",
    415: "The body is of a type that is not supported, or is the JSON of a put without its type",
    417: "An expectation other than 100-continue",
    431: "The head of the request is too large",
    500: "A mistake of this program, or a damaged record",
    501: "If-Unmodified-Since is not implemented; nothing was changed",
    503: "Refused, certainly not applied: overloaded, or too few owners reached. Retry-After says when to try again",
    504: "The outcome of the write is unknown: it may have been applied, so read before you write again",
}
_HEADERS: _Schema = {
    "ETag": {"schema": _STRING, "description": "The version, or all of them"},
    CONTEXT_HEADER: {"schema": _STRING, "description": "As context in the body, if it is not too long for a header"},
    "Allow": {"schema": _STRING},
    "Retry-After": {"schema": {"type": "integer"}, "description": "Seconds"},
}
_ERROR_HEADERS = {405: ("Allow",), 503: ("Retry-After",)}


def document(config: NodeConfig, owners_max: int) -> _Schema:
    """Returns the OpenAPI document of a node with the limits in `config`, whose keys have up to `owners_max` owners."""
    schemas = _schemas(config)
    query = schemas.pop("Query")["properties"]
    paths: _Schema = {}
    for route in ROUTES:
        operation = _operation(route, query)
        methods = {route.method.lower(): operation}
        if route.name == "get":
            methods["head"] = _head(operation)
        paths.setdefault(route.path, {}).update(methods)
        if route.path.startswith(ABOUT_KEYS):
            inner = paths.setdefault(route.path.replace("/api/v1", BUCKETS + "/{bucket}"), {})
            inner.update({method: _in_bucket(each) for method, each in methods.items()})
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "Ringwise",
            "version": __version__,
            "description": "Values under keys, on any node of the cluster. Consistency is chosen for each request; concurrent "
            f"writes are kept as siblings until a client resolves them. A value has up to {config.value_bytes_max} bytes.",
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "paths": paths,
        "components": {
            "parameters": _parameters(config, owners_max, schemas["Put"]["properties"]["context"]),
            "schemas": schemas,
            "responses": {f"E{status}": _error(status) for status in _ERRORS},
        },
    }


def _schemas(config: NodeConfig) -> _Schema:
    """Returns the JSON schemas of all bodies, of the query and of keys, by the names of their types."""
    types: set[Any] = {Error, Query, Result}
    for route in ROUTES:
        for body in (route.body, *(body for _, body in route.replies.values())):
            types.update(body if isinstance(body, tuple) else (body,))
    _, schemas = msgspec.json.schema_components(types - {None}, ref_template="#/components/schemas/{name}")
    for schema in schemas.values():
        either = [name for name in ("key", "value") if {name, f"{name}_base64"} <= schema["properties"].keys()]
        if either:
            schema["allOf"] = [{"oneOf": [{"required": [name]}, {"required": [f"{name}_base64"]}]} for name in either]
    limit = config.key_bytes_max
    whole, over = divmod(limit, 3)
    quad = "[A-Za-z0-9+/]{4}"
    one_more = f"({quad}){{0,{whole - (over < 1)}}}[A-Za-z0-9+/]{{2}}=="
    two_more = f"({quad}){{0,{whole - (over < 2)}}}[A-Za-z0-9+/]{{3}}="
    base64 = {"contentEncoding": "base64", "pattern": f"^(({quad}){{1,{whole}}}|{one_more}|{two_more})$"}
    # The limit is in bytes of UTF-8, which a schema cannot express for text: this is what no key can exceed.
    text = {"minLength": 1, "maxLength": limit}
    return {**schemas, "Key": _STRING | text, "KeyInBase64": _STRING | base64}


def _operation(route: Route, query: _Schema) -> _Schema:
    errors = {400, 401, 403, 405, 431, 500, *route.errors}
    shared = [*route.headers]
    if route.path.startswith(ABOUT_KEYS):
        errors |= {501, 503}
        shared += ["Consistency", "R", "W"]
    if route.path == KEY:
        shared.insert(0, "Key")
    parameters = [_ref("parameters", name) for name in shared]
    parameters += [_parameter("query", name, query[name]) for name in route.parameters]
    operation: _Schema = {"operationId": route.name, "summary": route.summary, "parameters": parameters}
    if route.description:
        operation["description"] = route.description
    if route.body is not None:
        errors |= {408, 411, 413, 415, 417}
        content: _Schema = {JSON: {"schema": _ref("schemas", route.body.__name__), "example": route.example}}
        if "raw" in route.parameters:
            content["application/octet-stream"] = {"schema": _STRING | {"format": "binary"}}
            content["text/plain"] = {"schema": _STRING}
        operation["requestBody"] = {"required": route.method != "DELETE", "content": content}
    replies = {str(status): _reply(route, *reply) for status, reply in route.replies.items()}
    operation["responses"] = replies | {str(status): _ref("responses", f"E{status}") for status in sorted(errors)}
    return operation


def _reply(route: Route, description: str, body: Any) -> _Schema:
    reply: _Schema = {"description": description, "headers": {name: _HEADERS[name] for name in route.reply_headers}}
    if isinstance(body, tuple):
        result = {"allOf": [_ref("schemas", "Result"), {"anyOf": [_schema_of(each) for each in (*body, Error)]}]}
        results = {"results": {"type": "array", "items": result}}
        reply["content"] = {JSON: {"schema": {"type": "object", "properties": results, "required": ["results"]}}}
    elif body is Found:
        raw = {"description": "With ?raw, a value that is JSON itself"}
        reply["content"] = {JSON: {"schema": {"anyOf": [_schema_of(body), raw]}}, "*/*": {"schema": {}}}
    elif body is not None:
        reply["content"] = {route.media_type.partition(";")[0]: {"schema": _schema_of(body)}}
    return reply


def _error(status: int) -> _Schema:
    headers = {name: _HEADERS[name] for name in _ERROR_HEADERS.get(status, ())}
    return {"description": _ERRORS[status], "headers": headers, "content": {JSON: {"schema": _schema_of(Error)}}}


def _head(get: _Schema) -> _Schema:
    """Returns the OpenAPI operation for HEAD, which is the given GET operation without the bodies of its responses."""
    responses = {}
    for status, reply in get["responses"].items():
        described = _error(int(status)) if "$ref" in reply else reply
        responses[status] = {name: described[name] for name in ("description", "headers")}
    return {**get, "operationId": "head", "summary": "As GET, without the body", "responses": responses}


def _in_bucket(operation: _Schema) -> _Schema:
    return {
        **operation,
        "operationId": operation["operationId"] + "_in_bucket",
        "summary": operation["summary"] + ", in a bucket",
        "parameters": [_ref("parameters", "Bucket"), *operation["parameters"]],
        "responses": {"404": _ref("responses", "E404"), **operation["responses"]},
    }


def _parameters(config: NodeConfig, owners_max: int, context: _Schema) -> _Schema:
    """Returns the parameters in paths and headers, by name. `context` is the schema of a context token."""
    levels = "eventual (which is one), quorum, strong, all, linearizable, or a level for data centres"
    count = {"enum": [str(number) for number in range(1, owners_max + 1)]}
    key = f"1 to {config.key_bytes_max} bytes, percent-encoded; slashes need no encoding"
    bucket = "The bucket's name, or a number from 0 to 15; 0 is the bucket of the paths that name none"
    label = {"pattern": "^([a-z][a-z0-9_.-]{0,63}|[0-9]|1[0-5])$"}
    return {
        "Key": _parameter("path", "key", _ref("schemas", "Key"), key, required=True, example="greeting"),
        "Bucket": _parameter("path", "bucket", _STRING | label, bucket, required=True, example="3"),
        "Consistency": _parameter("header", "Consistency", {"enum": [*map(bytes.decode, LEVELS)]}, levels),
        "R": _parameter("header", "R", count, "Owners that must answer a read; overrides Consistency"),
        "W": _parameter("header", "W", count, "Owners that must store a write; overrides Consistency"),
        "If-Match": _parameter(
            "header", "If-Match", _STRING, "412 unless the key has one of these ETags, or exists (*)"
        ),
        "If-None-Match": _parameter("header", "If-None-Match", _STRING, "The opposite of If-Match. A read gets 304"),
        CONTEXT_HEADER: _parameter("header", CONTEXT_HEADER, context),
    }


def _parameter(place: str, name: str, schema: _Schema, description: str = "", **more: object) -> _Schema:
    return {"name": name, "in": place, "description": description or schema["description"], "schema": schema, **more}


def _ref(kind: str, name: str) -> _Schema:
    return {"$ref": f"#/components/{kind}/{name}"}


def _schema_of(body: Any) -> _Schema:
    return _PLAIN[body] if body in _PLAIN else _ref("schemas", body.__name__)
