"""The examples, as a newcomer runs them: against real nodes, one of which is killed where the example asks for it."""

from __future__ import annotations

import importlib.util
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from tests.cluster.conftest import PATIENCE_S, Cluster

EXAMPLES = Path(__file__).parents[3] / "examples"

# What each says after the kill, and which library beside those that the tests need anyway it shows.
SAID: dict[str, tuple[list[str], str]] = {
    "cart": (
        [
            "at first, both see {} {}",
            '\n  {"pears": 1}\n  {"apples": 3}\n',
            'then both see {"apples": 3, "pears": 1} {"apples": 3, "pears": 1}',
            'in the end, both see {"a melon": 1, "apples": 3, "pears": 2}',
        ],
        "",
    ),
    "configuration": (
        ["meanwhile: again", '{"currency": "EUR", "banner": "Sale!", "opening": "08:00"}', "the banner is now Open again"],
        "",
    ),
    "sessions": (
        ['30 minutes: {"user": "ada", "theme": "dark", "language": "it"}', "overtaken: refused", "after the logout: None"],
        "",
    ),
    "django_cache": (
        ["incr: 3 decr: 1", "after delete: nothing 1", "add: True False get_or_set: 1", "session: ada"],
        "django",
    ),
    "leaderboard": (["of 600 points:", "after the second turn", "ada is at rank 0", "points counted"], ""),
    "page_cache": (["</h1>  rendered\n", "/: <h1>/</h1>  from the cache\n/about: <h1>/about</h1>  from the cache\n"], ""),
    "rate_limiter": (["25 requests one after another: 20 let in", "the next one is refused", "a window later: let in"], ""),
    "flask_sessions": (
        ["ada, visit 2", "ada, visit 3", "ada, visit 4", "/logout: goodbye\nweb server 1, /: who are you?"],
        "flask_session",
    ),
}  # fmt: skip


def test_every_example_is_run_by_a_test() -> None:
    programs = {path.stem for path in EXAMPLES.glob("*.py") if "__main__" in path.read_text()}
    assert programs == {*SAID, "bank_and_feed"}  # ten_lines.py: tests/client/test_cluster.py


def test_the_bank_refuses_and_the_feed_goes_on_while_a_node_is_cut_off(cluster: Cluster) -> None:
    nodes = [f"127.0.0.1:{cluster.port + node}" for node in range(cluster.nodes)]
    program = [sys.executable, "-W", "error", str(EXAMPLES / "bank_and_feed.py"), *nodes]
    said = ""
    with subprocess.Popen(
        program, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as example:
        try:
            assert example.stdin is not None and example.stdout is not None
            for line in example.stdout:
                said += line
                for command in ("partition", "heal"):
                    if f"dev {command} 3" in line:
                        cluster.command("dev", command, "3")
                        example.stdin.write("\n")
                        example.stdin.flush()
        finally:
            example.kill()
    for each in (
        "the bank: paid 30, 70 are left",
        "with two nodes:   paid 50, 20 are left",
        "at the third one: refused: ",
        "the feed, with two nodes:   {'Ada: it is snowing here'}",
        "the feed, at the third one: {'Ben: the sun is out'}",
        "the feed, everywhere: ['Ada: it is snowing here', 'Ben: the sun is out']",
        "the bank: refused, because only 20 are left",
    ):
        assert each in said, said


@pytest.mark.parametrize("name", SAID)
def test_an_example_goes_on_when_the_node_it_talks_to_is_killed(name: str, cluster: Cluster) -> None:
    words, library = SAID[name]
    if library and importlib.util.find_spec(library) is None:
        pytest.skip(f"{library} is not installed; `make test` installs it")
    nodes = [f"127.0.0.1:{cluster.port + node}" for node in range(cluster.nodes)]
    program = [sys.executable, "-W", "error", str(EXAMPLES / f"{name}.py"), *nodes]
    environment = {**os.environ, "PYTHONUNBUFFERED": "1"}
    said = ""
    with subprocess.Popen(
        program, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, env=environment
    ) as example:
        try:
            assert example.stdin is not None and example.stdout is not None
            for line in example.stdout:
                said += line
                if "press Enter" in line:
                    break
            assert "press Enter" in said, said
            cluster.kill(1)
            rest, _ = example.communicate("\n", timeout=PATIENCE_S)
        finally:
            example.kill()
    said += rest
    assert example.returncode == 0, said
    for each in words:
        assert each in said.replace("'", '"') if '"' in each else each in said, said


@pytest.mark.parametrize("name", ["cart", "configuration", "sessions"])
def test_a_service_needs_no_other_library_than_our_client(name: str) -> None:
    imported = re.findall(r"^(?:from|import) (\w+)", (EXAMPLES / f"{name}.py").read_text(), re.MULTILINE)
    assert set(imported) - sys.stdlib_module_names == {"ringwise"}
