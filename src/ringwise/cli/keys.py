"""`ringwise get|put|delete`: single keys from a shell.

`get` writes the value alone to stdout, byte for byte unless that is a terminal; remarks go to stderr. Exit codes: 0 success,
1 an error, 2 wrong usage, 3 no such key, 4 siblings (all are printed; `put --context` merges them).
"""

from __future__ import annotations

import shlex
import sys

import click

from ringwise.admin.node_client import NodeClient, Reply, UnreachableError
from ringwise.cli.node_options import at_node
from ringwise.cli.options import as_json, in_bucket
from ringwise.cli.output import print_json, printable, readable
from ringwise.runtime.settings import StartError
from ringwise.wire.replies import json_value

NOT_FOUND = 3
SIBLINGS = 4

_level = click.option(
    "--level",
    default="",
    metavar="LEVEL",
    help="The consistency level: one (or eventual), quorum, all, strong, linearizable, or r=<n>,w=<n>.",
)


@click.command()
@click.argument("key")
@_level
@in_bucket
@at_node
@as_json
def get(key: str, level: str, bucket: str, node: NodeClient, as_json: bool) -> None:
    """Print the value of KEY."""
    reply = _call(node, bucket, level, "RW.GET", key)
    siblings = reply[b"siblings"]
    assert isinstance(siblings, list)
    if as_json:
        print_json(json_value(reply))
    elif len(siblings) == 1 and sys.stdout.isatty():
        click.echo(printable(_value(siblings[0]).decode("utf-8", "backslashreplace")))
    elif len(siblings) == 1:
        sys.stdout.buffer.write(_value(siblings[0]))
        sys.stdout.buffer.flush()
    elif siblings:
        click.echo(f"{len(siblings)} siblings, clock {_text(reply[b'clock'])}:", err=True)
        for sibling in siblings:
            click.echo(readable(_value(sibling)))
        options = "".join(f" {option}" for option in _typed_options(host=node.host, port=node.port, bucket=bucket))
        arguments = f"{shlex.quote(key)} VALUE{options} --context {_text(reply[b'context'])}"
        click.echo(printable(f"merge them: ringwise put {arguments}"), err=True)
    if not siblings:
        if not as_json:
            click.echo(f"ringwise: no such key: {printable(key)}", err=True)
        sys.exit(NOT_FOUND)
    if len(siblings) > 1:
        sys.exit(SIBLINGS)


@click.command()
@click.argument("key")
@click.argument("value")
@click.option(
    "--context",
    default="",
    help="The context that 'ringwise get' has printed. The put then replaces only the values which that read returned.",
)
@click.option(
    "--if-current",
    is_flag=True,
    help="Refuse the write if KEY was written or deleted after the read that printed --context.",
)
@click.option(
    "--ttl", type=click.IntRange(min=1), metavar="SECONDS", help="Let the key expire after this many seconds."
)
@click.option("--type", "content_type", default="", metavar="MIME", help="The content type of the value.")
@click.option(
    "--flags",
    type=click.IntRange(0, 2**32 - 1),
    help="A 32-bit number for your own use, which is stored with the value.",
)
@_level
@in_bucket
@at_node
@as_json
def put(
    key: str,
    value: str,
    context: str,
    if_current: bool,
    ttl: int | None,
    content_type: str,
    flags: int | None,
    level: str,
    bucket: str,
    node: NodeClient,
    as_json: bool,
) -> None:
    """Store VALUE under KEY; `-` reads it from stdin."""
    content = sys.stdin.buffer.read() if value == "-" else value.encode("utf-8", "surrogateescape")
    options: list[str] = []
    for name, option in (("CONTEXT", context), ("TYPE", content_type), ("FLAGS", flags), ("EX", ttl)):
        if option not in ("", None):
            options += [name, str(option)]
    if if_current:
        options.append("IFCURRENT")
    reply = _call(node, bucket, level, "RW.PUT", key, content, *options)
    if as_json:
        print_json(json_value(reply))
    elif reply[b"siblings"] != 1:
        click.echo(f"stored beside {int(str(reply[b'siblings'])) - 1} sibling(s): read and merge them", err=True)
    elif b"overtaken" in reply:
        click.echo("stored, though the key was deleted or written after the context was read", err=True)


@click.command()
@click.argument("key")
@click.option(
    "--context",
    default="",
    help="The context that 'ringwise get' has printed. Only the values which that read returned are deleted.",
)
@_level
@in_bucket
@at_node
@as_json
def delete(key: str, context: str, level: str, bucket: str, node: NodeClient, as_json: bool) -> None:
    """Delete KEY."""
    reply = _call(node, bucket, level, "RW.DEL", key, *(("CONTEXT", context) if context else ()))
    if as_json:
        print_json(json_value(reply))


def _call(node: NodeClient, bucket: str, level: str, *command: str | bytes) -> dict[bytes, Reply]:
    try:
        reply = node.call(*(("RW.AT", level) if level else ()), *command, bucket=bucket)
    except UnreachableError as error:
        if error.sent and command[0] != "RW.GET":
            raise StartError(f"{error.reason}; it may be written or not: read the key before trying again") from error
        raise
    assert isinstance(reply, dict)
    return reply


def _typed_options(**options: object) -> list[str]:
    """Returns, as "--name value", those of the options that were given on the command line, for a suggested next command.
    Options from environment variables are left out, because that command gets them anyway.
    """
    source = click.get_current_context().get_parameter_source
    typed = [name for name in options if source(name) is click.core.ParameterSource.COMMANDLINE]
    return [f"--{name} {shlex.quote(str(options[name]))}" for name in typed]


def _value(sibling: Reply) -> bytes:
    assert isinstance(sibling, dict) and isinstance(sibling[b"value"], bytes)
    return sibling[b"value"]


def _text(reply: Reply) -> str:
    assert isinstance(reply, bytes)
    return reply.decode()
