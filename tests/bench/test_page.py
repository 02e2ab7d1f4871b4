"""`make bench` writes its findings into the pages."""

from bench import page
from harness.repetitions import Compared, Repetitions, Result


def test_a_row_has_both_numbers_of_connections_and_failures_are_named(tmp_path):
    (tmp_path / page.PAGE).parent.mkdir(parents=True)
    machine = dict.fromkeys(("cpu", "memory", "kernel", "python", "redis", "commit", "date"), "x")
    single = Compared("sessions", 1, {"Redis": [Result(9, 900, 0.1, 0.2, 0)], page.THREE: [Result(9, 90, 1, 2, 3)]})
    many = Compared("sessions", 50, {"Redis": [Result(9, 4000, 3, 4, 0)], page.THREE: [Result(9, 1000, 5, 6, 0, 70)]})

    page.write(
        page.Findings(machine, Repetitions(1, 1), 100, {"uses": [single, many], "linearizable": [many]}), tmp_path
    )

    written = (tmp_path / page.PAGE).read_text()
    assert "| Ringwise, 3 nodes | 1,000 | 0.25 | 70 | 5.00/6.00 | 1.00/2.00 |\n" in written
    assert "| Ringwise, 3 nodes | 1,000 | 0.25 | 70 | 5.00/6.00 |\n\nNo request failed." in written
    assert "**Requests failed:** 3 of sessions (Ringwise, 3 nodes, 1 connections)." in written
