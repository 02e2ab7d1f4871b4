"""`make chaos` in small: it finds nothing wrong with a node that nobody hears, and would find what is."""

from __future__ import annotations

from pathlib import Path

from tests.cluster.conftest import run_program


def test_a_node_that_nobody_hears_costs_the_clients_of_the_others_nothing(tmp_path: Path) -> None:
    """Bounds of time are none here: it waits for what it looks for, and judges what is lost and who gets an error."""
    options = ["--scenarios", "out", "--seconds", "2", "--rate", "300", "--detect-max-s", "90", "--converge-max-s", "0"]
    told, said = run_program("checks.faults.chaos", tmp_path / "figures.json", *options)
    (result,) = told["results"]
    assert result["failures"] == result["lost"] == result["wrong_reads"] == []
    assert result["acknowledged"] > 100 and result["sample"] > 0
    assert result["detected_s"] is not None and result["back_s"] is not None
    assert all(set(result["latency"][role]) == {"before", "during", "after"} for role in ("plain", "rmw"))
    assert result["register_calls"]["ok"] > 100
    assert "nothing it sends" in said
