"""How the commands treat a store that is busy, and settings that are wrong."""

import os
import time
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import obstore.store
import pytest
from tests.admin.mock_s3 import use_store_at

from ringwise.admin import object_store
from ringwise.admin.object_store import ObjectStore, StoreError

URL = "s3://vault/backups"
CUT, STALLED, SILENT = "cut", "stalled", "silent"


class EmptyStore(BaseHTTPRequestHandler):
    def answer(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        body = b"<Result><UploadId>1</UploadId><ETag>1</ETag></Result>"
        status = self.server.statuses.pop() if self.server.statuses else 200
        self.server.requests.append(f"{self.command} {self.path}")
        if status == SILENT:
            self.rfile.read()  # until the client gives up
            return
        self.send_response(200 if status in (CUT, STALLED) else status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", "1")
        self.end_headers()
        self.wfile.write(body[:10] if status in (CUT, STALLED) else body)
        if status == STALLED:
            self.rfile.read()

    do_GET = do_PUT = do_POST = do_DELETE = answer  # noqa: N815


@pytest.fixture(autouse=True)
def server(monkeypatch):
    """It first answers with its `statuses`. Clients pause for only a few milliseconds."""
    real, pauses = (
        obstore.store.S3Store,
        {"init_backoff": timedelta(seconds=0.001), "max_backoff": timedelta(seconds=0.003)},
    )

    def hasty(bucket, retry_config, **options):
        return real(bucket, retry_config={**retry_config, "backoff": pauses}, **options)

    monkeypatch.setattr(obstore.store, "S3Store", hasty)
    monkeypatch.setattr(object_store, "PAUSE_S_MIN", 0.001)
    with ThreadingHTTPServer(("127.0.0.1", 0), EmptyStore) as server:
        server.statuses, server.requests = [], []
        use_store_at(monkeypatch, server.server_port)
        Thread(target=server.serve_forever, args=[0.01]).start()
        yield server
        server.shutdown()


@pytest.mark.parametrize("status", [429, 500, 503])
def test_a_busy_store_is_asked_until_it_serves(server, status):
    server.statuses, warnings = [status] * 20, []
    store = ObjectStore(URL, warnings.append)
    assert store.objects() == {} and "trying again for up to 180 s" in warnings[0]
    server.statuses = [status] * 20
    with store.upload("20260101-000000.000.tar", 5) as stream:
        stream.write(b"files")
    assert not server.statuses


@pytest.mark.parametrize("fault", [CUT, STALLED, SILENT])
def test_a_listing_that_breaks_off_is_repeated(server, monkeypatch, fault):
    monkeypatch.setattr(object_store, "SILENCE_S", 0.05)
    store = ObjectStore(URL, print)
    for _ in ("the first listing", "a later one"):
        server.statuses = [fault]
        assert store.objects() == {} and not server.statuses


def test_silent_writes_and_deletions_are_repeated(server, monkeypatch):
    monkeypatch.setattr(object_store, "SILENCE_S", 0.05)
    store = ObjectStore(URL, print)
    server.statuses = [200, SILENT, 200, SILENT]
    store.write("a", b"1")
    store.remove(["a"])
    assert [*dict.fromkeys(server.requests)] == ["PUT /vault/backups/a", "DELETE /vault/backups/a"]
    assert not server.statuses
    server.statuses = [SILENT, 200]  # The upload begins, and its part gets no answer.
    with store.upload("b", 5) as stream:
        stream.write(b"files")
    assert not server.statuses


def test_listings_that_always_break_off_end_in_an_error(server, monkeypatch):
    monkeypatch.setattr(object_store, "PATIENCE_S", 0.05)
    server.statuses = [CUT] * 1_000
    with pytest.raises(StoreError, match=r"break off$"):
        ObjectStore(URL, print).objects()


def test_only_time_ends_the_tries_and_the_credentials_get_no_blame(server, monkeypatch):
    monkeypatch.setattr(object_store, "PATIENCE_S", 0.3)
    server.statuses, began_s = [503] * 10_000, time.monotonic()
    with pytest.raises(StoreError, match=r"keeps answering 503 Service Unavailable$"):
        ObjectStore(URL, print).objects()
    assert time.monotonic() - began_s >= 0.3


def test_nobody_waits_for_wrong_credentials_or_a_wrong_address(server):
    server.statuses = [403]
    with pytest.raises(StoreError, match="AWS_ACCESS_KEY_ID"):
        ObjectStore(URL, pytest.fail).objects()
    server.shutdown()
    server.server_close()
    with pytest.raises(StoreError, match="AWS_ENDPOINT_URL"):
        ObjectStore(URL, pytest.fail).objects()


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("AWS_ENDPOINT_URL", "127.0.0.1:{}"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:{}/a b"),
        ("AWS_ENDPOINT_URL_S3", "http://127.0.0.1:{}00"),
        ("AWS_ACCESS_KEY_ID", "hush\n"),
        ("AWS_SECRET_ACCESS_KEY", "hush\r\n"),
        ("AWS_SESSION_TOKEN", "hush\nhush"),
        ("AWS_REGION", "us-east-1 "),
    ],
)
def test_a_wrong_variable_is_named_before_any_request(server, monkeypatch, name, value):
    monkeypatch.setenv(name, value.format(server.server_port))
    with pytest.raises(StoreError, match=f"^{name} ") as error:
        ObjectStore(URL, print)
    assert "hush" not in str(error.value)


def test_the_endpoint_for_s3_wins_and_a_profile_gets_a_warning(server, monkeypatch):
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", os.environ["AWS_ENDPOINT_URL"])
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"https://127.0.0.1:{server.server_port}")
    monkeypatch.setenv("AWS_PROFILE", "backups")
    assert ObjectStore(URL, (warnings := []).append).objects() == {}
    assert "AWS_PROFILE is ignored" in warnings[0]
