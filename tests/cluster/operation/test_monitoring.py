"""Redis's monitoring tools at real nodes."""

import os
import shutil
import signal
import subprocess
import threading
from contextlib import suppress
from urllib.request import urlopen

import pytest
import redis
from harness.ports import free_ports
from prometheus_client.parser import text_string_to_metric_families
from tests.cluster.conftest import until

EXPORTER = shutil.which("prometheus-redis-exporter")


def exported(port):
    """The series of redis_exporter, by name and values of the labels."""
    own, series = f"127.0.0.1:{free_ports()}", {}

    def scraped():
        with suppress(OSError), urlopen(f"http://{own}/metrics") as reply:
            for family in text_string_to_metric_families(reply.read().decode()):
                series.update({(each.name, *each.labels.values()): each.value for each in family.samples})
        return bool(series)

    words = ["-redis.addr", f"redis://127.0.0.1:{port}", "-web.listen-address", own, "-redis-only-metrics"]
    with subprocess.Popen([EXPORTER, *words], stderr=subprocess.DEVNULL) as exporter:
        try:
            until(scraped, "the exporter answers")
        finally:
            exporter.terminate()
    return series


@pytest.mark.long
@pytest.mark.skipif(EXPORTER is None, reason="needs Debian's package prometheus-redis-exporter")
def test_the_exporter_the_slow_log_and_status_show_what_has_happened(cluster):
    with cluster.client(1) as client:
        for number in range(100):
            client.set(f"k{number}", "v")
            client.get(f"k{number + number % 2}")
        with pytest.raises(redis.ResponseError):
            client.swapdb(0, 1)
        paused = cluster.pid(3)
        os.kill(paused, signal.SIGSTOP)
        threading.Timer(0.4, os.kill, (paused, signal.SIGCONT)).start()
        client.execute_command("RW.AT", "all", "SET", "slow", "v")
        (entry,) = client.slowlog_get(1)
        assert entry["duration"] > 300_000 and "SET slow v (late: n3 " in str(entry["command"])
        series = exported(client.get_connection_kwargs()["port"])
    print(len(series), "series")
    assert series["redis_up",] == 1
    assert series["redis_keyspace_hits_total",] == series["redis_keyspace_misses_total",] == 50
    assert series["redis_commands_total", "get"] == 100 and series["redis_commands_duration_seconds_total", "get"] > 0
    assert series["redis_commands_rejected_calls_total", "swapdb"] == 1
    assert min(series[f"redis_net_{way}_bytes_total",] for way in ("input", "output")) > 1_000
    assert series["redis_slowlog_length",] >= 1
    assert series["redis_expired_keys_total",] == series["redis_rejected_connections_total",] == 0
    assert "SWAPDB 1" in cluster.command("status", "--port", str(cluster.port), code=None)
