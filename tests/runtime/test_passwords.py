"""Passwords: each is hashed once, wrong ones are limited, and none is logged."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any, cast
from unittest.mock import Mock

import pytest

from ringwise.runtime import passwords as module
from ringwise.runtime.passwords import BUSY, CHECKS_MAX, CHECKS_OF_ADDRESS_MAX, HASHER, WRONG_PASSWORD, Passwords
from ringwise.runtime.settings import StartError, password_lines
from ringwise.runtime.worker import ThreadWorker


class Worker:
    """Runs its jobs when the test calls `work`."""

    def __init__(self) -> None:
        self.jobs: list[tuple[Callable[[], Any], Callable[[Any], None]]] = []

    def submit(self, work: Callable[[], Any], done: Callable[[Any], None]) -> None:
        self.jobs.append((work, done))

    def work(self) -> None:
        while self.jobs:
            work, done = self.jobs.pop(0)
            done(work())


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "PAUSE_S", 0)


def make_passwords(*lines: str) -> tuple[Passwords, Worker]:
    worker = Worker()
    return Passwords(list(lines), cast(ThreadWorker, worker)), worker


def test_a_password_is_hashed_once_and_then_accepted_at_once() -> None:
    passwords, worker = make_passwords(HASHER.hash("secret"))
    replies: list[str] = []
    for port in range(1000):  # clients that all come back at one moment
        passwords.check(b"default", b"secret", f"10.0.0.1:{port}", replies.append)
    assert not replies and len(worker.jobs) == 1
    worker.work()
    assert replies == [""] * 1000
    passwords.check(b"default", b"secret", "10.0.0.2:1", replies.append)
    assert len(replies) == 1001 and not worker.jobs


def test_each_line_of_the_file_is_valid_as_a_password_or_a_hash() -> None:
    passwords, worker = make_passwords("old", HASHER.hash("new"))
    replies: list[str] = []
    for password in (b"old", b"new", b"other", b"", HASHER.hash("new").encode()):
        passwords.check(b"default", password, "10.0.0.1:1", replies.append)
        worker.work()
    assert replies == ["", "", WRONG_PASSWORD, WRONG_PASSWORD, WRONG_PASSWORD]
    passwords.check(b"root", b"old", "10.0.0.1:1", replies.append)
    assert replies[-1] == WRONG_PASSWORD


def test_a_check_that_was_under_way_does_not_keep_a_password_that_is_gone() -> None:
    passwords, worker = make_passwords(HASHER.hash("old"))
    replies: list[str] = []
    passwords.check(b"default", b"old", "10.0.0.1:1", replies.append)
    worker.submit(lambda: passwords.set_hashes(["new"]), lambda _: passwords.set_digests(["new"]))
    for password in (b"new", b"old"):
        passwords.check(b"default", password, "10.0.0.1:1", replies.append)
        worker.work()
    assert replies == ["", "", WRONG_PASSWORD]


def test_a_stranger_that_guesses_leaves_room_for_others() -> None:
    passwords, worker = make_passwords(HASHER.hash("secret"))
    replies: list[str] = []
    for guess in range(100):
        passwords.check(b"default", b"%d" % guess, "10.0.0.66:1", replies.append)
    assert len(worker.jobs) == CHECKS_OF_ADDRESS_MAX and set(replies) == {BUSY}
    for host in range(100):
        passwords.check(b"default", b"x%d" % host, f"10.0.1.{host}:1", replies.append)
    assert len(worker.jobs) == CHECKS_MAX
    worker.work()
    passwords.check(b"default", b"secret", "10.0.0.66:1", replies.append)
    worker.work()
    assert replies[-1] == "", "the guesses have locked out nobody"


def test_no_password_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    passwords, worker = make_passwords("secret")
    passwords.check(b"default", b"secreT", "10.0.0.1:1", lambda _: None)
    worker.work()
    assert "10.0.0.1:1" in caplog.text and "secre" not in caplog.text.lower()


@pytest.mark.parametrize(
    ("content", "complaint"),
    [("\n\n", "has 0 lines"), ("a\n" * 9, "has 9 lines"), ("x" * 2000, "at most 1024 bytes"), (None, "No such file")],
)
def test_an_unusable_password_file_is_refused(tmp_path: Path, content: str | None, complaint: str) -> None:
    file = tmp_path / "password"
    if content is not None:
        file.write_text(content)
    with pytest.raises(StartError, match=complaint):
        password_lines(file)


def test_a_malformed_hash_is_refused() -> None:
    with pytest.raises(StartError, match="begins like an argon2 hash"):
        make_passwords(HASHER.hash("secret")[:20])


@pytest.mark.parametrize("stored", [str, HASHER.hash], ids=["plain", "hashed"])
def test_only_an_admin_password_makes_an_admin(stored):
    worker, answers = Mock(submit=lambda work, done: done(work())), []
    passwords = Passwords([stored("app")], worker, [stored("root")])
    for user, password in ((b"default", b"app"), (b"default", b"root"), (b"admin", b"root"), (b"admin", b"app")):
        passwords.check(user, password, "127.0.0.1:1", answers.append)
    assert answers == ["", "", "", WRONG_PASSWORD]
    assert passwords.is_admin(b"root") and not passwords.is_admin(b"app")
