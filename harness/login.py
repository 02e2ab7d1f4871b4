"""The password of the clients of a check. Client processes and commands inherit it, as they do TLS (tls.py)."""

import os

VARIABLE = "RINGWISE_CHECK_PASSWORD"


def use(text: str) -> None:
    """Makes all later clients of this process and its children log in with this password."""
    os.environ[VARIABLE] = os.environ["RINGWISE_PASSWORD"] = text


def password() -> str | None:
    return os.environ.get(VARIABLE)
