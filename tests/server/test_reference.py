"""docs/reference/commands.md is what the tables say, and the tables have every command of Redis."""

from __future__ import annotations

from pathlib import Path

import hiredis
import pytest
from scripts.command_reference import reference
from tests.server.compare_replies import Peer
from tests.server.differential import redis as redis_fixture
from tests.server.fake import Connection, FakeNode

from ringwise.server.commands.redis_commands import GROUPS, REDIS_COMMANDS
from ringwise.server.commands.table import TABLE
from ringwise.server.commands.unsupported import NEVER, SUBCOMMANDS

redis = redis_fixture
DOCUMENT = Path(__file__).parents[2] / "docs" / "reference" / "commands.md"


def test_the_document_is_up_to_date() -> None:
    assert DOCUMENT.read_text() == reference(), "run: make docs"


def test_every_command_of_redis_is_served_or_comes_later_or_is_refused_and_only_one_of_these() -> None:
    for name in GROUPS:
        assert (name in TABLE.commands) + (name in NEVER) == 1, name
    assert set(NEVER) <= set(GROUPS)
    own = {name for name in TABLE.commands if name.startswith("rw.")}
    newer = {"delex", "delifeq"}  # of Redis 8.4 and Valkey 9.0
    assert {name for name in TABLE.commands if name not in GROUPS} == own | newer | {"sentinel"}


def test_the_list_is_that_of_a_real_redis_server(redis: Path) -> None:
    with Peer(str(redis)) as peer:
        (reply,) = peer.send([[b"COMMAND", b"LIST"]])
    reader = hiredis.Reader()
    reader.feed(reply)
    names = {name.decode() for name in reader.gets()}
    inner = {f"{name}|{each.name}" for name, command in TABLE.commands.items() for each in command.subcommands}
    inner |= {f"{name}|{each}" for name, refused in SUBCOMMANDS.items() for each in refused}
    missing = {
        name for name in names - set(GROUPS) - inner if name.split("|")[0] not in NEVER and not name.endswith("|help")
    }
    assert not missing, f"{missing} of this version of Redis; {len(REDIS_COMMANDS)} groups are known"


@pytest.mark.parametrize("name", sorted(NEVER))
def test_a_command_that_is_not_served_says_why(name: str) -> None:
    reply = Connection(FakeNode()).run(name, "a", "b").decode()
    reason = NEVER[name]
    assert reply == f"-ERR {name.upper()} is not served: it {reason}\r\n"
