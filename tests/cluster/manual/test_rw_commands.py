"""docs/reference/rw-commands.md has an entry for each command of Ringwise, and its examples give the replies that it shows."""

import json
import re
import shlex
from pathlib import Path

import pytest
import redis

from ringwise.server.commands.table import TABLE

PAGE = (Path(__file__).parents[3] / "docs" / "reference" / "rw-commands.md").read_text()


def test_each_command_has_an_entry_with_an_example():
    entries = dict(re.findall(r"^### (\S+)\n(.*?)(?=^#|\Z)", PAGE, re.MULTILINE | re.DOTALL))
    assert set(entries) == {name.upper() for name in TABLE.commands if name.startswith("rw.")}
    without = {name for name, text in entries.items() if not re.search(rf"^> .*{name}\b", text, re.MULTILINE)}
    assert without == {"RW.RESTORE"}, "only a whole restore is an example of that one"


def test_the_examples_run(cluster):
    connection = redis.Connection(host="127.0.0.1", port=cluster.port, protocol=3, socket_timeout=20)
    known = {}
    try:
        for line, shown in re.findall(r"^> (.*)\n(.*)", PAGE, re.MULTILINE):
            connection.send_command(*(each for word in shlex.split(line) for each in known.get(word, [word])))
            if shown.startswith("ERR "):
                with pytest.raises(redis.ResponseError) as refusal:
                    connection.read_response()
                assert f"ERR {refusal.value}" == shown, line
                continue
            reply = connection.read_response()
            text = json.dumps(as_text(reply))
            assert re.fullmatch(".*".join(map(re.escape, shown.split("…"))), text), f"{line}: {text}"
            known["<reply>"] = reply if isinstance(reply, list) else [reply]
            if isinstance(reply, dict):
                known |= {f"<{name.decode()}>": [value] for name, value in reply.items()}
    finally:
        connection.disconnect()


def as_text(reply):
    if isinstance(reply, dict):
        return {as_text(name): as_text(value) for name, value in reply.items()}
    if isinstance(reply, list):
        return [as_text(each) for each in reply]
    return reply.decode("latin-1") if isinstance(reply, bytes) else reply
