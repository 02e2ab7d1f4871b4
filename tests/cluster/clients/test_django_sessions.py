"""Django's sessions on five real nodes under faults."""

import subprocess
import sys

import pytest
from tests.cluster.conftest import HERE


@pytest.mark.long
@pytest.mark.timeout(700)
def test_no_change_is_lost_and_no_session_is_back():
    # SIGTERM lets it stop its nodes.
    command = ["timeout", "600", sys.executable, "-m", "checks.compatibility.django_sessions", "--sessions=1200"]
    done = subprocess.run(command, cwd=HERE.parents[1], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "acknowledged: 1,200 sessions" in done.stdout
    assert "after healing: 0 changes lost, 0 sessions back" in done.stdout
