"""What commands print: JSON for programs, tables and values for people."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterable, Sequence

import click
import msgspec

from ringwise.admin.sizes import size_text as size_text

_RAW_IN_JSON = re.compile(rb"\x7f|\xc2[\x80-\x9f]")  # control characters that the encoder does not escape


def print_json(value: object) -> None:
    click.echo(escaped_json(msgspec.json.format(msgspec.json.encode(value), indent=2)))


def print_result[T](as_json: bool, value: T, for_people: str | Callable[[T], None]) -> None:
    """Prints `value` as JSON, or else prints the text `for_people`, or calls that function with the value."""
    if as_json:
        print_json(value)
    elif isinstance(for_people, str):
        click.echo(for_people)
    else:
        for_people(value)


def escaped_json(text: bytes) -> bytes:
    """Returns the JSON text with its remaining control characters escaped, because a terminal would obey them."""
    return _RAW_IN_JSON.sub(lambda found: b"\\u%04x" % found[0][-1], text)


def printable(text: str) -> str:
    """Returns a user's text made safe for a terminal: unprintable characters are escaped, except for line feeds and tabs."""
    return "".join(each if each.isprintable() or each in "\n\t" else repr(each)[1:-1] for each in text)


def readable(value: bytes) -> str:
    """Returns a value for a terminal: as plain text if it is printable UTF-8, and otherwise as a Python literal."""
    try:
        text = value.decode()
    except UnicodeDecodeError:
        return repr(value)
    return text if text.isprintable() else repr(text)


class _Declined(click.ClickException):
    exit_code = 130  # as after Ctrl-C


def confirm(question: str) -> None:
    """Raises ClickException unless the user answers yes. It asks on stderr, which leaves stdout to the result."""
    click.echo(f"{question} [y/N]: ", nl=False, err=True)
    answer = sys.stdin.readline()
    if not (answer.endswith("\n") and sys.stdin.isatty()):
        click.echo(err=True)
    if answer.strip().lower() not in ("y", "yes"):
        raise _Declined("nothing was changed; to go on, answer y, or give --yes")


def counted(number: int, noun: str) -> str:
    """Returns the number followed by the noun in the singular or plural, such as "1 record" or "1,000 records"."""
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


def aligned(rows: Sequence[Sequence[str]]) -> list[str]:
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return ["  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]


def print_table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    """Prints the rows as a table under the names of the columns. No cell is cut off, however narrow the screen."""
    names, *lines = aligned([columns, *rows])
    click.echo("\n".join([click.style(names, bold=True), *lines]))


def warn(text: str) -> None:
    erase = "\r\033[K" if sys.stderr.isatty() else ""  # the line of the progress
    click.echo(f"{erase}warning: {printable(text)}", err=True)
