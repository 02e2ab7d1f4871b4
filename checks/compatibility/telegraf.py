"""InfluxDB takes every point that Telegraf's Redis input makes of the nodes' INFO, whatever state they are in.

The input runs on both Redis ports of three nodes: when they are new, after some commands, after a backup, and while one is dead.
InfluxDB refuses a point if a field has another type than before.

telegraf_input/ is a Go program around that input and Telegraf's serializer; the rest of the agent does not run.
"""

from __future__ import annotations

import subprocess
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

from harness import go, servers
from harness.ports import free_base
from harness.trials import Parser, Trial

SOURCE = Path(__file__).parent / "telegraf_input"
CLUSTER_PORT_OFFSET = 3000
TIMEOUT_S = 30
INFLUXDB_SETTINGS = """
reporting-enabled = false  # Debian's build has this key, and others have the next one.
reporting-disabled = true
bind-address = "127.0.0.1:{rpc_port}"
meta.dir = "{directory}/meta"
data.dir = "{directory}/data"
data.wal-dir = "{directory}/wal"
monitor.store-enabled = false
http.bind-address = "127.0.0.1:{port}"
"""


class InfluxDb:
    """Is a server with one database."""

    def __init__(self, trial: Trial) -> None:
        port = free_base(2)
        self._url = f"http://127.0.0.1:{port}"
        directory = trial.directory / "influxdb"
        directory.mkdir()
        settings = INFLUXDB_SETTINGS.format(directory=directory, port=port, rpc_port=port + 1)
        (directory / "settings").write_text(settings)
        process = servers.Process(["influxd", "-config", directory / "settings"], directory / "output")
        trial.callback(process.stop)
        servers.wait_until_ready(lambda: not self._post("query", b"q=CREATE DATABASE nodes"), process, "InfluxDB")

    def write(self, points: bytes) -> str:
        """Returns the server's complaint, or "" if it has taken all points."""
        return self._post("write?db=nodes", points)

    def _post(self, path: str, body: bytes) -> str:
        try:
            with urlopen(f"{self._url}/{path}", body, TIMEOUT_S):
                return ""
        except HTTPError as error:
            return error.read().decode().strip()


def check(trial: Trial) -> None:
    program = trial.directory / "telegraf_input"
    subprocess.run([*go.GO_BUILD, "-o", program, "."], cwd=SOURCE, check=True)
    influxdb = InfluxDb(trial)
    nodes = servers.serve(trial, trial.directory)
    port = nodes[0].port
    rows = []

    def gather(state: str) -> None:
        urls = [f"tcp://127.0.0.1:{node.port + offset}" for node in nodes for offset in (0, CLUSTER_PORT_OFFSET)]
        points = subprocess.run([program, *urls], check=True, stdout=subprocess.PIPE, timeout=TIMEOUT_S).stdout
        trial.expect(points.count(b"instantaneous_ops_per_sec=") == len(urls), f"{state}: a port gave no point")
        complaint = influxdb.write(points)
        trial.expect(not complaint, f"{state}: {complaint}")
        rows.append((state, complaint or "all taken", points.count(b"\n")))

    gather("new")
    for line in ("SET k v EX 100", "INCR n", "HSET h a 1", "DEL h", "GET k"):
        servers.ask(port, *line.split())
    gather("after some commands")
    backup = [servers.RINGWISE, "backup", trial.directory / "backup", "--port", str(port)]
    subprocess.run(backup, check=True, stdout=subprocess.DEVNULL, timeout=TIMEOUT_S)
    gather("after a backup")
    nodes.pop().kill()
    servers.until(lambda: servers.takes_writes(port), "the others take writes")
    gather("with a dead member")
    trial.table("Telegraf writes to InfluxDB", ("the nodes are", "InfluxDB", "points"), rows, left=2)


if __name__ == "__main__":
    Parser(__doc__).run(check)
