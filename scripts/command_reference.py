"""Makes docs/reference/commands.md from the command table and the tables of unsupported commands, for `make docs`."""

from __future__ import annotations

from collections.abc import Iterator

from ringwise.server.commands.redis_commands import GROUPS
from ringwise.server.commands.table import TABLE
from ringwise.server.commands.unsupported import NEVER, SUBCOMMANDS
from ringwise.server.execute.call import Command

REFUSED = "Refused: it "  # so begin the summaries of commands that the command table has, but refuses
_HEAD = """# Commands

Every command of Redis 7.2 is on this page: [served](#served) or [refused](#refused). `make docs` writes it from the tables that
the node uses. `COMMAND DOCS NAME` describes any served command.

## Served

These commands take the same arguments as in Redis. [Differences](../use/differences.md) has the limits, and says what happens if
two clients write one key.
"""
# Commands of Redis that do less or something else here, so that the page shows their summaries.
_DIFFERENT = (
    "acl load", "acl setuser", "client reply", "cluster replicas", "config set", "debug sleep", "exec", "flushall", "flushdb",
    "keys", "lcs", "latency histogram", "memory usage", "move", "msetnx", "object encoding", "rename", "role", "save",
    "script kill", "select", "set", "slowlog get",
)  # fmt: skip
# The page only names these.
_WITHOUT_EFFECT = "asking", "client no-evict", "client no-touch", "client unpause", "latency history", "latency latest"


def reference() -> str:
    return "\n".join(_lines()) + "\n"


def _lines() -> Iterator[str]:
    yield _HEAD
    served = {name: each for name, each in _by_name() if not each.summary.startswith(REFUSED) and not each.subcommands}
    own = [name for name in served if name.split()[0] not in GROUPS]
    yield "| group | commands |\n| --- | --- |"
    groups: dict[str, list[str]] = {}
    for name, each in served.items():
        if name not in own:
            groups.setdefault(each.group, []).append(name)
    yield from (f"| {group} | {_names(names)} |" for group, names in sorted(groups.items()))
    yield "\n### Commands that differ\n"
    yield from (f"- `{name.upper()}`: {served[name].summary}." for name in sorted(_DIFFERENT))
    yield f"- {_names([*_WITHOUT_EFFECT])}: These commands are accepted, but they change nothing and return no data."
    yield "\n### Commands that Redis 7.2 lacks\n"
    sentinel = [name for name in own if name.startswith("sentinel ")]
    ours = [name for name in own if name.startswith("rw.")]
    yield from (f"- `{name.upper()}`: {served[name].summary}." for name in own if name not in (*ours, *sentinel))
    yield f"- {_names(sentinel)}: See [Sentinel mode](../use/redis-clients.md#sentinel-mode)."
    yield f"- {_names(ours)}: See [the commands of Ringwise](rw-commands.md).\n"
    refused = {f"{name} {each}": why for name, inner in SUBCOMMANDS.items() for each, why in inner.items()}
    refused |= {name: each.summary[len(REFUSED) :] for name, each in _by_name() if each.summary.startswith(REFUSED)}
    yield from _refused(NEVER | refused)


def _by_name() -> list[tuple[str, Command]]:
    """Returns all commands and subcommands with their full names, such as "client list", sorted by name."""
    inner = {f"{name} {sub.name}": sub for name, each in TABLE.commands.items() for sub in each.subcommands}
    return sorted((TABLE.commands | inner).items())


def _names(names: list[str]) -> str:
    """Formats command names as Markdown. Several subcommands of one command stand in parentheses behind its name."""
    inner: dict[str, list[str]] = {}
    for name in names:
        command, *rest = name.upper().split()
        inner.setdefault(command, []).extend(rest)
    return ", ".join(
        f"`{command}` (`{'`, `'.join(rest)}`)" if len(rest) > 1 else f"`{' '.join([command, *rest])}`"
        for command, rest in inner.items()
    )


def _refused(commands: dict[str, str]) -> Iterator[str]:
    """Yields the section on refused commands, in which those with the same reason share a row."""
    yield "## Refused\n\nA node answers these commands with an error, which gives the reason in this table.\n"
    yield "| command | it is refused because it |\n| --- | --- |"
    alike: dict[str, list[str]] = {}
    for name in sorted(commands):
        alike.setdefault(commands[name], []).append(name)
    yield from (f"| {_names(names)} | {_cell(reason)} |" for reason, names in alike.items())


def _cell(text: str) -> str:
    return text.replace("|", "\\|")
