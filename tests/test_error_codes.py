"""docs/reference/errors.md has a row for each error code in the source, and for no other."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from ringwise.core.errors import Failure
from ringwise.server.http.message import refusal_of

ROOT = Path(__file__).parent.parent
PAGE = (ROOT / "docs" / "reference" / "errors.md").read_text()
ROWS = re.findall(r"^\| `([A-Z]+)` \|(.*)\|$", PAGE, re.MULTILINE)
SERVING_PACKAGES = "core", "runtime", "server", "storage", "wire"
TAKE_A_WHOLE_REPLY = "CommandError", "error"
BETWEEN_NODES = {"YIELD"}  # no client gets these
# HTTP has its own login, and these do not pass `refusal_of`.
OF_LOGIN = {"NOAUTH", "WRONGPASS"}
CODE_AND_MESSAGE = re.compile(r"-?([A-Z]{3,}) ")


def leading_texts(node: ast.expr) -> Iterator[str]:
    """The literals with which the value of an expression may begin."""
    match node:
        case ast.Constant(value=str(text)):
            yield text
        case ast.Constant(value=bytes(data)):
            yield data.decode("latin-1")
        case ast.JoinedStr(values=[first, *_]) | ast.BinOp(left=first):
            yield from leading_texts(first)
        case ast.IfExp(body=one, orelse=other):
            yield from leading_texts(one)
            yield from leading_texts(other)


def replies_in(module: ast.Module) -> Iterator[str]:
    """Texts that may be error replies: constants of the module, encoded errors, and arguments that are a whole reply."""
    for statement in module.body:
        if isinstance(statement, ast.Assign | ast.AnnAssign) and statement.value is not None:
            yield from leading_texts(statement.value)
    for node in ast.walk(module):
        match node:
            case ast.Call(func=ast.Name(id=name) | ast.Attribute(attr=name), args=[first, *_]):
                if name in TAKE_A_WHOLE_REPLY:
                    yield from leading_texts(first)
            case ast.Constant(value=bytes(data)) if data.startswith(b"-"):
                yield data.decode("latin-1")


def codes_of_classes(module: ast.Module) -> Iterator[str]:
    for statement in (each for node in ast.walk(module) if isinstance(node, ast.ClassDef) for each in node.body):
        match statement:
            case ast.Assign(targets=[ast.Name(id="code")], value=ast.Constant(value=str(code))):
                yield code
            case ast.AnnAssign(target=ast.Name(id="code"), value=ast.Constant(value=str(code))):
                yield code


def codes_in(source: str) -> set[str]:
    module = ast.parse(source)
    return {
        *codes_of_classes(module),
        *(found[1] for found in map(CODE_AND_MESSAGE.match, replies_in(module)) if found),
    }


@pytest.mark.parametrize(
    "source",
    [
        "class New(Refused):\n    code = 'NEW'",
        "def run():\n    raise CommandError(f'NEW no key {key}')",
        "def run():\n    return replies.error('NEW one' if one else 'NEW other')",
        "def run():\n    return b'-NEW reply'",
        "TEXT = 'NEW reply'",
    ],
)
def test_each_way_to_write_a_code_is_found(source: str) -> None:
    assert codes_in(source) == {"NEW"}


def test_the_page_has_each_code_of_the_source_once_and_no_other() -> None:
    files = [file for package in SERVING_PACKAGES for file in (ROOT / "src" / "ringwise" / package).rglob("*.py")]
    codes = {code for file in files for code in codes_in(file.read_text())}
    assert sorted(code for code, _ in ROWS) == sorted(codes - BETWEEN_NODES)


@pytest.mark.parametrize(("code", "cells"), ROWS, ids=[code for code, _ in ROWS])
def test_a_row_is_complete_and_has_the_status_of_http(code: str, cells: str) -> None:
    meaning, written, remedy, status = (cell.strip() for cell in cells.split("|"))
    assert meaning and written and remedy
    failure = Failure()
    failure.code = code
    if code not in OF_LOGIN:
        # A code that HTTP does not know would be a plain 400.
        assert (status[:3] or "400") == str(refusal_of(failure).status)
