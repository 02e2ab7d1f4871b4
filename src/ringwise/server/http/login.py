"""Passwords over HTTP: `Authorization: Basic`, as browsers and curl send it, or `Bearer`, with the password as the token."""

from __future__ import annotations

import binascii
from collections.abc import Mapping

from ringwise.server.access.rights import DEFAULT_USER
from ringwise.server.http.message import Refusal

# Load balancers cannot log in. Without a password they get only the status.
OPEN_PATHS = ("/health", "/ready", "/ready/rollout", "/quorum")


def credentials_of(headers: Mapping[str, str]) -> tuple[bytes, bytes] | None:
    """Returns the user and the password of the Authorization header, or None without it. Raises Refusal if it is malformed."""
    text = headers.get("Authorization", "")
    if not text:
        return None
    scheme, _, value = text.partition(" ")
    if scheme.lower() == "bearer":
        return DEFAULT_USER, value.strip().encode("utf-8", "surrogateescape")
    if scheme.lower() == "basic":
        try:
            user, colon, password = binascii.a2b_base64(value.strip(), strict_mode=True).partition(b":")
        except binascii.Error, ValueError:
            colon = b""
        if colon:
            return user, password
    raise unauthorized("the Authorization header is neither Basic, with user:password in base64, nor Bearer")


def unauthorized(message: str) -> Refusal:
    """Returns a refusal with status 401, which makes a browser ask for the password."""
    return Refusal(401, "unauthorized", message, {"WWW-Authenticate": 'Basic realm="Ringwise", charset="UTF-8"'})
