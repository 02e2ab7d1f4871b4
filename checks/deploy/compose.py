"""The services of deploy/compose.yaml, without a container engine: clients reach all nodes through the published ports.

    python -m checks.deploy.compose [--logs DIRECTORY]

It needs root, and scripts/deploy-tools. `docker-compose config` reads the file. Each service then runs on a machine of
harness/machines.py, with its command, variables, volume, secret and health check. Threads stand in for the port mapping.
"""

from __future__ import annotations

import argparse
import json
import select
import socket
import socketserver
import sys
import threading
import urllib.request
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import redis
from harness import machines
from harness.machines import TOOLS, Machine, Site, check, run
from harness.servers import run_to_the_end, until

from checks.deploy.deployed_writer import PATIENCE_S, Address, DeployedWriter

PASSWORD = "correct horse"


def publish(stack: ExitStack, outer: tuple[str, int], inner: tuple[str, int]) -> None:
    class Relay(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with suppress(OSError), socket.create_connection(inner) as node:  # the client sees its connection end
                other = {node: self.request, self.request: node}
                while data := (source := select.select([*other], [], [])[0][0]).recv(65536):
                    other[source].sendall(data)

    server = stack.enter_context(socketserver.ThreadingTCPServer(outer, Relay))
    server.daemon_threads = True
    threading.Thread(target=server.serve_forever, daemon=True).start()
    stack.callback(server.shutdown)


def check_clients(status: dict[str, Any], published: dict[int, list[Address]], keys: list[str]) -> None:
    """Raises BenchmarkError unless `ringwise status`, a cluster client and the live page reach all nodes.

    `published` has the outer addresses for each port of a node, and `keys` are some that exist.
    """
    told = {member["address"] for member in status["members"] if member["answers"]}
    check(told == {f"{host}:{port}" for host, port in published[7379]}, f"status has the published ports: {told}")
    with redis.RedisCluster(*published[10379][0], password=PASSWORD) as client:
        check({(each.host, each.port) for each in client.get_nodes()} == {*published[10379]}, "the map has them")
        check(all(client.get(each) for each in keys), "a cluster client reads")
    host, port = published[8379][1]
    request = urllib.request.Request(
        f"http://{host}:{port}/live/cluster", headers={"Authorization": f"Bearer {PASSWORD}"}
    )
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=30) as answer:
        check([each["answers"] for each in json.load(answer)["members"]] == [True] * 3, "the live page sees all")


def work(options: argparse.Namespace) -> None:
    if not options.installed:
        machines.install()
    file = machines.ROOT / "deploy" / "compose.yaml"
    config = run(TOOLS / "docker-compose", "-f", file, "--profile=commands", "config", "--format=json")
    services = json.loads(config)["services"]
    commands = services.pop("ringwise")
    with ExitStack() as stack:
        site = Site(stack, options.logs)
        secrets = {"/run/secrets": site.volume({"password": PASSWORD.encode()})}
        nodes = {name: Machine(site, name, number) for number, name in enumerate(services, 1)}
        site.set_names({name: machine.address for name, machine in nodes.items()})
        published: dict[int, list[tuple[str, int]]] = {}
        for name, service in services.items():
            machine = nodes[name]
            machine.variables = {**machines.image_variables(), **service["environment"]}
            machine.mounts = {**secrets, **{each["target"]: site.volume() for each in service["volumes"]}}
            for port in service["ports"]:
                outer = port["host_ip"], int(port["published"])
                publish(stack, outer, (machine.address, port["target"]))
                published.setdefault(port["target"], []).append(outer)
            machine.start(["ringwise", *service["command"]])
        for machine in nodes.values():
            until(lambda machine=machine: " ready " in machine.log(), f"{machine.name} is ready", PATIENCE_S)
        writer = DeployedWriter(stack, lambda: published[7379], password=PASSWORD)
        print(f"up       {writer.verify()}", flush=True)
        for name, service in services.items():
            nodes[name].run(*service["healthcheck"]["test"][1:])

        variables = {**machines.image_variables(), **commands["environment"]}
        status = json.loads(run(*site.as_user(["ringwise", "status", "--json"], variables, secrets)))
        check_clients(status, published, writer.acknowledged[:20])
        print("clients  the health checks, status, a cluster client and the live page reach all nodes")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--logs", type=Path)
    parser.add_argument("--installed", action="store_true", help="use the installation of the last run")
    options = parser.parse_args()
    return run_to_the_end(lambda: work(options))


if __name__ == "__main__":
    sys.exit(main())
