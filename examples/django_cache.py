"""Django's own Redis cache back end, unmodified, on Ringwise.

`clear` empties the whole database. `add` and `get_or_set` make a key linearizable (docs/use/locks.md): of several callers at
the same time, one creates the key. So the session engine `django.contrib.sessions.backends.cache` works, too.

    .venv/bin/pip install Django
    .venv/bin/python examples/django_cache.py
"""

import django
from any_node import NODES, AnyNode, pause
from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import cache
from redis.backoff import NoBackoff
from redis.retry import Retry

settings.configure(
    CACHES={
        "default": {
            "BACKEND": "django.core.cache.backends.redis.RedisCache",
            "LOCATION": f"redis://{NODES[0]}",
            "KEY_PREFIX": "example",
            # These three lines let it go on when the node it talks to dies; without them it works on that one node.
            "OPTIONS": {"connection_class": AnyNode, "nodes": NODES, "retry": Retry(NoBackoff(), 3)},
        }
    }
)
django.setup()


def main() -> None:
    cache.set("greeting", {"text": "hello", "to": ["ada", "eve"]}, timeout=60)
    cache.set_many({"a": 1, "b": 2}, timeout=60)
    print("get:", cache.get("greeting"), cache.get_many(["a", "b", "none"]))
    print("incr:", cache.incr("a"), "has_key:", cache.has_key("a"), "touch:", cache.touch("a", 120))

    pause("\nNow kill a node (`kill -9` a pid that `make up` printed), or don't")
    print("get:", cache.get("greeting"), "incr:", cache.incr("a"), "decr:", cache.decr("b"))
    cache.delete("greeting")
    print("after delete:", cache.get("greeting", "nothing"), cache.get("b"))

    cache.delete("new")
    print("add:", cache.add("new", 1), cache.add("new", 2), "get_or_set:", cache.get_or_set("new", 3))

    session = SessionStore()
    session["user"] = "ada"
    session.save()
    print("session:", SessionStore(session.session_key)["user"])


if __name__ == "__main__":
    main()
