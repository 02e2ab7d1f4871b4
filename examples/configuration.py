"""A configuration store: many services watch it, few people change it, and no change is lost.

The settings of a service are one value in JSON. `compare_and_set` writes a change only if nobody else has made one since the
read; otherwise the change is made again. A service watches its key, and keeps its last settings while no node answers.

    .venv/bin/python examples/configuration.py
"""

import json
import sys
from collections.abc import Callable, Iterator

from ringwise import Client

NODES = sys.argv[1:] or ["127.0.0.1:7379", "127.0.0.1:7380", "127.0.0.1:7381"]
KEY = "example:config:shop"
Settings = dict[str, object]


def change(kv: Client, edit: Callable[[Settings], None]) -> None:
    while True:
        reply = kv.get(KEY)
        settings = {} if reply is None else json.loads(reply.value)
        edit(settings)
        if kv.compare_and_set(KEY, json.dumps(settings), reply, content_type="application/json"):
            return
        print("  somebody else has changed the settings meanwhile: again")


def watched(kv: Client) -> Iterator[Settings]:
    """Yields the present settings, and then the new ones after each change. A service reads them in a thread of its own."""
    for reply in kv.watch(KEY, interval=0.2, level="linearizable"):
        yield {} if reply is None else json.loads(reply.value)


def main() -> None:
    with Client(NODES) as kv, Client(NODES[::-1]) as other:  # Each talks to another node.
        kv.delete(KEY)
        shop = watched(kv)
        change(kv, lambda settings: settings.update(currency="EUR"))
        print("the shop starts with", next(shop))

        def open_early_slowly(settings: Settings) -> None:
            if "banner" not in settings:
                change(other, lambda meanwhile: meanwhile.update(banner="Sale!"))
            settings["opening"] = "08:00"

        change(kv, open_early_slowly)
        print("after two changes at once, it has", next(shop))

        print("\nNow kill a node (`kill -9` a pid that `make up` printed), or don't. Then press Enter.", flush=True)
        sys.stdin.readline()

        change(other, lambda settings: settings.update(banner="Open again"))
        print("the banner is now", next(shop)["banner"])


if __name__ == "__main__":
    main()
