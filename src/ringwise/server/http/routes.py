"""Every request that is served: app.py dispatches by this table, and openapi.py describes it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from ringwise.server.http.bodies import (
    Conflict,
    Delete,
    Found,
    GetBatch,
    Health,
    Listing,
    Put,
    PutBatch,
    Ready,
    Written,
)
from ringwise.server.http.message import JSON, METRICS_TYPE, PAGE_TYPE
from ringwise.server.http.parse import CONTEXT_HEADER

KEYS = "/api/v1/kv"
KEY = KEYS + "/{key}"
ABOUT_KEYS = (KEYS, "/api/v1/batch/")  # the prefixes of the paths that exist in every bucket
BUCKETS = "/api/v1/buckets"  # BUCKETS/{bucket}/kv/… is /api/v1/kv/… in that bucket
_CONDITIONS = ("If-Match", "If-None-Match")


@dataclass(frozen=True, slots=True)
class Route:
    """One method of one path. HEAD is served wherever GET is."""

    name: str
    method: str
    path: str
    summary: str
    # By status: what it means, and the type of the body. None: no body; a tuple: a batch with results of these types.
    replies: Mapping[int, tuple[str, Any]]
    errors: tuple[int, ...] = ()  # beside those that openapi.py adds to every route of this kind
    description: str = ""
    parameters: tuple[str, ...] = ()  # of the query (bodies.Query)
    headers: tuple[str, ...] = ()
    reply_headers: tuple[str, ...] = ()
    body: type | None = None
    example: object = None  # of the body
    media_type: str = JSON  # of the reply

    @property
    def writes(self) -> bool:
        return self.method in ("PUT", "DELETE") or self.body is PutBatch


# fmt: off
ROUTES = (
    Route("put", "PUT", KEY, "Write a value", {200: ("Written", Written)}, (409, 412, 504),
          "As JSON, or as a raw body of any other type (ttl and flags are then parameters). Without a context the value replaces "
          "what its coordinator knows, as SET does. With ?raw a JSON body is the value. If-Match and "
          "If-None-Match make the write depend on the ETag.",
          parameters=("raw", "ttl", "flags", "if_current"), headers=(CONTEXT_HEADER, *_CONDITIONS),
          reply_headers=("ETag",), body=Put, example={"value": "hello", "ttl": 3600}),
    Route("get", "GET", KEY, "Read a value",
          {200: ("The value", Found),
           300: ("Concurrent versions: merge them, and put the result with this context", Conflict),
           304: ("It is still the version that you have", None)}, (404, 406, 412),
          "JSON, or the value itself with ?raw or an Accept that allows its type and no JSON. The 404 of a missing key has a "
          "context, too, with which a put replaces no value that has come since.",
          parameters=("raw",), headers=_CONDITIONS, reply_headers=("ETag", CONTEXT_HEADER)),
    Route("delete", "DELETE", KEY, "Delete a key", {204: ("It is deleted, or did not exist", None)}, (409, 412, 504),
          "Deletes what a read at this level returns, or what the context has seen. A key that does not exist is no error. "
          "If-Match makes it depend on the ETag.",
          headers=(CONTEXT_HEADER, *_CONDITIONS), body=Delete, example={}),
    Route("list", "GET", KEYS, "List keys, page by page", {200: ("A page of keys", Listing)}, (),
          "In the order of the cursor, not of the keys. A page may be short or empty before the end; only cursor null is the "
          "end. A key that exists throughout is never missed.",
          parameters=("prefix", "cursor", "limit")),
    Route("batch_get", "POST", "/api/v1/batch/get", "Read many keys, each with a result of its own",
          {200: ("In the order of the request", (Found, Conflict))},
          body=GetBatch, example={"keys": ["greeting", "farewell"]}),
    Route("batch_put", "POST", "/api/v1/batch/put", "Write many keys, each with a result of its own",
          {200: ("In the order of the request", (Written,))}, (409,),
          "No transaction: some may be written and others refused. An item that cannot be read refuses them all.",
          body=PutBatch,
          example={"items": [{"key": "greeting", "value": "hello"}, {"key": "farewell", "value": "bye", "ttl": 3600}]}),
    Route("openapi", "GET", "/api/v1/openapi.json", "This document", {200: ("This document", dict)}),
    Route("page", "GET", "/", "This document as a page to try requests on", {200: ("The page", str)},
          media_type=PAGE_TYPE),
    Route("health", "GET", "/health", "Whether the process is alive", {200: ("It is alive", Health)}),
    Route("metrics", "GET", "/metrics", "Metrics of this node, for Prometheus", {200: ("The metrics", str)},
          media_type=METRICS_TYPE),
    Route("ready", "GET", "/ready", "Whether this node should get requests", {200: ("It is ready", Ready)}, (503,),
          "A node is ready if it is a member of a cluster, and serves as well as any other in its data centre."),
    Route("rollout", "GET", "/ready/rollout", "Whether it is ready, and a rolling update may go on",
          {200: ("It is ready", Ready)}, (503,),
          "As /ready. But a node that has not passed /quorum since its start yields to ready nodes that have. "
          "A node in the place of a lost member first needs its data."),
    Route("quorum", "GET", "/quorum", "Whether this node can serve quorums for every key", {200: ("It can", Ready)}, (503,),
          "It is ready, has no severe condition, and reaches a majority of the owners of every slot."),
)
# fmt: on
