"""What commands print: JSON for programs, tables and values for people."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar

import click
import msgspec

from ringwise.admin.sizes import size_text as size_text

T = TypeVar("T")
_RAW_IN_JSON = re.compile(rb"\x7f|\xc2[\x80-\x9f]")  # control characters that the encoder does not escape


def print_json(value: object) -> None:
    click.echo(escaped_json(msgspec.json.format(msgspec.json.encode(value), indent=2)))


def print_result(as_json: bool, value: T, for_people: str | Callable[[T], None]) -> None:
    """The value for programs. People get a text, or what a function prints of the value."""
    if as_json:
        print_json(value)
    elif isinstance(for_people, str):
        click.echo(for_people)
    else:
        for_people(value)


def escaped_json(text: bytes) -> bytes:
    """The same JSON without control characters, which a terminal would obey."""
    return _RAW_IN_JSON.sub(lambda found: b"\\u%04x" % found[0][-1], text)


def printable(text: str) -> str:
    """Text of users for a terminal: control characters are escaped, but for line feeds and tabs."""
    return "".join(each if each.isprintable() or each in "\n\t" else repr(each)[1:-1] for each in text)


def readable(value: bytes) -> str:
    """A value for the terminal: text where it is text, else as Python would write it."""
    try:
        text = value.decode()
    except UnicodeDecodeError:
        return repr(value)
    return text if text.isprintable() else repr(text)


class _Declined(click.ClickException):
    exit_code = 130  # as after Ctrl-C


def confirm(question: str) -> None:
    """Asks on stderr, which leaves stdout to the result. Raises ClickException unless the answer is yes."""
    click.echo(f"{question} [y/N]: ", nl=False, err=True)
    answer = sys.stdin.readline()
    if not (answer.endswith("\n") and sys.stdin.isatty()):
        click.echo(err=True)
    if answer.strip().lower() not in ("y", "yes"):
        raise _Declined("nothing was changed; to go on, answer y, or give --yes")


def counted(number: int, noun: str) -> str:
    """`1 record`, `1,000 records`."""
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


def aligned(rows: Sequence[Sequence[str]]) -> list[str]:
    """A line for each row, with each column as wide as its longest text."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return ["  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]


def print_table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    """Columns under their names. No cell is cut off, however narrow the screen."""
    names, *lines = aligned([columns, *rows])
    click.echo("\n".join([click.style(names, bold=True), *lines]))


def warn(text: str) -> None:
    erase = "\r\033[K" if sys.stderr.isatty() else ""  # the line of the progress
    click.echo(f"{erase}warning: {printable(text)}", err=True)
