"""The live page at GET /live, and the two requests that feed it. They are the page's own, and no part of the API."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from importlib.resources import files
from typing import TypeAlias

from ringwise.server.access.rights import Rights
from ringwise.server.commands.keys.explain import explanation_reply, has_summary, value_reply
from ringwise.server.http.login import credentials_of
from ringwise.server.http.message import PAGE_TYPE, Answer, Refusal, Request, json_answer
from ringwise.server.http.operations import Operations
from ringwise.server.http.page import headers_of
from ringwise.server.http.parse import checked_key, text_of
from ringwise.server.http.routes import Route
from ringwise.wire.replies import json_value

# Returns the state of the whole cluster as JSON, as the viewer with these rights and this password may see it. Raises Refusal.
Overview: TypeAlias = Callable[[Rights, str | None], Awaitable[bytes]]

_OF_OVERVIEW = b"INFO", b"CONFIG GET rw.replicas", b"CLUSTER NODES"  # what the overview asks the members, as its viewer

LIVE_ROUTES = (
    Route("live", "GET", "/live", "The live page", {}),
    Route("live_cluster", "GET", "/live/cluster", "The state of the cluster", {}),
    Route("live_key", "GET", "/live/key", "Each copy of a key, as RW.EXPLAIN", {}, parameters=("key", "bucket")),
)


def _source(*names: str) -> bytes:
    return b"".join(files(__package__).joinpath("live_page").joinpath(name).read_bytes() for name in names)


PAGE = (
    _source("index.html")
    .replace(b"<style></style>", b"<style>%b</style>" % _source("style.css"))
    .replace(
        b"<script></script>",
        b"<script>%b</script>" % _source("elements.js", "ring.js", "plots.js", "inspector.js", "cluster.js"),
    )
)
HEADERS = headers_of(PAGE)


async def page(_operations: Operations, _request: Request) -> Answer:
    return Answer(200, PAGE, PAGE_TYPE, dict(HEADERS))


async def cluster(overview: Overview | None, operations: Operations, request: Request) -> Answer:
    if overview is None:
        raise Refusal(404, "no_such_path", "only a node of 'ringwise serve' asks the other members")
    for line in _OF_OVERVIEW:
        operations.require(*line.split())
    login = credentials_of(request.headers)
    return Answer(200, await overview(operations.rights, login and login[1].decode("utf-8", "surrogateescape")))


async def key(operations: Operations, request: Request) -> Answer:
    """Answers with each owner's copy of a key, as RW.EXPLAIN does, and with the value that a client reads."""
    operations = operations.for_request(text_of(request, "bucket", ""))
    node = operations.node
    explanation = await operations.explain(checked_key(request.query.get("key", b""), node.config))
    reply = explanation_reply(explanation, node.topology, node.now.wall_ms, node.bucket.number)
    reply["bucket"] = node.bucket.rules.label
    reply["read"] = value_reply(explanation, node.topology, node.now.wall_ms)
    # A summary is no value that could be kept, and where the last write wins, no client sees siblings.
    reply["may_conflict"] = int(not (has_summary(explanation) or node.bucket.last_wins))
    return json_answer(json_value(reply))
