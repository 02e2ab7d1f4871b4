"""Password files and configurations, as editors save them."""

import os
import subprocess
import sys

import click
import pytest

from ringwise.cli import COMMANDS, cli
from ringwise.cli.serve import serve
from ringwise.runtime import log
from ringwise.runtime.settings import StartError, password_lines


@pytest.fixture
def saved(tmp_path):
    def save(data):
        (tmp_path / "file").write_bytes(data)
        return tmp_path / "file"

    return save


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_any_encoding_gives_the_same(saved, encoding):
    assert password_lines(saved("grün\r\n  \r\nb\r\n".encode(encoding)))[:2] == ["grün", "b"]
    context = serve.make_context("serve", ["--config", str(saved('port = 1\r\ndata-dir = "é"\r\n'.encode(encoding)))])
    assert (context.params["port"], str(context.params["data_dir"])) == (1, "é")


def test_clients_that_take_the_byte_order_mark_for_a_part_of_the_password_still_fit(saved):
    assert password_lines(saved("\ufeffsecret\n".encode())) == ["secret", "\ufeffsecret"]
    assert password_lines(saved("\ufeff$argon2id$x \n".encode())) == ["$argon2id$x"]


def test_spaces_stay_in_a_password_and_get_a_warning(saved, monkeypatch):
    warnings = []
    monkeypatch.setattr(log, "warning", lambda event, **_: warnings.append(event))
    assert password_lines(saved(b"a b\n")) == ["a b"] and not warnings
    assert password_lines(saved(b"secret \n")) == ["secret "] and warnings == ["password_has_spaces"]


def test_a_line_like_a_comment_stays_a_password_and_a_warning_names_its_number(saved, monkeypatch):
    warnings = []
    monkeypatch.setattr(log, "warning", lambda event, **fields: warnings.append((event, fields)))
    assert password_lines(saved(b"se#cret\n\n# production password\n")) == ["se#cret", "# production password"]
    ((event, fields),) = warnings
    assert (event, fields["line"]) == ("password_like_comment", 3) and "production" not in str(fields)


def test_another_encoding_is_named(saved):
    with pytest.raises(StartError, match=r"no text in UTF-8 \(line 2\)"):
        password_lines(saved("a\ngrün".encode("cp1252")))


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        pytest.param("port = " + "[" * 5000 + "]" * 5000, "nested too deeply", id="deep"),
        ("[port]\na = 1", "'port' takes a text"),
        ("join = [[1]]", "'join' takes a text"),
        ("data-dir = 2026-01-01", "no table, array or date"),
        ("port = 1.5", "'1.5' is not a valid integer"),
        ('data-dir = ""', "the path is empty"),
        ('data-dir = " "', "the path is empty"),
        ('password-file = ""', "the path is empty"),
        ('data-dir = "a\\u0000"', "NUL"),
    ],
)
def test_a_wrong_configuration_is_named(saved, text, cause):
    with pytest.raises(click.BadParameter, match=cause):
        serve.make_context("serve", ["--config", str(saved(text.encode()))])


def test_no_command_takes_an_empty_path():
    commands = [cli.get_command(None, name) for name in COMMANDS]
    commands += [inner for each in commands for inner in getattr(each, "commands", {}).values()]
    paths = [param for each in commands for param in each.params if isinstance(param.type, click.Path)]
    assert {"data_dir", "directory", "source", "file", "tls_ca"} <= {param.name for param in paths}
    for param in paths:
        with pytest.raises(click.BadParameter, match="the path is empty"):
            param.type.convert("", param, None)
    with pytest.raises(click.UsageError, match="SOURCE is empty"):
        cli.main(["import", ""], standalone_mode=False)


@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere, paths are always in UTF-8")
def test_a_path_that_the_locale_cannot_spell_is_named(saved):
    config = saved('data-dir = "é"\nport = 0'.encode())
    variables = os.environ | {"LC_ALL": "C", "PYTHONUTF8": "0"}
    done = subprocess.run(
        [sys.executable, "-m", "ringwise.cli", "serve", "--config", config], env=variables, capture_output=True
    )
    assert done.returncode == 2 and b"set LC_ALL=C.UTF-8" in done.stderr
