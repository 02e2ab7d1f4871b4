"""GET /metrics of a real node in this process. The files in deploy/ and docs/reference/metrics.md use the same names."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml  # type: ignore[import-untyped]
from harness.scrape import scrape
from prometheus_client.metrics_core import Metric
from prometheus_client.parser import text_string_to_metric_families
from scripts.generate_reference import metrics_page

ROOT = Path(__file__).parents[2]
DEPLOY = ROOT / "deploy"
PROMTOOL = shutil.which("promtool")
needs_promtool = pytest.mark.skipif(PROMTOOL is None, reason="needs promtool, of Debian's package prometheus")


@pytest.fixture(scope="module")
def scraped(tmp_path_factory: pytest.TempPathFactory) -> str:
    """The metrics after some commands, one of them wrong, and with a hot key and two conditions."""
    return scrape(tmp_path_factory.mktemp("node"))


@pytest.fixture(scope="module")
def families(scraped: str) -> dict[str, Metric]:
    return {family.name: family for family in text_string_to_metric_families(scraped)}


def values(family: Metric, name: str = "") -> dict[tuple[str, ...], float]:
    return {tuple(each.labels.values()): each.value for each in family.samples if each.name.endswith(name)}


def test_a_scrape_has_operations_errors_latencies_and_conditions(families: dict[str, Metric]) -> None:
    commands = values(families["ringwise_commands"])
    assert {family: count for (family,), count in commands.items() if count} == {"string": 14, "hash": 1, "unknown": 1}
    errors = values(families["ringwise_errors"])
    assert {code: count for (code,), count in errors.items() if count} == {"ERR": 1}
    assert ("NOQUORUM",) in errors, "with 0 from the start, or its first growth is not seen"
    assert sum(values(families["ringwise_refused_commands"]).values()) == 1
    timed = values(families["ringwise_command_duration_seconds"], "_count")
    assert 0 < sum(timed.values()) <= 16, "one was timed, for itself and those before it"
    assert values(families["ringwise_condition"]) == {("log_failed", "severe"): 1, ("clock_ahead", "warning"): 1}
    assert values(families["ringwise_members"]) == {("alive",): 1, ("suspect",): 0, ("dead",): 0, ("left",): 0}
    assert values(families["ringwise_turn_duration_seconds"], "_count")[()] > len(commands)
    assert values(families["ringwise_disk_bytes"])["log",] > 0


@needs_promtool
def test_promtool_finds_nothing_wrong_with_a_scrape(scraped: str) -> None:
    _promtool("check", "metrics", stdin=scraped)


@needs_promtool
def test_alerts_fire_on_their_faults_and_on_nothing_else() -> None:
    _promtool("check", "rules", str(DEPLOY / "alerts.yml"))
    _promtool("test", "rules", str(DEPLOY / "alerts.test.yml"))


def test_each_alert_has_a_unit_test() -> None:
    tested = {test["name"] for test in yaml.safe_load((DEPLOY / "alerts.test.yml").read_text())["tests"]}
    assert {rule["alert"] for rule in _rules()} <= tested


def test_the_dashboard_and_the_alerts_use_only_metrics_that_a_node_has(families: dict[str, Metric]) -> None:
    samples: dict[str, list[dict[str, str]]] = {}
    for sample in (sample for family in families.values() for sample in family.samples):
        samples.setdefault(sample.name, []).append(sample.labels)
    for expression in (*_dashboard_expressions(), *(rule["expr"] for rule in _rules())):
        uses = re.findall(r"\b((?:ringwise|process)_\w+)(?:\{([^}]*)\})?", expression)
        assert uses or expression.startswith("up{"), expression
        for name, matchers in uses:
            assert name in samples, f"no node has {name}: {expression}"
            labels = {**samples[name][0], "instance": "", "job": ""}  # Prometheus adds these two
            for label, operator, pattern in re.findall(r'(\w+)(=~|!=|=)"([^"]*)"', matchers):
                assert label in labels, expression
                values_of_label = {each.get(label, "") for each in samples[name]}
                if (name, label) == ("ringwise_condition", "name"):  # A node shows only the conditions that it has now.
                    values_of_label = _conditions()
                if label not in ("instance", "job"):
                    assert all(value in values_of_label for value in pattern.split("|")), (operator, expression)


@needs_promtool
def test_every_expression_of_the_dashboard_is_promql(tmp_path: Path) -> None:
    rules = [
        {"record": f"panel_{number}", "expr": expression.replace("$__rate_interval", "1m")}
        for number, expression in enumerate(_dashboard_expressions())
    ]
    file = tmp_path / "panels.yml"
    file.write_text(json.dumps({"groups": [{"name": "panels", "rules": rules}]}))  # which is YAML, too
    _promtool("check", "rules", str(file))


def test_the_page_is_what_a_node_serves(scraped: str) -> None:
    assert (ROOT / "docs" / "reference" / "metrics.md").read_text() == metrics_page(scraped), "run: make docs"


def _conditions() -> set[str]:
    source = "".join(file.read_text() for file in (ROOT / "src").rglob("*.py"))
    return set(re.findall(r'onditions\.set\(\s*"(\w+)"', source))


def _rules() -> list[dict[str, Any]]:
    (group,) = yaml.safe_load((DEPLOY / "alerts.yml").read_text())["groups"]
    rules: list[dict[str, Any]] = group["rules"]
    return rules


def _dashboard_expressions() -> list[str]:
    dashboard = json.loads((DEPLOY / "grafana-dashboard.json").read_text())
    return [target["expr"] for panel in dashboard["panels"] for target in panel.get("targets", [])]


def _promtool(*arguments: str, stdin: str = "") -> None:
    assert PROMTOOL is not None
    result = subprocess.run(
        [PROMTOOL, *arguments], input=stdin, capture_output=True, text=True, timeout=60, check=False
    )
    assert result.returncode == 0, result.stdout + result.stderr
    assert not result.stderr.strip(), result.stderr  # `check metrics` warns here of names against the conventions
