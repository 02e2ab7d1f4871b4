"""Generates docs/reference/commands.md from the command table and the tables of unsupported commands.

python -m ringwise.server.reference            prints it
"""

from __future__ import annotations

from collections.abc import Iterator

from ringwise.server.call import Command
from ringwise.server.commands.table import TABLE
from ringwise.server.redis_commands import GROUPS
from ringwise.server.unsupported import NEVER, SUBCOMMANDS

REFUSED = "Refused: it "  # so begin the summaries of commands that the command table has, but refuses
_HEAD = """# Commands

Every command of Redis 7.0 is on this page: [served](#served) or [refused](#refused).
A refused command gets an error with the reason that stands here.

[Differences](../use/differences.md#two-clients-at-the-same-time) says what happens if two clients write one key.

`make docs` writes this page from the tables that the node uses.

## Served
"""


def reference() -> str:
    """The whole document."""
    return "\n".join(_lines()) + "\n"


def _lines() -> Iterator[str]:
    yield _HEAD
    served = [(name, each) for name, each in _by_name() if not each.summary.startswith(REFUSED)]
    for group in sorted({each.group for _, each in served}):
        yield f"### {group}\n\n| command | what it does |\n| --- | --- |"
        yield from (f"| `{name.upper()}` | {_cell(each.summary)}. |" for name, each in served if each.group == group)
        yield ""
    refused = {f"{name} {each}": why for name, inner in SUBCOMMANDS.items() for each, why in inner.items()}
    refused |= {name: each.summary[len(REFUSED) :] for name, each in _by_name() if each.summary.startswith(REFUSED)}
    yield from _table("Refused", NEVER | refused)


def _by_name() -> list[tuple[str, Command]]:
    """All commands and subcommands, sorted."""
    inner = {f"{name} {sub.name}": sub for name, each in TABLE.commands.items() for sub in each.subcommands}
    return sorted((TABLE.commands | inner).items())


def _table(title: str, commands: dict[str, str]) -> Iterator[str]:
    """Commands with the same reason in one row."""
    yield f"## {title}"
    yield ""
    yield "| group | commands | reason |"
    yield "| --- | --- | --- |"
    alike: dict[tuple[str, str], list[str]] = {}
    for name in sorted(commands):
        alike.setdefault((GROUPS.get(name.split()[0], "other"), commands[name]), []).append(f"`{name.upper()}`")
    for (group, reason), names in sorted(alike.items()):
        yield f"| {group} | {' '.join(names)} | {_cell(reason)} |"


def _cell(text: str) -> str:
    return text.replace("|", "\\|")


if __name__ == "__main__":
    print(reference(), end="")
