"""The files in deploy/. `make deploy-checks` also runs the checks that need programs from conda-forge."""

import os
import shutil
import subprocess
import sys

import pytest
import yaml
from harness.machines import ROOT

from ringwise import __version__


def test_the_chart_names_the_image_of_this_version():
    assert yaml.safe_load((ROOT / "deploy/helm/ringwise/Chart.yaml").read_text())["appVersion"] == __version__


def test_the_unit_restarts_a_node_that_hangs():
    assert {"WatchdogSec=1min", "Restart=on-failure"} <= {*(ROOT / "deploy/ringwise.service").read_text().splitlines()}


def test_compose_starts_the_nodes_after_a_reboot():
    services = yaml.safe_load((ROOT / "deploy/compose.yaml").read_text())["services"]
    assert {services[name]["restart"] for name in ("n1", "n2", "n3")} == {"unless-stopped"}
    assert {services[name]["environment"]["RINGWISE_SERVE_IDLE_AT_END"] for name in ("n1", "n2", "n3")} == {"yes"}


@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("systemd-analyze"), reason="needs root and systemd-analyze")
def test_three_machines_with_one_command_line_lose_no_write():
    command = [sys.executable, "-m", "checks.deploy.deployment"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
