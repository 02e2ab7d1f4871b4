"""Real clients go on when their node is killed or paused, with Sentinel's commands and behind the example for HAProxy."""

import shutil

import pytest
from checks.faults import failover

pytestmark = pytest.mark.cluster


@pytest.mark.long
@pytest.mark.parametrize("fault", ["kill", "pause"])
@pytest.mark.parametrize("client", failover.CLIENTS)
def test_a_client_goes_on_and_loses_no_write(client, fault):
    if (tool := {"ioredis": "npm", "go-redis": "go"}.get(client)) and not shutil.which(tool):
        pytest.skip(f"{tool} is not on this machine")
    command = failover.install(client)
    if client == "haproxy" and not failover.haproxy():
        pytest.skip("haproxy is not on this machine")
    outcome = failover.run_case("ringwise", client, command, fault, 2000)
    assert outcome.pause_s < failover.RECOVERY_S_MAX
    assert not outcome.lost
