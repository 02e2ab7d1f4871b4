"""The options that say which node to ask, and with which credentials."""

from __future__ import annotations

import functools
import ssl
from collections.abc import Callable
from pathlib import Path

import click

from ringwise.admin.node_client import Credentials, NodeClient
from ringwise.cli.options import FILE, PortOption
from ringwise.runtime.settings import CLIENT_PORT, HASH_PREFIX, StartError, password_lines


def credentials(
    password_file: Path | None, tls_ca: Path | None, password: str | None = None, user: str = ""
) -> Credentials:
    """Returns the credentials with which to ask a node. Without `password`, it uses the first line of the password file that
    is no hash. Raises StartError if a file is unusable.
    """
    if password is None and password_file is not None:
        lines = [line for line in password_lines(password_file) if not line.startswith(HASH_PREFIX)]
        if not lines:
            raise StartError(f"{password_file} has hashes only; put the password into RINGWISE_PASSWORD")
        password = lines[0]
    try:
        tls = ssl.create_default_context(cafile=str(tls_ca)) if tls_ca is not None else None
    except OSError as error:
        raise StartError(f"--tls-ca {tls_ca}: {error.strerror or 'no certificate in PEM'}") from error
    return Credentials("" if user and password is None else password, tls, user=user)


def at_node(command: Callable[..., object]) -> Callable[..., object]:
    """Adds --host, --port and the options for credentials to a command, which gets them as the `NodeClient` `node`."""

    @functools.wraps(command)
    def with_node(
        *arguments: object,
        host: str,
        port: int,
        user: str,
        password: str | None,
        password_file: Path | None,
        tls_ca: Path | None,
        **options: object,
    ) -> object:
        node = NodeClient(host, port, credentials(password_file, tls_ca, password, user))
        return command(*arguments, node=node, **options)

    for option in (
        click.option(
            "--tls-ca",
            type=FILE,
            envvar="RINGWISE_TLS_CA",
            help="Ask by TLS; the authority that signed the nodes' certificates.",
        ),
        click.option("--password-file", type=FILE, envvar="RINGWISE_PASSWORD_FILE", help="File with the password."),
        click.option("--password", envvar="RINGWISE_PASSWORD", hidden=True),
        click.option("--user", default="", envvar="RINGWISE_USER", metavar="NAME", help="The user to log in as."),
        click.option(
            "--port",
            cls=PortOption,
            type=click.IntRange(1, 65535),
            default=CLIENT_PORT,
            show_default=True,
            envvar="RINGWISE_PORT",
            help="Its client port.",
        ),
        click.option("--host", default="127.0.0.1", show_default=True, envvar="RINGWISE_HOST", help="Any node."),
    ):
        option(with_node)
    return with_node
