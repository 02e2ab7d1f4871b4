"""The command that CONTRIBUTING.md adds as an example works as the page says."""

import re
from pathlib import Path

import pytest
from tests.server.redis_client import Client

from ringwise.server.commands import table
from ringwise.server.commands.collections import hashes
from ringwise.server.execute.call import CommandTable

PAGE = (Path(__file__).parents[2] / "CONTRIBUTING.md").read_text()
SECTION = PAGE.partition("## Adding a command")[2].partition("\n## ")[0]
FUNCTION, ROW, SESSION = re.findall(r"```\w+\n(.*?)```", SECTION, re.DOTALL)


@pytest.fixture
def client(monkeypatch):
    module = dict(vars(hashes))
    exec("from __future__ import annotations\n" + FUNCTION, module)  # as the file begins
    monkeypatch.setattr(hashes, "hpop", module["hpop"], raising=False)
    row = eval(ROW, vars(table))
    monkeypatch.setattr("tests.server.fake.TABLE", CommandTable([*table.TABLE.commands.values(), row]))
    return Client()


def test_the_example_answers_as_shown(client):
    shown = re.findall(r"> (.*)\n(.*)\n", SESSION)
    assert len(shown) == 4
    for line, expected in shown:
        reply = client(line)
        assert (reply.decode() if isinstance(reply, bytes) else str(reply)) == expected, line


def test_the_example_works_in_a_transaction_and_in_a_script(client):
    for line in ("HSET k a 1 b 2", "MULTI", "RW.HPOP k a", "RW.HPOP k a default 0"):
        client(line)
    assert client("EXEC") == [b"1", b"0"]
    assert client("EVAL", "return redis.call('rw.hpop', KEYS[1], 'b')", "1", "k") == b"2"
    assert client("EXISTS k") == 0
