"""`ringwise certs` and `ringwise password`: certificates and password hashes for a cluster."""

from __future__ import annotations

import re
import sys
from pathlib import Path

import click

from ringwise.cli.options import FOLDER
from ringwise.runtime.settings import StartError
from ringwise.runtime.text_files import NoText, text_of

LOCAL = ("localhost", "127.0.0.1", "::1")


def _file_name(text: str) -> str:
    if not re.fullmatch(r"[A-Za-z0-9._-]{1,64}", text) or text == "ca":
        raise click.BadParameter(
            f"{text!r}: a name has 1 to 64 letters, digits, dots, hyphens and underscores, and is not 'ca'"
        )
    return text


@click.command()
@click.argument("directory", type=FOLDER)
@click.option("--host", "hosts", multiple=True, metavar="HOST", help="Address or name of the node; may be repeated.")
@click.option(
    "--name",
    default="node",
    show_default=True,
    type=_file_name,
    metavar="NAME",
    help="The name for the files of the node's certificate and key.",
)
def certs(directory: Path, hosts: tuple[str, ...], name: str) -> None:
    """Make a certificate authority for development, and a node's certificate signed by that authority.

    DIRECTORY gets ca.pem, ca-key.pem, NAME.pem and NAME-key.pem. A second run keeps the certificate authority, and only makes
    a node's certificate. A running node loads a replaced certificate by itself. Certificates are valid for localhost and every
    --host.
    """
    # Imported here: it takes longer to load than the other commands take to run.
    from ringwise.cli.authority import make_authority, make_certificate

    try:
        directory.mkdir(parents=True, exist_ok=True)
        if not (directory / "ca-key.pem").exists():
            make_authority(directory)
        make_certificate(directory, name, (*LOCAL, *hosts))
    except OSError as error:
        raise StartError(f"{error.filename or directory}: {error.strerror}") from error
    except ValueError as error:
        raise StartError(f"{directory}: {error}") from error
    click.echo(
        f"--tls-cert {directory / name}.pem --tls-key {directory / name}-key.pem --tls-ca {directory / 'ca.pem'}"
    )


@click.command()
def password() -> None:
    """Print the argon2 hash of a password, for the file of `serve --password-file`.

    Asks for the password, or reads it from stdin.
    """
    from ringwise.runtime.passwords import HASHER

    try:
        text = _typed() if sys.stdin.isatty() else _first_line()
    except NoText as error:
        raise StartError(f"the input {error}") from error
    if not text:
        raise StartError("no password was given")
    if text != text.strip():
        click.echo("warning: the password begins or ends with a space, which is a part of it", err=True)
    click.echo(HASHER.hash(text))


def _typed() -> str:
    """Asks for a password on the terminal, and returns it. It asks twice, because a hash shows no typing error."""
    return str(click.prompt("Password", hide_input=True, confirmation_prompt=True, err=True))


def _first_line() -> str:
    """Returns the first line of stdin without waiting for more, since the writer may keep the pipe open. Input in UTF-16 is read
    to its end, because half of its line end follows the byte at which `readline` stops.
    """
    line = sys.stdin.buffer.readline()
    return text_of(line + sys.stdin.buffer.read() if b"\0" in line else line).partition("\n")[0]
