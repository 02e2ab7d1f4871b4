"""A shopping cart that loses nothing: two devices change it at the same time, and both changes stand.

This is what Amazon built Dynamo for. The cart is one value, in JSON. Each device writes with what it has `seen`, even if that
was no cart at all. Two that have not seen each other leave two values side by side, *siblings*, and the next reader merges them.

    .venv/bin/python examples/cart.py
"""

import json
import sys

from ringwise import Client
from ringwise.client import Reply, Sibling

NODES = sys.argv[1:] or ["127.0.0.1:7379", "127.0.0.1:7380", "127.0.0.1:7381"]
KEY = "example:cart:42"
Cart = dict[str, int]  # what, and how many


def merged(siblings: tuple[Sibling, ...]) -> bytes:
    """The most that anybody has of each thing. What one side removed may come back: better than a thing that is gone."""
    cart: Cart = {}
    for sibling in siblings:
        for thing, count in json.loads(sibling.value).items():
            cart[thing] = max(count, cart.get(thing, 0))
    return json.dumps(cart, sort_keys=True).encode()


class Device:
    """A phone or a laptop: it shows the cart, and changes what it shows."""

    def __init__(self, kv: Client) -> None:
        self._kv = kv
        self._seen: Reply | None = None
        self._cart: Cart = {}

    def look(self) -> Cart:
        self._seen = self._kv.get(KEY, resolve=merged)  # It merges the siblings, and writes the result.
        self._cart = {} if self._seen is None else json.loads(self._seen.value)
        return self._cart

    def add(self, thing: str, count: int = 1) -> None:
        self._cart[thing] = self._cart.get(thing, 0) + count
        self._kv.put(KEY, json.dumps(self._cart), seen=self._seen, content_type="application/json")


def main() -> None:
    with Client(NODES) as kv, Client(NODES[::-1]) as other:  # Each talks to another node.
        kv.delete(KEY)
        phone, laptop = Device(kv), Device(other)
        print("at first, both see", phone.look(), laptop.look())
        phone.add("apples", 3)
        laptop.add("pears")
        print("siblings:", *(sibling.value.decode() for sibling in kv.get(KEY).siblings), sep="\n  ")
        print("then both see", phone.look(), laptop.look())

        print("\nNow kill a node (`kill -9` a pid that `make up` printed), or don't. Then press Enter.", flush=True)
        sys.stdin.readline()

        print("the phone still sees", phone.look())
        phone.add("a melon")  # Neither sees what
        laptop.add("pears")  # the other one does.
        print("in the end, both see", phone.look(), laptop.look())
        assert phone.look() == {"apples": 3, "pears": 2, "a melon": 1}


if __name__ == "__main__":
    main()
