"""A Django site with sessions in its Redis cache, and a ledger of what the nodes have acknowledged for each session.

The ledger is kept at the cache, because a response does not tell what was written. Django takes a read that fails for "no such
session", and then answers a logout without deleting anything.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import django
import redis
from django.conf import settings
from django.contrib.sessions.exceptions import SessionInterrupted
from django.contrib.sessions.middleware import SessionMiddleware
from django.core.cache.backends.redis import RedisCache
from django.http import HttpRequest, HttpResponse
from harness.ledger import Key

TIMEOUT_S = 10.0
ACKNOWLEDGED, REFUSED, UNKNOWN, STALE = "acknowledged", "refused", "unknown", "stale"

_request = threading.local()  # the session and the nodes of the request that this thread serves
_caches: dict[int, RedisCache] = {}  # by node


class Event(NamedTuple):
    began_s: float
    ended_s: float
    node: int
    command: str
    value: str | None
    outcome: str
    error: str = ""


@dataclass
class Session:
    """One browser, which sends one request at a time."""

    cookie: str = ""
    cache_key: str = ""
    requests: int = 0
    empty_logouts: int = 0  # that Django has answered without a DEL
    ledger: Key = field(default_factory=Key)
    history: list[Event] = field(default_factory=list)

    def request(self, view: Callable[[HttpRequest], HttpResponse], reader: int, writer: int) -> None:
        """Reads through one node and writes through another, as Django does if `LOCATION` names several servers."""
        _request.session, _request.reader, _request.writer = self, reader, writer
        self.requests += 1
        request = HttpRequest()
        request.POST["value"] = f"v{self.requests}"
        if self.cookie:
            request.COOKIES[settings.SESSION_COOKIE_NAME] = self.cookie
        try:
            response = SessionMiddleware(view)(request)
        except redis.RedisError, SessionInterrupted:
            return  # an error page; the history has the cause
        if view is log_in:
            self.cookie = response.cookies[settings.SESSION_COOKIE_NAME].value
        elif view is log_out and self.history[-1].command != "DEL":
            self.empty_logouts += 1


def log_in(request: HttpRequest) -> HttpResponse:
    request.session["value"] = request.POST["value"]
    return HttpResponse()


def change(request: HttpRequest) -> HttpResponse:
    if "value" not in request.session:
        return HttpResponse(status=403)
    request.session["value"] = request.POST["value"]
    return HttpResponse()


def log_out(request: HttpRequest) -> HttpResponse:
    """Reads the session first, as `django.contrib.auth.logout` does."""
    request.session.get("value")
    request.session.flush()
    return HttpResponse()


class RecordingCache:
    """Passes each call to Django's `RedisCache` for the node of the request, and records the outcome."""

    def __init__(self, *_: object) -> None: ...

    def __contains__(self, key: str) -> bool:
        return key in _caches[_request.reader]

    def get(self, key: str) -> Any:
        return _recorded("GET", None, lambda cache: cache.get(key))

    def add(self, key: str, data: Any, timeout: int) -> Any:
        # Each attempt to log in draws a new key, and no browser has the cookie of an earlier one.
        _request.session.cache_key, _request.session.ledger = key, Key()
        return _recorded("SET NX", data["value"], lambda cache: cache.add(key, data, timeout))

    def set(self, key: str, data: Any, timeout: int) -> None:
        _recorded("SET", data["value"], lambda cache: cache.set(key, data, timeout))

    def delete(self, key: str) -> None:
        _recorded("DEL", None, lambda cache: cache.delete(key))


def _recorded(command: str, value: str | None, call: Callable[[RedisCache], Any]) -> Any:
    session: Session = _request.session
    node = _request.reader if command == "GET" else _request.writer
    began_s = time.monotonic()
    try:
        result = call(_caches[node])
    except redis.RedisError as error:
        is_refusal = isinstance(error, redis.ResponseError) and not str(error).startswith("UNKNOWN")
        outcome = REFUSED if is_refusal or command == "GET" else UNKNOWN
        if outcome == UNKNOWN:
            session.ledger.doubt(value, began_s)
        session.history.append(Event(began_s, time.monotonic(), node, command, value, outcome, str(error)))
        raise
    if command == "GET":
        value = result and result["value"]
        outcome = ACKNOWLEDGED if session.ledger.allows(value) else STALE
    elif command == "SET NX" and not result:
        outcome = REFUSED
    else:
        outcome = ACKNOWLEDGED
        session.ledger.acknowledge(value, began_s)
    session.history.append(Event(began_s, time.monotonic(), node, command, value, outcome))
    return result


def configure(urls: dict[int, str]) -> None:
    """Starts Django, with the URL of each node."""
    backend = {"BACKEND": f"{__name__}.RecordingCache"}
    settings.configure(SESSION_ENGINE="django.contrib.sessions.backends.cache", CACHES={"default": backend})
    django.setup()
    _caches.update({node: RedisCache(url, {"OPTIONS": {"socket_timeout": TIMEOUT_S}}) for node, url in urls.items()})


def stored(node: int, sessions: list[Session]) -> list[str | None]:
    """The value of each session, read through one node. Raises RedisError."""
    found = _caches[node].get_many([session.cache_key for session in sessions])
    return [found.get(session.cache_key, {}).get("value") for session in sessions]


def redis_key(node: int, session: Session) -> str:
    return str(_caches[node].make_key(session.cache_key))
