"""Control characters in users' text do not reach a terminal."""

import json
import os
import pty
import sys

import pytest

from ringwise import cli
from ringwise.admin.node_client import NodeClient
from ringwise.cli.output import print_json
from ringwise.runtime import log

TEXT = "é\x1b[2J\x9b\x7f\x07"


def test_json_has_them_escaped(capsys):
    print_json({"value": TEXT})
    printed = capsys.readouterr().out
    assert json.loads(printed) == {"value": TEXT} and printed.replace("\n", "").isprintable()


def test_the_log_has_them_escaped():
    assert log._text("event", {"name": TEXT}).isprintable()


def test_an_error_has_them_escaped(capsys, monkeypatch):
    monkeypatch.setattr(sys, "argv", ["ringwise", "get", "k", "--password-file", TEXT])
    with pytest.raises(SystemExit):
        cli.main()
    assert r"é\x1b[2J\x9b\x7f\x07: No such file" in capsys.readouterr().err


def test_get_escapes_them_only_for_a_terminal(capsysbinary, monkeypatch):
    monkeypatch.setattr(NodeClient, "call", lambda *_, **__: {b"siblings": [{b"value": TEXT.encode()}]})
    cli.cli.main(["get", "k"], standalone_mode=False)
    assert capsysbinary.readouterr().out == TEXT.encode()
    screen, device = pty.openpty()
    with os.fdopen(screen, "rb", 0) as shown, os.fdopen(device, "w", encoding="utf-8") as terminal:
        monkeypatch.setattr(sys, "stdout", terminal)
        cli.cli.main(["get", "k"], standalone_mode=False)
        assert shown.readline().decode() == "é\\x1b[2J\\x9b\\x7f\\x07\r\n"


@pytest.mark.parametrize("group", [[], ["dev"], ["bucket"]])
def test_help_cuts_no_sentence_off(group, capsys):
    cli.cli.main([*group, "--help"], standalone_mode=False)
    assert "...\n" not in capsys.readouterr().out.partition("Commands:")[2]
