"""`ringwise user`: lists, sets, removes and loads the users of a cluster, in the syntax of Redis's ACL."""

from __future__ import annotations

import secrets
from typing import Any

import click

from ringwise.admin.node_client import DECISION_TIMEOUT_S, NodeClient
from ringwise.cli.node_options import at_node
from ringwise.cli.options import NonEmptyPath, as_json
from ringwise.cli.output import counted, print_json
from ringwise.runtime.text_files import BYTE_ORDER_MARK, NoText, text_of
from ringwise.server.access.users_file import quoted

FILE_BYTES_MAX = 1024 * 1024
PASSWORD_BYTES = 24


@click.group()
def user() -> None:
    """Users, with their rights to commands, keys, channels and buckets."""


@user.command("list")
@at_node
@as_json
def list_(node: NodeClient, as_json: bool) -> None:
    """Show the rules of all users, as a file for 'ringwise user load'."""
    lines = _call(node, "LIST")
    if as_json:
        users = (line.decode("utf-8", "backslashreplace").split(" ", 2) for line in lines)
        print_json([{"user": name, "rules": rules} for _, name, rules in users])
    else:
        for line in lines:
            click.echo(b" ".join(map(quoted, line.split())))


@user.command("set", context_settings={"ignore_unknown_options": True, "help_option_names": ["--help"]})
@click.argument("name")
@click.argument("rules", nargs=-1)
@click.option("--new-password", is_flag=True, help="Add a random password, and print it. It cannot be shown again.")
@at_node
def set_(name: str, rules: tuple[str, ...], new_password: bool, node: NodeClient) -> None:
    """Create user NAME, or add RULES to those that it has.

    Quote the rules for the shell: ringwise user set shop on db=shop '~*' '&shop:*' +@all --new-password
    """
    password = secrets.token_hex(PASSWORD_BYTES)
    _call(node, "SETUSER", name, *rules, *([f">{password}"] if new_password else []))
    if new_password:
        click.echo(password)


@user.command()
@click.argument("name")
@at_node
def remove(name: str, node: NodeClient) -> None:
    """Remove user NAME, and close its connections on all nodes."""
    if not _call(node, "DELUSER", name):
        raise click.ClickException(f"there is no user {name}; 'ringwise user list' shows all")


@user.command()
@click.argument("file", type=NonEmptyPath(dir_okay=False, allow_dash=True))
@click.option(
    "--prune", is_flag=True, help="Also remove all users that are not in the file, except the user 'default'."
)
@at_node
def load(file: str, prune: bool, node: NodeClient) -> None:
    """Create or replace the users that FILE lists.

    FILE has a line 'user NAME RULES' for each user, like Redis's aclfile. If one line is wrong, no user is changed.
    """
    try:
        with click.open_file(file, "rb") as stream:
            data = stream.read(FILE_BYTES_MAX + 1)
        if len(data) > FILE_BYTES_MAX:
            raise NoText(f"has more than {FILE_BYTES_MAX:,} bytes, so it is no file of users")
        text = text_of(data).replace(BYTE_ORDER_MARK, "")  # files that were joined have a mark each
    except OSError as error:
        raise click.ClickException(f"{file}: {error.strerror}") from error
    except NoText as error:
        raise click.ClickException(f"{file} {error}") from error
    click.echo(f"loaded {counted(_call(node, 'LOAD', text, *['PRUNE'] * prune), 'user')}")


def _call(node: NodeClient, *arguments: str) -> Any:
    return node.call("ACL", *arguments, timeout_s=DECISION_TIMEOUT_S)
