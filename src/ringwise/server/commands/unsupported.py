"""The commands of Redis that are not served, with the reasons. Error replies contain them."""

from __future__ import annotations

from ringwise.server.errors import printable
from ringwise.wire.resp import Request

_REPLICATION = (
    "belongs to replication from a primary; here every node is a replica and `ringwise status` shows the cluster"
)
_MIGRATION = "moves keys between servers of Redis; use DUMP and RESTORE"
_DISK = "is not needed: each node syncs its commit log as `--sync` says, and `ringwise backup` saves the data"

NEVER: dict[str, str] = {
    **dict.fromkeys(("pfdebug", "pfselftest"), "tests the HyperLogLogs of Redis itself"),
    **dict.fromkeys(("failover", "psync", "replconf", "replicaof", "slaveof", "sync"), _REPLICATION),
    **dict.fromkeys(("migrate", "restore-asking"), _MIGRATION),
    "swapdb": "would have to swap two buckets at the same moment on all nodes",
    **dict.fromkeys(("bgrewriteaof", "bgsave", "lastsave"), _DISK),
    "waitaof": (
        "waits for Redis's append-only file, which Ringwise does not have; by default, a node confirms a write "
        "only when it is on its disk"
    ),
    "module": "loads compiled code into the node, which Ringwise does not do",
    "shutdown": "would let any client stop a node; send SIGTERM to its process, or `ringwise dev stop N`",
}  # fmt: skip

_AGREED = "would change the owners of slots, which the members decide among themselves; see `ringwise ring`"

SUBCOMMANDS: dict[str, dict[str, str]] = {
    "acl": {"save": "is not needed, because every member stores each change of a user at once"},
    "client": {"pause": "would stop only the clients of one node"},
    "cluster": dict.fromkeys(
        ("addslots", "addslotsrange", "bumpepoch", "delslots", "delslotsrange", "failover", "flushslots", "forget", "meet",
         "replicate", "reset", "saveconfig", "set-config-epoch", "setslot"),
        _AGREED,
    ),
    "command": {"getkeysandflags": "needs flags of Redis's keys that Ringwise lacks; see COMMAND GETKEYS and ACL DRYRUN"},
    "latency": dict.fromkeys(("doctor", "graph"), "needs the latency monitor, which is off; see SLOWLOG"),
    "function": {
        **dict.fromkeys(("dump", "restore"), "uses Redis's own format; use FUNCTION LIST WITHCODE, and FUNCTION LOAD"),
        "stats": "shows the one function that Redis is running, but Ringwise runs many at a time; see FUNCTION LIST",
    },
    "memory": dict.fromkeys(
        ("doctor", "malloc-stats", "purge", "stats"), "reports on Redis's allocator; INFO memory shows what this node uses"
    ),
    "script": {"debug": "needs the Lua debugger of Redis, which Ringwise does not have"},
}  # fmt: skip


def unknown_subcommand(name: str, subcommand: bytes) -> str:
    """Returns the error text for a subcommand that is not served. It gives the reason if Redis has that subcommand."""
    reason = SUBCOMMANDS.get(name, {}).get(subcommand.lower().decode("ascii", "replace"))
    if reason is not None:
        return f"ERR {name.upper()} {subcommand.decode().upper()} is not served: it {reason}"
    return f"ERR unknown subcommand '{printable(subcommand)}'. Try {name.upper()} HELP."


def unknown_command(arguments: Request) -> str:
    """Returns the error text for a command that is not served, with the reason if Redis has the command."""
    name = arguments[0][:128].decode("utf-8", "backslashreplace")
    known = name.lower()
    if known in NEVER:
        return f"ERR {name.upper()} is not served: it {NEVER[known]}"
    beginning = ""
    for argument in arguments[1:]:
        if len(beginning) >= 128:
            break
        beginning += f"'{argument[: 128 - len(beginning)].decode('utf-8', 'backslashreplace')}' "
    return f"ERR unknown command '{name}', with args beginning with: {beginning}"
