"""`ringwise heal`, and what `status` says about healing, against real nodes in this process."""

import json

import pytest
from click.testing import CliRunner
from sim.small_ring import small_ring
from tests.cli.racks import site_in

from ringwise.cli import cli
from ringwise.core.errors import Overloaded


@pytest.fixture(autouse=True)
def few_slots():
    for command in ("status", "heal", "serve"):
        cli.get_command(None, command)  # A module that is first imported with the small ring would keep its constants.
    with small_ring():
        yield


def pass_seconds(site, seconds):
    for _ in range(5 * seconds):
        site.pass_time(200)


@pytest.mark.parametrize(
    ("text", "cause"), [("30", "a number and a unit"), ("0s", "from 1s to 30d"), ("5w", "30d"), ("1M", "ambiguous")]
)
@pytest.mark.parametrize("command", [["heal"], ["serve", "--heal-after"]])
def test_a_bad_delay_is_refused_with_its_cause(command, text, cause):
    result = CliRunner().invoke(cli, [*command, text])
    assert result.exit_code == 2 and cause in result.output


def test_status_says_what_will_happen_when_and_each_step_is_audited_first(monkeypatch):
    site, lines = site_in("- - - -", monkeypatch), []
    first = site.nodes[0]
    assert "healing" not in site.ringwise("status").output
    site.kill(3)
    pass_seconds(site, 15)
    assert "healing is off" in site.ringwise("status").output

    assert "given up after 90m" in site.ringwise("heal", "1h 30m").output
    assert json.loads(site.ringwise("heal", "--json").stdout)["heal_after_s"] == 5_400
    pass_seconds(site, 3)
    assert "healing gives up n4 within 90 minutes" in site.ringwise("status").output

    def refuse(*_, **_fields):
        raise Overloaded("stderr", 1)

    first.maintenance.healer.audit = refuse
    site.ringwise("heal", "1s")
    pass_seconds(site, 3)
    assert len(first.topology.members) == 4
    first.maintenance.healer.audit = lambda event, **fields: lines.append((event, fields))
    pass_seconds(site, 2)
    assert lines == [("audit", {"by": "healing", "command": "remove n4"})] and len(first.topology.members) == 3


@pytest.mark.parametrize("upgraded", [1, 3])
def test_nobody_is_given_up_during_an_upgrade(monkeypatch, upgraded):
    site = site_in("- - - -", monkeypatch)
    first = site.nodes[0]
    site.ringwise("heal", "1s")
    first.topology.formats.update({node.id: first.topology.format + 1 for node in site.nodes[:upgraded]})
    site.kill(3)
    pass_seconds(site, 20)
    assert "healing does nothing about n4: an upgrade is under way" in site.ringwise("status").output
