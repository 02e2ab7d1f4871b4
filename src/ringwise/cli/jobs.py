"""What the commands that take long share: progress, and long jobs on members (runtime/jobs.py)."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from typing import Any

import click

from ringwise.admin.node_client import CallError, NodeClient, NodeError
from ringwise.core.cluster.document import Document, Member, TopologyTooNew
from ringwise.core.cluster.formats import FORMAT
from ringwise.core.cluster.ring import SLOTS

POLL_S = 0.1
TIMEOUT_S = 30.0
BUSY_S = 120.0  # for a flush, or for the job of a run that was interrupted
LINE_EVERY_S = 10.0  # in a log file
THREADS = 32  # members are asked at the same time, so that silent ones do not delay the others


@contextmanager
def progress(task: str) -> Iterator[Callable[[int], None]]:
    """Shows a percentage on stderr. The block gets a function to call with the slot that it has reached."""
    with status_line() as show:
        yield lambda slot: show(f"{task}: {min(99, 100 * slot // SLOTS)}%")


@contextmanager
def share_progress(task: str) -> Iterator[Callable[[float], None]]:
    """Shows a percentage on stderr. The block gets a function to call with the share that is done, from 0 to 1."""
    with progress(task) as show:
        yield lambda share: show(int(share * SLOTS))


@contextmanager
def status_line(*, shows_all: bool = False) -> Iterator[Callable[[str], None]]:
    """Gives the block a function that shows a text on stderr. On a terminal, each text replaces the last, and the line is erased
    at the end. Unless `shows_all`, texts that follow too quickly are dropped.
    """
    live = sys.stderr.isatty()
    shown_s = time.monotonic()

    def show(text: str) -> None:
        nonlocal shown_s
        if shows_all or time.monotonic() - shown_s >= (POLL_S if live else LINE_EVERY_S):
            shown_s = time.monotonic()
            click.echo(f"\r{text}\033[K" if live else text, nl=not live, err=True)

    try:
        yield show
    finally:
        if live:
            click.echo("\r\033[K", nl=False, err=True)


def document_in(reply: object) -> Document:
    """Decodes the topology document in a node's reply. Raises ClickException if its format is newer than this program."""
    assert isinstance(reply, bytes)
    try:
        return Document.decode(reply)
    except TopologyTooNew as error:
        raise click.ClickException(str(error)) from error


def document_at(node: NodeClient) -> Document:
    """Fetches the topology document. Raises CallError, and ClickException if its format is too new."""
    return document_in(node.call("RW.BACKUP", "TOPOLOGY", str(FORMAT), timeout_s=TIMEOUT_S))


def clients_of(document: Document, node: NodeClient) -> dict[Member, NodeClient]:
    """Returns a client for each member, sorted by name. Each uses the member's cluster port if it has one, because several
    processes may share the client port.
    """
    former = {each.id for each in document.former}
    members = sorted((each for each in document.members if each.id not in former), key=lambda each: each.name)
    return {each: NodeClient(each.public_host, each.cluster_port or each.port, node.credentials) for each in members}


def patiently[T](request: Callable[[], T]) -> T:
    """Repeats `request` for up to BUSY_S while the node answers TRYAGAIN. Other errors are raised at once."""
    deadline_s = time.monotonic() + BUSY_S
    while True:
        try:
            return request()
        except NodeError as error:
            if not error.reason.startswith("TRYAGAIN") or time.monotonic() > deadline_s:
                raise
        time.sleep(POLL_S)


def ask_all(clients: dict[Member, NodeClient], failures: dict[Member, str], *command: str) -> dict[Member, Any]:
    """Sends one command to all members at once, and returns their replies. `failures` works as in `ask_each`."""
    return ask_each(clients, failures, lambda member: clients[member].json(*command, timeout_s=TIMEOUT_S))


def ask_each(members: Iterable[Member], failures: dict[Member, str], ask: Callable[[Member], Any]) -> dict[Member, Any]:
    """Calls `ask` for all members that are not in `failures`, at once, and returns their replies. It retries after TRYAGAIN.
    A member that fails now is added to `failures` with the reason.
    """
    with ThreadPoolExecutor(THREADS) as pool:
        requests = {each: pool.submit(patiently, partial(ask, each)) for each in members if each not in failures}
    replies = {}
    for member, request in requests.items():
        try:
            replies[member] = request.result()
        except CallError as error:
            failures[member] = error.reason
    return replies


def run_jobs(
    clients: dict[Member, NodeClient], failures: dict[Member, str], task: str, *command: str
) -> dict[Member, dict[str, Any]]:
    """Starts a job on each member with `command`, and waits for their results. `task` names the job in the progress line."""
    return await_jobs(clients, failures, task, ask_all(clients, failures, *command))


def await_jobs(
    clients: dict[Member, NodeClient], failures: dict[Member, str], task: str, jobs: dict[Member, str]
) -> dict[Member, dict[str, Any]]:
    """Returns the results of the jobs with these ids. A member whose job fails is added to `failures` with the reason."""
    results = {}
    for member, job in jobs.items():
        try:
            with progress(f"{task} {member.name}") as show:
                while (state := clients[member].json("RW.JOB", job, timeout_s=TIMEOUT_S))["running"]:
                    show(state["slot"])
                    time.sleep(POLL_S)
            results[member] = state["result"]
        except CallError as error:
            failures[member] = error.reason
    return results


def failure_text(failures: dict[Member, str]) -> str:
    """Returns the failures as one text, such as "n1, n2: no answer in time". Members with the same reason are named together."""
    names: dict[str, list[str]] = {}
    for member, reason in failures.items():
        names.setdefault(reason.removeprefix("ERR "), []).append(member.name)
    return ". ".join(f"{', '.join(members)}: {reason}" for reason, members in names.items())
