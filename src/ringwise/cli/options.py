"""Options that several commands have."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

import click

as_json = click.option("--json", "as_json", is_flag=True, help="For programs.")


in_bucket = click.option(
    "--bucket",
    default="",
    metavar="BUCKET",
    envvar="RINGWISE_BUCKET",
    help="A bucket's name, or a number from 0 to 15.",
)


class PortOption(click.Option):
    """A port option that ignores a URL in its variable. Kubernetes sets RINGWISE_PORT=tcp://… for a service named ringwise."""

    def resolve_envvar_value(self, ctx: click.Context) -> str | None:
        value = super().resolve_envvar_value(ctx)
        return None if value is not None and "://" in value else value


class NonEmptyPath(click.Path):
    """A path option that refuses an empty path, which mostly comes from a variable or a template that was not filled.

    Python would take an empty path for the working directory. A leading ~ is the home directory, also where no shell has
    replaced it: in a file of settings, in a variable, or after "=".
    """

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if isinstance(value, str) and not value.strip():
            self.fail("the path is empty" + ('; the working directory is "."' if self.dir_okay else ""), param, ctx)
        if "\0" in str(value):
            self.fail("a path cannot have a NUL character", param, ctx)
        try:
            return super().convert(self._expanded(os.fspath(value), param, ctx), param, ctx)
        except UnicodeEncodeError as error:
            self.fail(f"this locale has only {error.encoding} for paths; set LC_ALL=C.UTF-8", param, ctx)

    def _expanded(self, path: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Returns the path with a leading ~ replaced. Fails if it is unclear which place is meant."""
        expanded = os.path.expanduser(path)  # noqa: PTH111 - `Path` would take ./~ for the home directory, too
        if expanded != path and os.path.lexists(path):  # a node would leave its data behind
            self.fail(f"{path} means {expanded}, but {Path(path).absolute()} exists; give the full path", param, ctx)
        if expanded.startswith(("~", "$")) and not os.path.lexists(path):
            self.fail(f"{path} begins with an unknown user or a variable; give the full path", param, ctx)
        # `Path` drops the dot of ./~, and a supervisor passes the path on.
        return str(Path(expanded).absolute()) if str(Path(expanded)).startswith(("~", "$")) else expanded


class PathOrUrl(NonEmptyPath):
    """A path, or else an s3:// URL, which stays a string."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if not (isinstance(value, str) and re.match(r"\w+://", value)):
            return super().convert(value, param, ctx)
        if not value.startswith("s3://"):
            self.fail("of URLs, only s3:// is served; for another store, use - and a pipe", param, ctx)
        return value


FILE = NonEmptyPath(dir_okay=False, path_type=Path)
FOLDER = NonEmptyPath(file_okay=False, path_type=Path)


def command_line(options: Iterable[click.Parameter], values: Mapping[str, object]) -> list[str]:
    """Returns the arguments that give the `options` their `values`, which are keyed by name. None leaves an option out."""
    words: list[str] = []
    for option in options:
        value = values.get(str(option.name))
        if isinstance(value, bool):
            words += option.opts[:1] if value else option.secondary_opts[:1]
        elif isinstance(value, tuple):  # an option that may be repeated
            words += [word for each in value for word in (option.opts[0], str(each))]
        elif value is not None:
            words += [option.opts[0], str(value)]
    return words


def protecting[F: Callable[..., object]](command: F) -> F:
    password_file = click.option(
        "--password-file",
        type=FILE,
        help="A file with the passwords that clients and other nodes may log in with. Each line is a password, or "
        "its argon2 hash.",
    )
    admin_password_file = click.option(
        "--admin-password-file",
        type=FILE,
        help="A file with the admin passwords. Only an admin may then change members, buckets and users, or run "
        "backup, restore, undo, recover, compact and MONITOR. Give this option to all nodes.",
    )
    certificate = click.option(
        "--tls-cert", type=FILE, help="The node's certificate (PEM). With it, every port uses TLS."
    )
    key = click.option("--tls-key", type=FILE, help="The private key of the TLS certificate.")
    authority = click.option("--tls-ca", type=FILE, help="The authority that has signed all members' certificates.")
    return password_file(admin_password_file(certificate(key(authority(command)))))
