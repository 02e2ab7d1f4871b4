"""The categories of Redis's ACL, such as @write. They follow from the flags and the group of a command."""

from __future__ import annotations

CATEGORIES = (
    "keyspace", "read", "write", "set", "sortedset", "list", "hash", "string", "bitmap", "hyperloglog", "geo", "stream",
    "pubsub", "admin", "fast", "slow", "blocking", "dangerous", "connection", "transaction", "scripting",
)  # fmt: skip
ADMIN = frozenset(("admin", "dangerous"))

_OF_GROUPS = {"generic": "keyspace", "sorted-set": "sortedset", "transactions": "transaction"}
# Where Redis differs from that, and for Ringwise's own commands. A command stands for its subcommands, too.
# SENTINEL is neither @admin nor @dangerous: it only tells addresses, as CLUSTER SLOTS does.
_ADDED = {
    "connection": "asking command readonly readwrite rw.consistency rw.members wait",
    "admin": "client|list client|no-evict client|unpause role",
    "dangerous": "client|list client|no-evict client|unpause flushall flushdb info keys restore role rw.hot sort sort_ro",
    "keyspace": "dbsize flushall flushdb rw.del rw.dump rw.dumpcopy rw.explain rw.load rw.merge rw.place",
    "fast": "dbsize",
    "blocking": "wait",
    "write": "function|delete function|flush function|load",
    "string": "rw.cas rw.get rw.incr rw.put",
    "stream": "rw.xdump rw.xload",
    "hyperloglog": "rw.pfload",
    **dict.fromkeys(("list", "set", "sortedset"), "sort sort_ro"),
}
_REMOVED = {"fast": "client", "read": "cluster", "keyspace": "sort sort_ro wait"}


def categories_of(name: str, flags: str, group: str) -> frozenset[str]:
    """Returns the categories of `command` or `command|subcommand`, without the "@"."""
    words = flags.split()
    names = {name, name.partition("|")[0]}
    found = {_OF_GROUPS.get(group, group), *{"blocking", "fast"}.intersection(words)}
    if group != "scripting":  # the commands of a script have their own
        found |= {category for flag, category in (("readonly", "read"), ("write", "write")) if flag in words}
    if "admin" in words:
        found |= ADMIN
    found |= {category for category, each in _ADDED.items() if names.intersection(each.split())}
    found -= {category for category, each in _REMOVED.items() if names.intersection(each.split())}
    return frozenset(found | (set() if "fast" in found else {"slow"})).intersection(CATEGORIES)
