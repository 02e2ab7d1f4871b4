"""The runner ends with 1 after any failure, and keeps figures and logs."""

import json
import sys

import pytest
from harness import trials
from harness.servers import BenchmarkError


@pytest.fixture
def run(monkeypatch):
    monkeypatch.setattr("signal.signal", lambda *_: None)

    def exit_code(work, *words):
        monkeypatch.setattr(sys, "argv", ["program", *map(str, words)])
        parser = trials.Parser("A program")
        parser.add_some_of("--scenes", ("hot", "cold"))
        with pytest.raises(SystemExit) as ended:
            parser.run(work)
        return ended.value.code

    return exit_code


def test_a_failure_of_a_part_fails_the_program(run, tmp_path, capsys):
    def work(trial, scenes):
        for name in scenes:
            with trial.part(name) as part:
                (part.directory / "n1.log").write_text(f"12:00 {'error' if name == 'hot' else 'info'} something")
                part.expect_clean_logs()
        trial.figures["scenes"] = scenes

    assert run(work, "--scenes=cold") == 0
    assert run(work, "--json", tmp_path / "figures", "--logs", tmp_path) == 1
    assert "FAILED hot: 1 errors in the nodes' logs" in capsys.readouterr().out
    assert json.loads((tmp_path / "figures").read_text())["scenes"] == ["hot", "cold"]
    assert "error" in (tmp_path / "hot/n1.log").read_text()


def test_an_error_ends_the_servers_and_removes_their_data(run, tmp_path):
    ended = []

    def work(trial, scenes):
        trial.callback(ended.extend, scenes)
        raise BenchmarkError("no answer")

    assert run(work, "--directory", tmp_path) == 1
    assert ended and not list(tmp_path.iterdir())
    assert run(work, "--scenes=warm") == 2
