"""Generates docs/commands.md from the command table and the tables of unsupported commands.

python -m ringwise.server.reference            prints it
"""

from __future__ import annotations

from collections.abc import Iterator

from ringwise.server.call import Command
from ringwise.server.commands.table import TABLE
from ringwise.server.redis_commands import REDIS_COMMANDS
from ringwise.server.unsupported import LATER, NEVER, SUBCOMMANDS

REFUSED = "Refused: it "  # so begin the summaries of commands that the command table has, but refuses
GROUPS = {command: group for group, names in REDIS_COMMANDS.items() for command in names.split()}


def reference() -> str:
    """The whole document."""
    return "\n".join(_lines()) + "\n"


def _lines() -> Iterator[str]:
    yield "# Commands"
    yield ""
    yield "Every command of Redis 7.0 is on this page: [served](#served), [coming later](#coming-later) or [refused](#refused)."
    yield "A refused command gets an error with the reason that stands here."
    yield ""
    yield "[Differences](differences.md#two-clients-at-the-same-time) says what happens if two clients write one key."
    yield ""
    yield "`python -m ringwise.server.reference` makes this page from the tables that the node uses."
    yield ""
    yield "## Served"
    yield ""
    for group in sorted({command.group for command in TABLE.commands.values()}):
        yield f"### {group}"
        yield ""
        yield "| command | what it does |"
        yield "| --- | --- |"
        for command in sorted(TABLE.commands.values(), key=lambda each: each.name):
            if command.group == group and not command.summary.startswith(REFUSED):
                yield from _rows(command)
        yield ""
    yield from _table("Coming later", LATER)
    yield ""
    refused = {f"{name} {each}": why for name, inner in SUBCOMMANDS.items() for each, why in inner.items()}
    yield from _table("Refused", NEVER | refused | dict(_refused_in_table()))


def _refused_in_table() -> Iterator[tuple[str, str]]:
    """Commands that are in the command table only to be refused, with the reasons."""
    for command in TABLE.commands.values():
        pairs = [(command.name, command), *((f"{command.name} {each.name}", each) for each in command.subcommands)]
        for name, each in pairs:
            if each.summary.startswith(REFUSED):
                yield name, each.summary.removeprefix(REFUSED)


def _rows(command: Command) -> Iterator[str]:
    yield f"| `{command.name.upper()}` | {_cell(command.summary)}. |"
    for subcommand in sorted(command.subcommands, key=lambda each: each.name):
        if not subcommand.summary.startswith(REFUSED):
            yield f"| `{command.name.upper()} {subcommand.name.upper()}` | {_cell(subcommand.summary)}. |"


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
