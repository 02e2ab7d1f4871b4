"""Upgrades a cluster from the version before this one, node by node, while clients write: one command that finds any loss.

    python -m bench.upgrade [--rate OPERATIONS/S] [--save FILE] [--logs DIRECTORY]

Three nodes run the earlier version, which `git archive` takes from the history of this clone. They get keys of all types. Client
processes with redis-py (bench.chaos_load, "mixed") use every node at `quorum`: GET, SET, DEL and INCR.

    for each node:  its clients end ─▶ it stops ─▶ the clients of the others go on ─▶ it starts with this version ─▶ new clients

Exits with 1 if a client gets an error, if something acknowledged is lost, if a deleted value is back, or if a key of the earlier
version reads differently. So it does if members that run the earlier version get a topology that they cannot read (T6).

`--save` keeps the data directory of a node of the earlier version, with what it answered, for tests/cluster/test_upgrade.py.
"""

from __future__ import annotations

import argparse
import json
import shutil
import subprocess
import sys
import tempfile
import zipfile
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import redis
from bench import report, servers
from bench.chaos import read_all, read_all_counters
from bench.chaos_load import Load, Story
from bench.servers import BenchmarkError, Node

ROOT = Path(__file__).parent.parent
# The last commit of the version before this one. If it changes, `--save tests/cluster/version_before.zip` follows.
BEFORE = "87eb4b1c108c59f2916b4429df5af7f1f9b16d8c"
RATE = 300.0  # operations a second, of all clients together
OPERATIONS_MIN = 100  # by the clients of each node in each phase, however slow the machine
PHASE_S_MAX = 90.0
READABLE_S = 30.0
LARGE = "x" * 100_000

# What clients write to the earlier version, in two parts: the first one is in SSTables, and the second one in the log only.
FLUSHED = (
    *("SET text hello", "SET deleted hello", "RW.PUT page <p>hello</p> TYPE text/html FLAGS 7"),
    *("SET session alice", "EXPIREAT session 4102444800", "INCRBY counter 41", "INCRBYFLOAT decimal 1.5"),
    *("HSET hash a 1 b 2", "SADD set a b c", "ZADD sorted 1 a 2.5 b", "PFADD visitors a b c"),
    "HSET large " + " ".join(f"field:{number} value:{number}" for number in range(500)),
    *("RW.PUT conflict red", "RW.PUT conflict blue"),
    *("RW.BUCKET CREATE carts POLICY lww", "SELECT carts", "SET text cart", "SELECT 5", "SET text five", "SELECT 0"),
    *(f"SET filler:{number} {LARGE}" for number in range(20)),
)
LOGGED = (
    *("DEL deleted", "INCR counter", "HSET hash c 3", "HDEL hash a", "SADD set d", "SREM set a", "ZADD sorted 0.5 c"),
    *("PFADD visitors d", "HSET large field:1 changed", "HDEL large field:2", "APPEND text !"),
)
READS = (
    *("GET text", "GET deleted", "RW.GET page", "GET session", "EXPIRETIME session", "GET counter", "GET decimal"),
    *("HGETALL hash", "SMEMBERS set", "ZRANGE sorted 0 -1 WITHSCORES", "PFCOUNT visitors", "HGETALL large"),
    *("RW.GET conflict", "RW.BUCKET SHOW carts", "SELECT carts", "GET text", "SELECT 5", "GET text", "SELECT 0"),
    *("STRLEN filler:0", "STRLEN filler:19"),
)


def run(port: int, commands: Sequence[str], level: str = "quorum") -> list[Any]:
    """The answers to these commands, on one connection."""
    with redis.Redis(
        port=port, protocol=2, decode_responses=True, socket_timeout=READABLE_S, single_connection_client=True
    ) as client:
        client.response_callbacks.clear()  # the answers as they come
        client.execute_command("RW.CONSISTENCY", level)
        return [_as_before(client.execute_command(*words.split(" "))) for words in commands]


def _as_before(answer: Any) -> Any:
    """The version before has no rule `cache_ms` in a bucket. It is left out if it has its default."""
    if isinstance(answer, list) and "cache_ms" in answer and answer[(at := answer.index("cache_ms")) + 1] == 0:
        del answer[at : at + 2]
    return answer


def has_history() -> bool:
    """Whether this clone has the earlier version. A shallow one has not."""
    found = subprocess.run(["git", "cat-file", "-e", f"{BEFORE}:src"], cwd=ROOT, capture_output=True, check=False)
    return found.returncode == 0


def check_out(directory: Path) -> Path:
    """Writes the earlier version there, and returns what PYTHONPATH has to be."""
    if not has_history():
        raise BenchmarkError(f"commit {BEFORE[:7]} is not in this clone; if it is a shallow one: git fetch --unshallow")
    directory.mkdir()
    archive = subprocess.run(["git", "archive", BEFORE, "src"], cwd=ROOT, capture_output=True, check=True).stdout
    subprocess.run(["tar", "-x", "-C", str(directory)], input=archive, check=True)
    return directory / "src"


class Upgrade:
    """The nodes and their clients."""

    def __init__(self, nodes: list[Node], rate: float) -> None:
        self._nodes = nodes
        self._rate = rate / len(nodes)
        self._loads: dict[str, Load] = {}  # by node
        self._started = 0
        self.story = Story("mixed")
        self.failures: list[str] = []

    def run(self) -> None:
        expected = run(self._nodes[0].port, READS)
        for node in self._nodes:
            self._start_load(node)
        self._wait_for_clients()
        for number, node in enumerate(self._nodes, 1):
            report.say(f"upgrade {node.name}")
            self.story.add(self._loads.pop(node.name).stop())
            node.stop()
            self._wait_for_clients()
            node.start()
            servers.until(node.takes_writes, f"{node.name} takes writes")
            self._start_load(node)
            self._wait_for_clients()
            if number < len(self._nodes):
                self._check_refusal(node, [older.name for older in self._nodes[number:]])
        last = self._nodes[-1]
        servers.until(lambda: not any(_refusals(last)), "all is allowed when all members run this version")
        self._wait_for_clients()
        for load in self._loads.values():
            self.story.add(load.stop())
        self._verify(expected)

    def abandon(self) -> None:
        for load in self._loads.values():
            load.abandon()

    def _start_load(self, node: Node) -> None:
        self._started += 1
        self._loads[node.name] = Load("mixed", [node.port], self._rate, f"{node.name}:{self._started}:")

    def _wait_for_clients(self) -> None:
        """Until the clients of each node have got something done."""
        starts = {name: load.answered() for name, load in self._loads.items()}
        servers.until(
            lambda: all(load.answered() - starts[name] >= OPERATIONS_MIN for name, load in self._loads.items()),
            f"the clients of {', '.join(starts)} get something done",
            PHASE_S_MAX,
        )

    def _check_refusal(self, node: Node, older: list[str]) -> None:
        refusals = _refusals(node)
        if not all(f"start {', '.join(older)} first" in refusal for refusal in refusals):
            self.failures.append(f"{older} run the earlier version, and what it does not know gets: {refusals}")

    def _verify(self, expected: list[Any]) -> None:
        errors = Counter(f"{each.kind} {each.error}" for each in self.story.operations if each.error)
        if errors:
            self.failures.append(f"errors of clients: {dict(errors)}: {'; '.join(self.story.errors[:5])}")
        wrong = self.story.wrong
        for node in self._nodes:
            wrong += read_all(node.port, self.story.keys, READABLE_S)
            wrong += read_all_counters(node.port, self.story.counters)
            for command, before, after in zip(READS, expected, run(node.port, READS), strict=True):
                if before != after:
                    wrong.append(f"{command} at {node.port}: {after!r:.500}, before the upgrade {before!r:.500}")
        self.failures += wrong


def _refusals(node: Node) -> list[str]:
    """The errors of commands that nodes of the earlier version do not know, "" where there is none.

    With as many copies as members, another weight moves no slots.
    """
    commands = ("RW.MEMBERS", "WEIGHT", node.name, "2"), ("SET", "lock", "mine", "NX")
    answers = [servers.ask(node.port, *words, timeout_seconds=READABLE_S) for words in commands]
    return [str(answer) if isinstance(answer, Exception) else "" for answer in answers]


def save(node: Node, file: Path) -> None:
    """Stops a node, and keeps its directory with what it answered. The engine's notes about its machine stay out."""
    answers = run(node.port, READS)
    node.stop()
    with zipfile.ZipFile(file, "w", zipfile.ZIP_LZMA) as archive:
        archive.writestr("answers.json", json.dumps(answers))
        for path in sorted(node.data.rglob("*")):
            if path.is_file() and not path.name.startswith(("LOG", "OPTIONS")):
                archive.write(path, path.relative_to(node.data.parent))


def work(given: argparse.Namespace, failures: list[str]) -> None:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ringwise-upgrade-")))
        earlier = check_out(directory / "earlier")
        data = directory / "data"
        if given.logs:
            stack.callback(_keep_logs, data, given.logs)
        report.say(f"start three nodes of {BEFORE[:7]}")
        nodes = servers.serve(stack, data, "--memtable-mb", "1", behind=("env", f"PYTHONPATH={earlier}"))
        run(nodes[0].port, FLUSHED)
        for node in nodes:
            servers.until(lambda node=node: any(node.data.glob("engine/*.sst")), f"{node.name} flushes")  # type: ignore[misc]
        run(nodes[0].port, LOGGED)
        if given.save:
            save(nodes[0], given.save)
            return
        upgrade = Upgrade(nodes, given.rate)
        stack.callback(upgrade.abandon)
        upgrade.run()
    story = upgrade.story
    failures += upgrade.failures
    print(
        f"3 nodes upgraded from {BEFORE[:7]} under {len(story.operations):,} operations, "
        f"{len(story.keys) + len(story.counters) + len(READS):,} keys read back: {len(failures)} failures"
    )
    for failure in failures[:10]:
        print(f"FAILED {failure}")


def _keep_logs(data: Path, kept: Path) -> None:
    kept.mkdir(parents=True, exist_ok=True)
    for log in data.glob("*.log"):
        shutil.copy(log, kept)


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m bench.upgrade", description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--rate", type=float, default=RATE, help="operations a second (default %(default)s)")
    parser.add_argument("--save", type=Path, help="only save the data of an earlier node in this ZIP file")
    parser.add_argument("--logs", type=Path, help="keep the nodes' logs in this directory")
    return parser.parse_args()


def main() -> int:
    failures: list[str] = []
    code = servers.run_to_the_end(lambda: work(parse(), failures))
    return code or int(bool(failures))


if __name__ == "__main__":
    sys.exit(main())
