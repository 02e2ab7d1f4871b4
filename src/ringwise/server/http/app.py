"""Dispatches requests to their handlers, and turns every failure into an answer.

runtime/http.py ─ head ─▶ match: 404, 405, 411, 413, 415, before a byte of the body is read ─▶ Match
                ─ body ─▶ answer: the handler awaits the node (operations.py) ─▶ Answer
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import TypeAlias

from ringwise.core.config import NodeConfig
from ringwise.core.errors import Failure
from ringwise.core.gossip.readiness import SETTLED, Readiness
from ringwise.server.access.rights import Rights
from ringwise.server.http import batch, keys, live
from ringwise.server.http.bodies import Health, Ready
from ringwise.server.http.conditions import check_headers
from ringwise.server.http.message import (
    JSON,
    METRICS_TYPE,
    PAGE_TYPE,
    RETRY_SOON_S,
    Answer,
    Refusal,
    Request,
    json_answer,
    refusal_of,
)
from ringwise.server.http.openapi import document
from ringwise.server.http.operations import Operations
from ringwise.server.http.page import HEADERS as PAGE_HEADERS
from ringwise.server.http.page import PAGE
from ringwise.server.http.parse import check_parameters, flag_of, percent_decoded, query_of, without_parameters
from ringwise.server.http.routes import ABOUT_KEYS, BUCKETS, KEY, KEYS, ROUTES, Route
from ringwise.server.http.values import FORM

Handler: TypeAlias = Callable[[Operations, Request], Awaitable[Answer]]

ENVELOPE_BYTES_MAX = 128 * 1024  # of a JSON body without its value, which has room for the longest context


@dataclass(frozen=True, slots=True)
class Match:
    """A request whose head is valid. `body_bytes_max` is None if the route reads no body."""

    request: Request
    route: Route
    handler: Handler
    body_bytes_max: int | None


class App:
    """Serves the HTTP routes of one node. `why_not` returns the reason why the node is not ready, or None. `metrics` returns
    the text for Prometheus.
    """

    def __init__(
        self,
        operations: Operations,
        why_not: Callable[[], str | None],
        metrics: Callable[[], bytes],
        overview: live.Overview | None = None,
    ) -> None:
        self._operations = operations
        self._why_not = why_not
        self._metrics = metrics
        handlers: dict[str, Handler] = {
            "put": keys.put,
            "get": keys.get,
            "delete": keys.delete,
            "list": keys.listing,
            "batch_get": batch.batch_get,
            "batch_put": batch.batch_put,
            "openapi": _openapi,
            "page": _page,
            "live": live.page,
            "live_cluster": partial(live.cluster, overview),
            "live_key": live.key,
            "health": _health,
            "metrics": self._show_metrics,
            "ready": partial(self._ready, Readiness.why_not),
            "rollout": partial(self._ready, partial(Readiness.why_not, stage=SETTLED)),
            "quorum": partial(self._ready, Readiness.why_no_quorum),
        }
        self._served: dict[str, dict[str, tuple[Route, Handler]]] = {}  # by path and method
        for route in (*ROUTES, *live.LIVE_ROUTES):
            methods = self._served.setdefault(route.path, {})
            for method in ("GET", "HEAD") if route.method == "GET" else (route.method,):
                methods[method] = route, handlers[route.name]

    def match(self, method: str, target: str, headers: Mapping[str, str]) -> Match:
        """Finds the route of a request before its body is read. Raises Refusal if anything in its head is wrong."""
        path, _, query = _origin_form(target).partition("#")[0].partition("?")
        bucket, inner = _bucket_of(path)
        if inner.startswith(KEYS + "/"):
            key = inner[len(KEYS) + 1 :]
            inner = KEY
        else:
            inner = percent_decoded(inner).decode("utf-8", "replace")
            key = ""
        methods = self._served.get(inner)
        if methods is None or (bucket and not inner.startswith(ABOUT_KEYS)):
            raise Refusal(
                404, "no_such_path", f"there is nothing at this path; keys are at {KEY}, GET / describes all paths"
            )
        if method not in methods:
            allow = ", ".join(sorted(methods))
            raise Refusal(405, "method_not_allowed", f"this path supports {allow}", {"Allow": allow})
        request = Request(method, path, query_of(query), headers, key, bucket)
        route, handler = methods[method]
        if route.path.startswith(ABOUT_KEYS):
            check_headers(request, route, self._operations.node.now.wall_ms)
        return Match(request, route, handler, _body_limit(request, self._operations.node.config))

    async def answer(self, match: Match, rights: Rights, has_given_up: Callable[[], bool] = lambda: False) -> Answer:
        """Runs the handler of a request whose body has been read. A failure becomes an error answer."""
        try:
            operations = self._operations.for_request(match.request.bucket, rights, has_given_up)
            check_parameters(match.request, match.route.parameters)
            answer = await match.handler(operations, match.request)
            if operations.sloppy:
                answer.headers[FALLBACK_HEADER] = "1"
            return answer
        except (Refusal, Failure) as failure:
            return refusal_of(failure).answer()

    async def _show_metrics(self, operations: Operations, _request: Request) -> Answer:
        operations.require(b"INFO")
        operations.require_all_buckets()
        return Answer(200, self._metrics(), METRICS_TYPE)

    def why_not_ready(self) -> str | None:
        """Returns the reason why this node should get no requests now, or None if it is ready."""
        return self._why_not() or self._operations.node.services.readiness.why_not()

    async def _ready(
        self, why_not: Callable[[Readiness], str | None], operations: Operations, _request: Request
    ) -> Answer:
        """Answers a readiness probe with 200, or raises Refusal (503) with the reason that `why_not` gives."""
        reason = self._why_not() or why_not(operations.node.services.readiness)
        if reason is not None:
            raise Refusal(503, "not_ready", reason, {"Retry-After": str(RETRY_SOON_S)})
        ready: Ready = {
            "status": "ready",
            "node": operations.node.name,
            "members": len(operations.node.topology.members),
        }
        return json_answer(ready)


async def _openapi(operations: Operations, _request: Request) -> Answer:
    owners_max = max(map(len, operations.node.topology.owners)) or operations.node.config.replicas
    return json_answer(document(operations.node.config, owners_max))


async def _page(_operations: Operations, _request: Request) -> Answer:
    return Answer(200, PAGE, PAGE_TYPE, dict(PAGE_HEADERS))


async def _health(operations: Operations, _request: Request) -> Answer:
    health: Health = {"status": "ok", "node": operations.node.name}
    return json_answer(health)


FALLBACK_HEADER = "X-Ringwise-Stand-In"  # "1": a fallback node counted towards the level (R2)


def _bucket_of(path: str) -> tuple[str, str]:
    """Returns the bucket of a path ("" if none) and the rest: /api/v1/buckets/shop/kv/a gives "shop" and /api/v1/kv/a."""
    if not path.startswith(BUCKETS + "/"):
        return "", path
    name, _, rest = path[len(BUCKETS) + 1 :].partition("/")
    bucket = percent_decoded(name).decode("utf-8", "replace")
    return (bucket, "/api/v1/" + rest) if bucket else ("", path)


def _origin_form(target: str) -> str:
    """Returns the target of a request without its scheme and host. Clients of a proxy send the whole URL."""
    if target.startswith("/") or "://" not in target:
        return target
    _, _, behind = target.partition("://")
    return "/" + behind.partition("/")[2]


def _body_limit(request: Request, config: NodeConfig) -> int | None:
    """Returns the most bytes of a request's body, or None if it has none to read. Raises Refusal if its headers are wrong."""
    length = request.headers.get("Content-Length")
    is_chunked = "Transfer-Encoding" in request.headers
    if request.method == "DELETE":
        return ENVELOPE_BYTES_MAX if is_chunked or length not in (None, "0") else None
    if request.method not in ("PUT", "POST"):
        return None
    name = without_parameters(request.header("Content-Type"))
    if request.header("Content-Encoding").strip().lower() not in ("", "identity"):
        raise Refusal(415, "unsupported_encoding", "bodies are stored as they are; send it without Content-Encoding")
    if request.method == "POST":
        # Pages of other origins can make a browser send other types to this port, but not JSON.
        if name != JSON:
            raise Refusal(415, "unsupported_type", f"a batch is JSON; send Content-Type: {JSON}")
        limit = batch.BODY_BYTES_MAX
    elif name in (JSON, FORM) and not flag_of(request, "raw"):
        limit = 2 * config.value_bytes_max + ENVELOPE_BYTES_MAX  # Base64 or escapes make a value longer.
    else:
        limit = config.value_bytes_max
    if length is None and not is_chunked:
        raise Refusal(411, "length_required", "there is no body; send one, with Content-Length (0 for an empty value)")
    if length is not None and length.isdigit() and int(length) > limit:
        raise body_too_large(limit)
    return limit


def body_too_large(limit: int) -> Refusal:
    message = f"the body has more than {limit} bytes, the limit of this request; split it over several keys or requests"
    return Refusal(413, "body_too_large", message, limit=limit)
