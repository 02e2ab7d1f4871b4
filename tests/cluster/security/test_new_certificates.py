"""Running nodes take new certificate files: on every port, and for the links that they have already."""

import ssl
import sys
from contextlib import ExitStack

from harness.servers import Process
from tests.cluster.conftest import free_base, until
from tests.cluster.served import ports
from tests.runtime.renewal import files_of, renew_with_rsa, trust

IMPATIENT = "import ringwise.runtime.credentials as s, ringwise.cli as c; s.CERTIFICATE_CHECK_S = 0.1; c.main()"


def test_running_nodes_follow_their_certificate_files(tmp_path, monkeypatch):
    def serve(authority, base, *options):
        files = zip(("cert", "key", "ca"), files_of(authority, tmp_path / authority), strict=True)
        options += (*ports(base), f"--data-dir={tmp_path / authority}/data", *(f"--tls-{n}={f}" for n, f in files))
        process = Process([sys.executable, "-c", IMPATIENT, "serve", *options], tmp_path / f"{authority}.log")
        stack.callback(process.stop)
        until(lambda: " ready " in process.log.read_text(), "the node to start")
        return process.log.read_text

    def since_removal():
        return log().partition("authority_removed")[2]

    with ExitStack() as stack:
        base = free_base(1)
        log = serve("ours", base)
        # Only the link of the join is sure to last. Any other is dialled again if a disk mark overtakes its Hello (T9).
        joined = serve("theirs", free_base(1), "--join", f"127.0.0.1:{base + 2000}")
        until(lambda: "link_up" in log(), "a link")

        renew_with_rsa(tmp_path / "ours", monkeypatch)
        until(lambda: "certificate_renewed" in log(), "the reload")
        for port in (base, base + 1000, base + 3000):
            assert ssl.get_server_certificate(("127.0.0.1", port)) == (tmp_path / "ours/node.pem").read_text()
        assert "link_down" not in joined() and "authority_removed" not in log()

        trust(tmp_path / "ours/trusted.pem", "ours")
        until(lambda: "link_down" in joined() and "peer_refused" in joined(), "the link to be refused")
        until(lambda: "peer_refused" in since_removal(), "the refusal to be reported")
        assert "link_up" not in since_removal() and joined().count("link_up") == 1
        trust(tmp_path / "ours/trusted.pem", "ours", "theirs")
        until(lambda: "link_up" in since_removal() and joined().count("link_up") > 1, "new links")
