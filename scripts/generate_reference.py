"""Writes the pages of docs/reference/ that follow from the code: commands.md, cli.md and metrics.md. Run it with `make docs`."""

import re
import tempfile
from collections.abc import Iterator
from pathlib import Path

import click
from harness.scrape import scrape
from prometheus_client.parser import text_string_to_metric_families
from scripts.command_reference import reference

from ringwise.cli import COMMANDS, cli

FOLDER = Path(__file__).parent.parent / "docs" / "reference"
SHARED = ("host", "port", "user", "password_file", "tls_ca")  # of the commands that ask a node

CLI_HEAD = """# The command line

This page has the `--help` of every `ringwise` command, and `make docs` generates it. In a git clone, the program is
`.venv/bin/ringwise`.

## What all commands share

Most commands connect to one node, which may be any member of the cluster. These options, or their variables, say how:

| option | environment variable | meaning |
| --- | --- | --- |
| `--host`, `--port` | `RINGWISE_HOST`, `RINGWISE_PORT` | the address of the node, by default 127.0.0.1:7379 |
| `--user` | `RINGWISE_USER` | the [user](../operate/users.md) to log in as |
| `--password-file` | `RINGWISE_PASSWORD_FILE` | a file with the password. Or put the password itself into `RINGWISE_PASSWORD` |
| `--tls-ca` | `RINGWISE_TLS_CA` | the certificate authority of a cluster with [TLS](../operate/security.md) |

`--json` prints [output for programs](json.md). All subcommands of `ringwise dev` take `--data-dir`.

An error is one line on stderr, which says what to do.

| exit code | meaning |
| --- | --- |
| 0 | all is well |
| 1 | an error. For example, no node answers at this address, or too few copies of a key can be reached |
| 2 | the command line is wrong, for example because of an unknown option |
| 3 | `get` found no such key, `status` found a fault, `check` found damage, or `import` skipped keys or printed a warning |
| 4 | `get` found conflicting values (siblings), or `import` found keys that differ from their source |
| 70 | `serve` has hit a bug in Ringwise, and has ended at once. Its log says where. Start it again |
| 78 | `serve` has ended because the node was replaced or removed, or runs on a copied directory. Do not restart it unchanged |
| 130 | you pressed Ctrl-C, or did not answer a request for confirmation with yes |
"""

METRICS_HEAD = """# Metrics

`make docs` writes this page from a node's `/metrics`. [Monitor a cluster](../operate/monitor.md) sets up Prometheus and alerts.

Names that end in `_total` are counters, which are reset to 0 when the node starts. Only `ringwise_hot_key_share_ratio` has the
names of keys in its labels.

"""


def cli_page() -> str:
    root = click.Context(cli, info_name="ringwise")
    described: set[str] = set()
    lines = [line for name in COMMANDS for line in _command(root, name, name, described)]
    return "\n".join([CLI_HEAD, *lines])


def _command(parent: click.Context, name: str, path: str, described: set[str]) -> Iterator[str]:
    """`described` has the rows so far. An option that repeats one is only named."""
    command = parent.command.get_command(parent, name)
    context = click.Context(command, parent, name, **command.context_settings)
    arguments = [each.make_metavar(context) for each in command.params if isinstance(each, click.Argument)]
    yield f"{'#' * (2 + path.count(' '))} {path}\n"
    text = [_text(each) for each in (command.help or "").strip().split("\n\n")]
    usage = [f"`ringwise {path} {' '.join(arguments)}`"] if arguments else []
    yield "\n\n".join([*usage, *text]) + "\n"
    asks_a_node = any(each.name == "password" for each in command.params)
    rows, repeated = [], []
    for option in command.params:
        if not isinstance(option, click.Option) or option.hidden or option.name == "as_json":
            continue
        if asks_a_node and option.name in SHARED:
            continue
        default = option.get_help_extra(context).get("default", "").strip("()")
        meaning = _text(option.help or "") + (f" Default: {default}." if default else "")
        row = f"- {_usage(option)}: {meaning}"
        if row in described:
            repeated.extend(f"`{each}`" for each in (*option.opts, *option.secondary_opts))
        else:
            described.add(row)
            rows.append(row)
    if repeated and not (path.startswith("dev ") and repeated == ["`--data-dir`"]):
        rows.append(f"- `ringwise {path}` also takes {', '.join(repeated)}, as described above.")
    if rows:
        yield "\n".join([*rows, ""])
    for inner in command.list_commands(context) if isinstance(command, click.Group) else ():
        yield from _command(context, inner, f"{path} {inner}", described)


def _usage(option: click.Option) -> str:
    """Returns an option as it is typed, with its value or its choices, such as `--sync periodic|batch|off`."""
    choices = "|".join(option.type.choices) if isinstance(option.type, click.Choice) else ""
    value = option.metavar or choices
    return ", ".join(f"`{name} {value}`" if value else f"`{name}`" for name in (*option.opts, *option.secondary_opts))


def _text(text: str) -> str:
    text = re.sub(r"\[default: (.*)\]", r"Default: \1.", text)
    return re.sub(r"<(?=\w)", "&lt;", " ".join(text.replace("\b", "").split()))


def metrics_page(scraped: str) -> str:
    rows = []
    for family in text_string_to_metric_families(scraped):
        name = family.name + ("_total" if family.type == "counter" else "")
        labels = sorted({label for sample in family.samples for label in sample.labels if label != "le"})
        name += "{" + ",".join(labels) + "}" if labels else ""
        rows.append(f"- `{name}`: {'Histogram. ' * (family.type == 'histogram')}{family.documentation}\n")
    return METRICS_HEAD + "".join(rows)


def main() -> None:
    with tempfile.TemporaryDirectory() as directory:
        scraped = scrape(Path(directory))
    for name, text in (("commands", reference()), ("cli", cli_page()), ("metrics", metrics_page(scraped))):
        (FOLDER / f"{name}.md").write_text(text)


if __name__ == "__main__":
    main()
