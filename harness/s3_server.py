"""A real S3 server on loopback, and a proxy before it that counts uploaded bytes and can hold a request back."""

from __future__ import annotations

import json
import os
import re
import signal
import socket
from contextlib import ExitStack, suppress
from pathlib import Path
from socketserver import BaseRequestHandler, ThreadingTCPServer
from threading import Event, Lock, Thread
from typing import Any

from harness.ports import free_ports
from harness.servers import BenchmarkError, Process, wait_until_ready

WEED = Path(__file__).parents[1] / "build" / "seaweedfs" / "bin" / "weed"
BUCKET, REGION, KEY, SECRET = "vault", "us-east-1", "ringwise", "not-a-secret"
PIECE_BYTES = 1 << 20


def variables_for(port: int) -> dict[str, str]:
    """Returns an environment in which a command uses this port and these keys, and looks for no others."""
    kept = {name: value for name, value in os.environ.items() if not re.match(r"(?i)AWS_|.*_proxy$", name)}
    return kept | {
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}",
        "AWS_ACCESS_KEY_ID": KEY,
        "AWS_SECRET_ACCESS_KEY": SECRET,
        "AWS_REGION": REGION,
        "AWS_EC2_METADATA_DISABLED": "true",
    }


def start_s3(stack: ExitStack, directory: Path) -> tuple[int, Any]:
    """Starts SeaweedFS with the bucket BUCKET. Returns its port, and a client of boto3."""
    import boto3  # It takes long to import.
    from botocore.config import Config
    from botocore.exceptions import BotoCoreError, ClientError

    if not WEED.exists():
        raise BenchmarkError("SeaweedFS is not installed; run scripts/install-seaweedfs")
    directory.mkdir(parents=True)
    identity = {"name": KEY, "credentials": [{"accessKey": KEY, "secretKey": SECRET}], "actions": ["Admin"]}
    (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    listeners = [f"{part}.port{kind}" for part in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")]
    port = free_ports(range(len(listeners)))
    options = [
        *("ip=127.0.0.1", "ip.bind=127.0.0.1", "master.peers=none", "master.telemetry=false", f"dir={directory}"),
        *("s3", "s3.config=s3.json", "s3.port.iceberg=0", "s3.localSocket=s3.sock", "filer.localSocket=filer.sock"),
        *("master.volumeSizeLimitMB=1024", "volume.max=100", "volume.preStopSeconds=0"),
        *(f"{name}={port + offset}" for offset, name in enumerate(listeners)),
    ]
    process = Process([WEED, "server", *(f"-{each}" for each in options)], directory / "output", directory)
    stack.callback(process.end, signal.SIGKILL)  # Its data are not needed any more.
    client = boto3.client(
        "s3",
        REGION,
        endpoint_url=f"http://127.0.0.1:{port}",
        aws_access_key_id=KEY,
        aws_secret_access_key=SECRET,
        config=Config(proxies={}, retries={"total_max_attempts": 1}),
    )
    stack.callback(client.close)

    def takes_objects() -> bool:
        with suppress(BotoCoreError, ClientError):  # It is still starting.
            if not client.list_buckets()["Buckets"]:
                client.create_bucket(Bucket=BUCKET)
            client.put_object(Bucket=BUCKET, Key="ready", Body=bytes(100_000))
            return True
        return False

    wait_until_ready(takes_objects, process, "SeaweedFS")
    return port, client


class Hold:
    """Stops the first request that matches the pattern, after `passed` such requests."""

    def __init__(self, pattern: bytes, passed: int = 0) -> None:
        self.pattern, self.passed = re.compile(pattern, re.DOTALL), passed
        self.reached, self.released = Event(), Event()
        self.drops = False  # If it is set before `released`, the request never arrives.


class Proxy(ThreadingTCPServer):
    """Passes connections on to a port of this machine, until the stack ends."""

    daemon_threads = True
    request_queue_size = 64

    def __init__(self, stack: ExitStack, target: int) -> None:
        super().__init__(("127.0.0.1", 0), _Relay)
        self.port, self.target = self.server_address[1], target
        self.sent_bytes = 0  # These came from clients, with all headers.
        self.hold: Hold | None = None
        self._lock = Lock()
        stack.enter_context(self)
        Thread(target=self.serve_forever, args=[0.05], daemon=True).start()
        stack.callback(self.shutdown)

    def admits(self, data: bytes) -> bool:
        """Waits while these bytes of a client are held, and returns whether they go on."""
        with self._lock:
            self.sent_bytes += len(data)
            if (hold := self.hold) is None or not hold.pattern.match(data):
                return True
            hold.passed -= 1
            if hold.passed >= 0:
                return True
            self.hold = None
        hold.reached.set()
        hold.released.wait()
        return not hold.drops


class _Relay(BaseRequestHandler):
    server: Proxy

    def handle(self) -> None:
        with socket.create_connection(("127.0.0.1", self.server.target)) as store:
            for each in (store, self.request):
                each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            replies = Thread(target=self._pass_on, args=[store, self.request], daemon=True)
            replies.start()
            self._pass_on(self.request, store)
            replies.join()

    def _pass_on(self, source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):  # A client was killed.
            while (data := source.recv(PIECE_BYTES)) and (target is self.request or self.server.admits(data)):
                target.sendall(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)
