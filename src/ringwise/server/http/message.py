"""Requests and answers as handlers see them, and the HTTP status of each failure.

| status | what happened | send it again? |
| ------ | ------------- | -------------- |
| 4xx    | the request is wrong, and the message says how | not as it is |
| 503    | refused: certainly not applied, anywhere | yes, after `Retry-After` |
| 507    | refused: the bucket has reached its quota, or the disks are full | when it has room |
| 504    | a write whose outcome is unknown (`"outcome": "unknown"`) | read first |
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Unpack

import msgspec

from ringwise.core.errors import (
    BadContext,
    Failure,
    ImpossibleLevel,
    KeyTooLong,
    Refused,
    Relayed,
    SiblingsTooLarge,
    UnknownLevel,
    UnknownOutcome,
    ValueTooLong,
)
from ringwise.server.commands.keys.whole_values import TooLargeToShow
from ringwise.server.http.bodies import Error, ErrorDetails

JSON = "application/json"
METRICS_TYPE = "text/plain; version=0.0.4; charset=utf-8"  # Prometheus's text format
PAGE_TYPE = "text/html; charset=utf-8"
RETRY_SOON_S = 1  # about as long as it takes to detect a failure, or to drain a queue
RETRY_RESTART_S = 30  # for failures that only a restart of this node ends


@dataclass(slots=True)
class Request:
    """A request whose `headers` ignore letter case. `body` is filled in after the route and its size limit are known."""

    method: str
    path: str  # as sent, percent-encoded
    query: dict[str, bytes]  # decoded
    headers: Mapping[str, str]
    key: str = ""  # as sent; "" for paths without a key
    bucket: str = ""  # "" for paths without a bucket
    body: bytes = b""

    def header(self, name: str) -> str:
        """Returns the value of a header, or "" without it. Several lines of one header make one list (RFC 9110, 5.3)."""
        if name not in self.headers:
            return ""
        return ", ".join([value for each, value in self.headers.items() if each.lower() == name.lower()])


@dataclass(slots=True)
class Answer:
    status: int
    body: bytes = b""
    content_type: str = JSON
    headers: dict[str, str] = field(default_factory=dict)


class Refusal(Exception):
    """A request that is not served; `details` go into the body beside `error` and `message`."""

    def __init__(
        self,
        status: int,
        error: str,
        message: str,
        headers: dict[str, str] | None = None,
        **details: Unpack[ErrorDetails],
    ) -> None:
        super().__init__(message)
        self.status = status
        self.error = error
        self.message = message
        self.headers = headers or {}
        self.details = details

    def body(self) -> Error:
        return {"error": self.error, "message": self.message, **self.details}

    def answer(self) -> Answer:
        return json_answer(self.body(), self.status, self.headers)


def json_answer(value: object, status: int = 200, headers: dict[str, str] | None = None) -> Answer:
    return Answer(status, msgspec.json.encode(value) + b"\n", JSON, headers or {})


# The status, the error, and the seconds until a retry makes sense, by the code of the Redis error. The code is the key, because
# a failure that another node has relayed has lost its class (R1).
_BY_CODE = {
    "NOQUORUM": (503, "quorum_not_reached", RETRY_SOON_S),
    "TRYAGAIN": (503, "overloaded", RETRY_SOON_S),
    "CLUSTERDOWN": (503, "cluster_not_ready", RETRY_SOON_S),
    "READONLYNODE": (503, "writes_stopped", RETRY_RESTART_S),
    "CLOCKSKEW": (503, "clock_skew", RETRY_RESTART_S),
    "TOOLATE": (503, "too_late", RETRY_SOON_S),
    "BADCONTEXT": (409, "bad_context", 0),
    "OVERTAKEN": (412, "context_overtaken", 0),
    "NOBUCKET": (404, "no_such_bucket", 0),
    "NOPERM": (403, "forbidden", 0),
    "OOM": (507, "quota_reached", 0),
    "DAMAGED": (500, "damaged_record", 0),
}
_BY_KIND: list[tuple[type[Failure], int, str]] = [
    (KeyTooLong, 400, "key_too_long"),
    (ValueTooLong, 413, "value_too_large"),
    (SiblingsTooLarge, 413, "value_too_large"),
    (TooLargeToShow, 413, "value_too_large"),
    (UnknownLevel, 400, "bad_level"),
    (ImpossibleLevel, 400, "bad_level"),
    (BadContext, 409, "bad_context"),
]


def refusal_of(failure: Failure | Refusal) -> Refusal:
    """Translates a failure of the node into a Refusal with the matching HTTP status. A Refusal is returned unchanged."""
    if isinstance(failure, Refusal):
        return failure
    if failure.code == UnknownOutcome.code or (isinstance(failure, Relayed) and failure.unknown):
        return Refusal(504, "unknown_outcome", str(failure), outcome="unknown")
    for kind, status, error in _BY_KIND:
        if isinstance(failure, kind):
            return Refusal(status, error, str(failure))
    status, error, retry_s = _BY_CODE.get(failure.code, (400, "refused", 0))
    headers = {"Retry-After": str(retry_s)} if retry_s else {}
    details: ErrorDetails = {"outcome": "not_applied"} if isinstance(failure, Refused | Relayed) else {}
    return Refusal(status, error, str(failure), headers, **details)
