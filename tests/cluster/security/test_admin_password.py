"""A cluster with an admin password, by the command line, the Python client and HTTP (P3)."""

import urllib.request

import pytest
from tests.cluster.backup_commands import ringwise
from tests.cluster.conftest import Cluster

from ringwise.client import Client

pytestmark = pytest.mark.long


@pytest.mark.parametrize("applications", [["--password-file", "app"], []], ids=["with a password", "without one"])
def test_only_admins_change_the_cluster(tmp_path, monkeypatch, applications):
    monkeypatch.chdir(tmp_path)
    for name in ("app", "admin"):
        (tmp_path / name).write_text(f"{name}-secret\n")
    cluster = Cluster(tmp_path, *applications, "--admin-password-file", "admin", "--replicas", "1", nodes=2)
    as_app, as_admin = ([*login, "--port", cluster.port] for login in (applications, ["--password-file", "admin"]))
    try:
        cluster.start()
        for password in ("app-secret" if applications else None, "admin-secret"):
            with Client(f"127.0.0.1:{cluster.port}", password=password) as client:
                client.put("k", b"v")
            headers = {"Authorization": f"Bearer {password}"} if password else {}
            request = urllib.request.Request(f"http://127.0.0.1:{cluster.port + 1000}/api/v1/kv/k?raw", headers=headers)
            with urllib.request.urlopen(request) as answer:
                assert answer.read() == b"v"
        ringwise("status", *as_app)
        for command in (
            ["bucket", "create", "carts"],
            ["backup", "--download", "vault"],
            ["compact"],
            ["undo", "--list"],
            ["pace", "9000"],
        ):
            assert "needs the admin password" in ringwise(*command, *as_app, code=1)
            ringwise(*command, *as_admin)
        assert "needs the admin password" in ringwise("leave", "n2", *as_app, code=1)
        assert "has left" in cluster.command("dev", "remove", "2")
    finally:
        cluster.abandon()
