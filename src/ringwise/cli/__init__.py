"""This package is the `ringwise` command, with one file for each subcommand.

An error is one line on stderr. Exit code 1 means an error, and 2 wrong usage. With --json, an error leaves
stdout empty, so that no program reads it as a result. Read options.py first.
"""

from __future__ import annotations

import gc
import io
import sys
from importlib import import_module
from keyword import iskeyword
from typing import NoReturn

import click

from ringwise import __version__
from ringwise.runtime.settings import StartError

INTERRUPTED = 130  # the code that shells give to a program that Ctrl-C has ended
# click 8.1 has no such error, and prints the help itself.
_HELP_WITHOUT_ARGUMENTS = getattr(click.exceptions, "NoArgsIsHelpError", ())


# By name: the module of the command. Only the one that runs is imported, so that a node starts sooner.
COMMANDS = {
    **{name: name for name in ("serve", "dev", "status", "ring", "bucket", "explain", "hot", "repair", "replace")},
    **{name: name for name in ("backup", "backups", "restore", "undo", "recover", "check", "compact")},
    **{name: name for name in ("events", "user")},
    **dict.fromkeys(("get", "put", "delete"), "keys"),
    **dict.fromkeys(("export", "import"), "export_import"),
    **dict.fromkeys(("certs", "password"), "certs"),
    **dict.fromkeys(("plan", "leave", "remove", "weight", "rack", "regroup", "pace", "abort"), "members"),
    "autoscale": "autoscale",
    "heal": "heal",
}


class _Commands(click.Group):
    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted(COMMANDS)

    def get_command(self, ctx: click.Context, name: str) -> click.Command | None:
        if name not in COMMANDS:
            return None
        command = getattr(import_module(f"ringwise.cli.{COMMANDS[name]}"), f"{name}_" if iskeyword(name) else name)
        assert isinstance(command, click.Command)
        for each in (command, *(command.commands.values() if isinstance(command, click.Group) else ())):
            each.short_help = each.get_short_help_str(limit=1_000)  # the whole first sentence
        return command


@click.group(cls=_Commands, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(__version__, message="ringwise %(version)s")
def cli() -> None:
    """A leaderless, replicated key-value store behind the Redis protocol."""


def main() -> None:
    """Runs the `ringwise` command, prints an error as one line on stderr, and exits with the command's exit code."""
    gc.set_threshold(50_000)  # imports make many objects and little garbage
    if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.errors == "strict":  # the locale may lack a character
        sys.stdout.reconfigure(errors="backslashreplace")
    try:
        code = cli.main(standalone_mode=False)
    except click.UsageError as error:
        if isinstance(error, _HELP_WITHOUT_ARGUMENTS):
            error.show()
            sys.exit(error.exit_code)
        _fail(_misuse(error), error.exit_code)
    except click.ClickException as error:
        _fail(error.format_message(), error.exit_code)
    except click.Abort:
        sys.exit(INTERRUPTED)
    except StartError as error:
        _fail(str(error), error.code)
    sys.exit(code if isinstance(code, int) else 0)


def _fail(message: str, code: int) -> NoReturn:
    from ringwise.cli.output import printable

    print(f"ringwise: {printable(' '.join(message.split()))}", file=sys.stderr)
    sys.exit(code)


def _misuse(error: click.UsageError) -> str:
    """Returns the message for a usage error. It names a bad value of a variable or of --config as the user wrote it there."""
    if isinstance(error, click.BadParameter) and error.ctx is not None and error.param is not None:
        source = error.ctx.get_parameter_source(error.param.name or "")
        if source is click.core.ParameterSource.ENVIRONMENT:
            error.param_hint = str(error.param.envvar or f"{error.ctx.auto_envvar_prefix}_{error.param.name}".upper())
        elif source is click.core.ParameterSource.DEFAULT_MAP:
            error.param_hint = f"'{(error.param.name or '').replace('_', '-')}' in the file of --config"
    message = error.format_message().rstrip(".")
    program = error.ctx.command_path if error.ctx is not None else "ringwise"
    return f"{message[:1].lower()}{message[1:]}; see: {program} --help"
