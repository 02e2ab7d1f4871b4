"""The headers that make a request conditional (RFC 9110, 13). Each is obeyed or refused, unless it only concerns caches."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from email.utils import parsedate

from ringwise.server.http.message import Refusal, Request
from ringwise.server.http.parse import CONTEXT_HEADER
from ringwise.server.http.routes import Route

IF_MATCH = "If-Match"
IF_NONE_MATCH = "If-None-Match"

_ETAG = re.compile(r'(?:W/)?"([^"]*)"')
_LISTED = re.compile(r'(?:W/)?"[^"]*"|\*')
_LIST = re.compile(rf"[\s,]*+(?:(?:{_LISTED.pattern})[\s,]*+)++")

# The beginnings of the headers that could change what a request does. A read may ignore the others, and answer in full.
_OF_READS = ("if-match", "if-none-match", "if-unmodified-since")
_OF_WRITES = ("if-", "x-ringwise-", "content-range", "range", "expires")
_IN_A_BATCH = 'in a batch, give each item its "context" and "if_current"'
_TTL = "send the seconds to live as ttl, in the query or in the JSON body"
_INSTEAD = {
    "if-match": _IN_A_BATCH,
    "if-none-match": _IN_A_BATCH,
    CONTEXT_HEADER.lower(): _IN_A_BATCH,
    "if-unmodified-since": "send If-Match instead",
    "content-range": "send the whole value",
    "range": "send the whole value",
    "expires": _TTL,
    "x-ringwise-ttl": _TTL,
    "x-ringwise-flags": "send flags in the query or in the JSON body",
}


def check_headers(request: Request, route: Route, wall_ms: int) -> None:
    """Raises Refusal if a request about keys has a condition or an expiry in a header that its route does not obey."""
    meaningful = _OF_WRITES if route.writes else _OF_READS
    for header in request.headers:
        name = header.lower()
        if name.startswith(meaningful) and name not in map(str.lower, route.headers):
            if _is_for_caches(name, request.header(header), wall_ms):
                continue
            advice = _INSTEAD.get(name, "leave it out") if route.writes else "leave it out"
            message = f"this request does not take the header {header[:64]}, and nothing was changed; {advice}"
            if name == "if-unmodified-since":
                raise Refusal(501, "not_implemented", message)
            raise Refusal(400, "unsupported_header", message)


def _is_for_caches(name: str, value: str, wall_ms: int) -> bool:
    """Returns whether a header only concerns HTTP caches, and so can be ignored. Some clients add such headers to every
    request. They are If-Modified-Since (RFC 9110, 13.1.3), and an Expires of 0, -1 or a past date.
    """
    if name != "expires":
        return name == "if-modified-since"
    date = parsedate(value)
    now = datetime.fromtimestamp(wall_ms / 1000, UTC).timetuple()
    return value.strip() in ("0", "-1") or (date is not None and date[:6] < now[:6])


def has_conditions(request: Request) -> bool:
    """Returns whether a write has If-Match or If-None-Match. Raises Refusal (412) if one of these headers is malformed."""
    names = [name for name in (IF_MATCH, IF_NONE_MATCH) if name in request.headers]
    for name in names:
        if not _LIST.fullmatch(request.header(name)):
            raise Refusal(412, "bad_condition", f'{name} is *, or ETags with their quotes, such as W/"…"')
    return bool(names)


def is_met(request: Request, name: str, etag: str) -> bool:
    """Returns whether a key's ETag meets the header `name` (If-Match or If-None-Match), if any. A missing key's ETag is ""."""
    return name not in request.headers or matches(request.header(name), etag) == (name == IF_MATCH)


def not_met(etag: str) -> Refusal:
    state = f"its ETag is {etag}" if etag else "it does not exist"
    return Refusal(412, "condition_not_met", f"the key is not as the request wants it: {state}; nothing was changed")


def matches(header: str, etag: str) -> bool:
    """Returns whether a list of ETags names this one, by weak comparison. "*" names every key that exists."""
    own = _ETAG.fullmatch(etag)
    return own is not None and ("*" in _LISTED.findall(header) or own[1] in _ETAG.findall(header))
