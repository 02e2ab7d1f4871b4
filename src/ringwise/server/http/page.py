"""The page at GET /: the OpenAPI document, readable, with a curl line and a try-it form for each operation.

One file that loads nothing else. The content security policy allows its own script and style, by hash, and no others.
"""

from __future__ import annotations

import re
from base64 import b64encode
from hashlib import sha256
from importlib.resources import files

PAGE = files(__package__).joinpath("page.html").read_bytes()


def headers_of(page: bytes) -> dict[str, str]:
    """Returns the security headers for a page with one inline script and one inline style."""

    def hash_of(tag: bytes) -> str:
        element = re.search(b"<%b>(.*?)</%b>" % (tag, tag), page, re.DOTALL)
        assert element is not None
        return f"'sha256-{b64encode(sha256(element[1]).digest()).decode()}'"

    return {
        "Content-Security-Policy": "default-src 'none'; connect-src 'self'; img-src data:; base-uri 'none'; "
        f"form-action 'none'; frame-ancestors 'none'; script-src {hash_of(b'script')}; style-src {hash_of(b'style')}",
        "X-Content-Type-Options": "nosniff",
    }


HEADERS = headers_of(PAGE)
