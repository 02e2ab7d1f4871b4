"""`make cost`: what it compares with, and when it fails."""

import sys
from types import SimpleNamespace

import pytest
from bench import cost_gate as gate
from bench.cost import check_replies
from bench.cost_rows import encoded
from checks.upgrades.releases import RELEASES


@pytest.fixture
def bench(tmp_path, monkeypatch):
    """The gate with files of its own. Each row costs `now`, and has cost `released`."""
    bench = SimpleNamespace(now=1000, released=1000, python="3.11", release_runs=[])

    def measure(root, names, _python):
        if root != gate.ROOT:
            bench.release_runs.append(names)
        return dict.fromkeys(names, bench.now if root == gate.ROOT else bench.released)

    def run(*arguments, allowed="", new=(), release="abc"):
        gate.LIMITS.write_text(f'release = "{release}"\nnew = {list(new)}\n[allowed]\n{allowed}')
        return gate.main(arguments)

    monkeypatch.setattr(gate, "LIMITS", tmp_path / "cost.toml")
    monkeypatch.setattr(gate, "RELEASED", tmp_path / "cost_release.toml")
    monkeypatch.setattr(gate, "measure", measure)
    monkeypatch.setattr(gate, "check_out", lambda _release, root: root)
    monkeypatch.setattr(gate, "conditions", lambda release, _python: {"release": release, "python": bench.python})
    monkeypatch.setattr(gate.shutil, "which", str)
    gate.RELEASED.write_text("[conditions]")
    bench.run = run
    return bench


@pytest.mark.parametrize(("now", "status"), [(500, 0), (1050, 0), (1051, 1)])
def test_a_row_may_be_five_percent_dearer(bench, capsys, now, status):
    bench.now = now
    assert bench.run("GET") == status
    assert ("Too dear: GET." in capsys.readouterr().out) == bool(status)


@pytest.mark.parametrize(("row", "now", "status"), [("SET", 1200, 0), ("SET", 1201, 1), ("GET", 1200, 1)])
def test_an_allowance_holds_for_its_row_up_to_its_limit(bench, row, now, status):
    bench.now = now
    assert bench.run(row, allowed='SET = {percent = 20, reason = "checksums"}') == status


@pytest.mark.parametrize(
    ("allowed", "cause"),
    [
        ("SET = {percent = 20}", "reason"),
        ('SET = {percent = 20, reason = " "}', "reason"),
        ('SET = {reason = "checksums"}', "percent"),
        ('SAT = {percent = 20, reason = "checksums"}', "no rows.*SAT"),
    ],
)
def test_an_allowance_needs_a_row_a_limit_and_a_reason(bench, allowed, cause):
    with pytest.raises(SystemExit, match=cause):
        bench.run(allowed=allowed)


def test_writing_the_figures_does_not_move_the_line(bench):
    bench.now = 1100
    assert bench.run("--write") == bench.run() == 1
    assert len(bench.release_runs) == 1


@pytest.mark.parametrize(("now", "released", "status"), [(2000, 2000, 0), (600, 500, 1)])
@pytest.mark.parametrize(("python", "release"), [("3.14", "abc"), ("3.11", "def")])
def test_under_other_conditions_the_release_is_measured_anew(bench, now, released, status, python, release):
    bench.run("--write")
    bench.now, bench.released, bench.python = now, released, python
    assert bench.run("SET", "--write", release=release) == status
    assert bench.run("GET", release=release) == status


def test_a_row_without_a_figure_gets_one_unless_the_release_lacks_its_command(bench):
    bench.run("SET", "--write")
    assert bench.run("SET", "GET", "DEL", new=["DEL"]) == 0
    assert bench.release_runs == [["SET"], ["GET"]]


def test_rows_are_chosen_by_name_or_pattern():
    assert gate.choose_rows(["SET*alone", "GET"]) == ["GET", "SET, alone", "SET NX, alone"]
    with pytest.raises(SystemExit, match="No row matches 'GOT'"):
        gate.choose_rows(["GET", "GOT"])


@pytest.mark.parametrize("second", [b"", b"-ERR no\r\n", b"*1\r\n-ERR no\r\n"])
def test_a_request_that_waits_or_fails_is_not_counted(second):
    with pytest.raises(AssertionError, match="replies to 2 commands"):
        check_replies([encoded("GET", "k")] * 2, [b"$1\r\nv\r\n", second])


def test_the_line_is_that_of_the_last_release():
    assert gate.read_limits().release == RELEASES[-1]


def test_a_missing_release_is_an_error(tmp_path):
    with pytest.raises(SystemExit, match="not in this clone"):
        gate.check_out("0" * 40, tmp_path)


def test_rows_run_without_valgrind(tmp_path):
    lines = list(gate.run_rows(gate.ROOT, ["SET NX, alone", "GET, on disk"], sys.executable, str(tmp_path)))
    assert [line.split()[0] for line in lines] == ["60", "240"]


@pytest.mark.long
def test_the_benchmark_runs_on_the_source_of_the_release(tmp_path):
    root = gate.check_out(gate.read_limits().release, tmp_path / "release")
    assert list(gate.run_rows(root, ["SET"], sys.executable, str(tmp_path)))
    (root / "src/ringwise/core/node.py").write_text("raise ImportError('of the release')")
    with pytest.raises(SystemExit, match="ImportError: of the release"):
        list(gate.run_rows(root, ["SET"], sys.executable, str(tmp_path)))
