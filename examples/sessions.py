"""Web sessions that outlive a node: they expire when idle, lose no change, and stay ended after a logout.

A session is one value in JSON. A change is written only if the session is still as it was read, and is tried again otherwise.
So a slow request neither overwrites a quicker one, nor brings back a session after its logout.

    .venv/bin/python examples/sessions.py
"""

import json
import secrets
import sys
from collections.abc import Callable

from ringwise import Client
from ringwise.client import ContextOvertaken

NODES = sys.argv[1:] or ["127.0.0.1:7379", "127.0.0.1:7380", "127.0.0.1:7381"]
IDLE_S = 1800
JSON = "application/json"
Session = dict[str, object]


class Sessions:
    """The sessions as one web server sees them."""

    def __init__(self, kv: Client) -> None:
        self._kv = kv

    def log_in(self, user: str) -> str:
        """Returns the key of a new session, which the browser gets as a cookie."""
        key = f"example:session:{secrets.token_urlsafe()}"
        self._kv.put(key, json.dumps({"user": user}), ttl=IDLE_S, content_type=JSON)
        return key

    def visit(self, key: str) -> Session | None:
        """Returns the session and renews its time to live, or returns None if it has ended."""
        reply = self._kv.get(key) if self._kv.expire(key, IDLE_S) else None
        return None if reply is None else json.loads(reply.value)

    def change(self, key: str, edit: Callable[[Session], None]) -> bool:
        """Changes a session, and returns False if it has ended."""
        while (reply := self._kv.get(key)) is not None:
            session = json.loads(reply.value)
            edit(session)
            try:
                self._kv.put(key, json.dumps(session), seen=reply, if_current=True, keep_ttl=True, content_type=JSON)
            except ContextOvertaken:
                continue
            return True
        return False

    def log_out(self, key: str) -> None:
        self._kv.delete(key, level="strong")  # A majority sees it, so no change can pass it.


def main() -> None:
    with Client(NODES) as kv, Client(NODES[::-1]) as other_kv:  # Each talks to another node.
        one, other = Sessions(kv), Sessions(other_kv)
        key = one.log_in("ada")
        print("the other web server sees", other.visit(key))

        print("\nNow kill a node (`kill -9` a pid that `make up` printed), or don't. Then press Enter.", flush=True)
        sys.stdin.readline()

        def choose_language_slowly(session: Session) -> None:
            if "theme" not in session:
                other.change(key, lambda meanwhile: meanwhile.update(theme="dark"))
            session["language"] = "it"

        one.change(key, choose_language_slowly)
        print(f"after two requests at once, it expires in {kv.ttl(key) / 60:.0f} minutes:", one.visit(key))

        is_changed = one.change(key, lambda _: other.log_out(key))
        print("a request that a logout has overtaken:", "written" if is_changed else "refused")
        print("after the logout:", one.visit(key))


if __name__ == "__main__":
    main()
