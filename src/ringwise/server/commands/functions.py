"""FUNCTION. Libraries are in the topology document, so they are stored, and every member has them."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import cast

import hiredis

from ringwise.core.cluster.document import Document, Library
from ringwise.core.cluster.document_changes import ChangeRefused, check_libraries
from ringwise.server.commands.admin.agreement import agree_once, tried_here
from ringwise.server.commands.collections.pages import Pattern
from ringwise.server.connection.cluster_map import cluster_port
from ringwise.server.errors import CommandError, printable
from ringwise.server.execute.call import Call
from ringwise.server.execute.parser import Options
from ringwise.server.execute.planned import planned
from ringwise.server.execute.view import DONE
from ringwise.server.node_interface import document_of
from ringwise.server.scripting.lua.interpreter import interpreter
from ringwise.wire.replies import ReplyMap, Value

_FIRST_LINE = re.compile(rb"#!(?i:lua) +(?i:name)=(\w+)[ \r]*\n")


@planned
def load(call: Call, _name: bytes, *words: bytes) -> Value:
    """Stores a library, and returns its name. It is refused if another library has one of its functions."""
    *options, code = words
    if [each.upper() for each in options] not in ([], [b"REPLACE"]):
        raise CommandError(f"ERR Unknown option given: {printable(options[0])}")
    new = _library_of(code)
    names = {name.lower() for name, _, _ in new.functions}
    may_repeat = _asks_every_primary(call)

    def add(libraries: list[Library]) -> list[Library]:
        others = [each for each in libraries if each.name != new.name]
        is_repeated = may_repeat and any(each.code == code for each in libraries)
        if len(others) < len(libraries) and not options and not is_repeated:
            raise ChangeRefused(f"Library '{printable(new.name)}' already exists")
        if taken := [name for each in others for name, _, _ in each.functions if name.lower() in names]:
            raise ChangeRefused(f"Function {printable(taken[0])} already exists")
        return sorted([*others, new], key=lambda each: each.name)

    return _change(call, add, new.name)


def _library_of(code: bytes) -> Library:
    first_line = _FIRST_LINE.match(code)
    if first_line is None:
        raise CommandError("ERR Missing library metadata: the first line must be like #!lua name=mylib")
    reader = hiredis.Reader()
    reader.feed(interpreter().check(code, is_library=True))
    functions = cast("list[tuple[bytes, bytes, list[bytes]]]", [*map(tuple, reader.gets())])
    if not functions:
        raise CommandError("ERR No functions registered")
    return Library(first_line[1], code, functions)


@planned
def delete(call: Call, _name: bytes, library: bytes) -> Value:
    may_repeat = _asks_every_primary(call)

    def remove(libraries: list[Library]) -> list[Library]:
        if not may_repeat and all(each.name != library for each in libraries):
            raise ChangeRefused("Library not found")
        return [each for each in libraries if each.name != library]

    return _change(call, remove, DONE)


def _asks_every_primary(call: Call) -> bool:
    """Returns whether the client may be in cluster mode, and so sends a change of a library to every primary. All primaries
    but the first then find the change already made, which must not be an error.
    """
    client = call.client
    node = call.node
    if client.profile.on_cluster_port:
        return True
    if node.id not in node.topology.members:
        return False
    return client.clients.map_of(node).port(node.id) != cluster_port(node.topology.members[node.id])


@planned
def flush(call: Call, _name: bytes, *words: bytes) -> Value:
    if [each.upper() for each in words] not in ([], [b"SYNC"], [b"ASYNC"]):
        raise CommandError("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")
    return _change(call, lambda _: [], DONE)


def _change(call: Call, change: Callable[[list[Library]], list[Library]], reply: Value) -> Value:
    """Has the members agree on a change of the libraries, and returns `reply`."""

    def following(document: Document) -> Document | None:
        libraries = change(document.libraries)
        check_libraries(libraries)
        return None if libraries == document.libraries else document.successor(libraries=libraries)

    tried_here(call, following)
    agree_once(call, following, lambda document: document.libraries)
    return reply


class _ListOptions(Options):
    libraryname: Pattern = None
    withcode: bool = False


def list_(call: Call) -> None:
    options = _ListOptions.of(call, call.arguments[2:])
    libraries = document_of(call.node).libraries
    matches = options.libraryname
    call.answer([_described(each, options.withcode) for each in libraries if matches is None or matches(each.name)])


def _described(library: Library, with_code: bool) -> Value:
    functions: list[Value] = [
        {"name": name, "description": description or None, "flags": set(flags)}
        for name, description, flags in library.functions
    ]
    fields: ReplyMap = {"library_name": library.name, "engine": "LUA", "functions": functions}
    return {**fields, "library_code": library.code} if with_code else fields
