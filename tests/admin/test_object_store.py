"""How the commands treat a store that is busy, and settings that are wrong."""

import base64
import hashlib
import json
import os
import ssl
import time
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import obstore.store
import pytest
from tests.admin.mock_s3 import use_store_at
from tests.runtime import certificates

from ringwise.admin import object_store
from ringwise.admin.object_store import ObjectStore, StoreError

URL = "s3://vault/backups"
CUT, STALLED, SILENT, TIMED_OUT, LATE = "cut", "stalled", "silent", "timed out", "late"
LARGE = bytes(300_000)
KEYS = {"AccessKeyId": "test", "SecretAccessKey": "test", "Token": "test", "Expiration": "2100-01-01T00:00:00Z"}


class EmptyStore(BaseHTTPRequestHandler):
    def answer(self):
        content = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        body = b"<Result><UploadId>1</UploadId><ETag>1</ETag></Result>"
        status = self.server.statuses.pop() if self.server.statuses else 200
        self.server.requests.append(f"{self.command} {self.path}")
        if self.command == "PUT":
            self.server.stored.append((content, self.headers["x-amz-checksum-sha256"]))
        if self.path == "/credentials":
            body = json.dumps(KEYS).encode()
        if status == TIMED_OUT:
            status, body = 400, b"<Error><Code>RequestTimeout</Code></Error>"
        if status == LATE:
            time.sleep(2 * object_store.PATIENCE_S)
            status = 500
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
        server.statuses, server.requests, server.stored = [], [], []
        use_store_at(monkeypatch, server.server_port)
        Thread(target=server.serve_forever, args=[0.01]).start()
        yield server
        server.shutdown()


def upload(store, content):
    return store.upload("a", len(content), lambda stream: stream.write(content))


@pytest.mark.parametrize("status", [429, 500, 503])
def test_a_busy_store_is_asked_until_it_serves(server, status):
    server.statuses, warnings = [status] * 20, []
    store = ObjectStore(URL, warnings.append)
    assert store.objects() == {} and "trying again for up to 180 s" in warnings[0]
    server.statuses = [status] * 20
    upload(store, b"files")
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
    monkeypatch.setattr(object_store, "PART_BYTES_MIN", 3)
    server.statuses = [SILENT, 200]  # The upload begins, and a part gets no answer.
    upload(store, b"files")
    assert not server.statuses


def test_a_write_is_repeated_after_a_request_timeout(server):
    server.statuses = [TIMED_OUT]
    ObjectStore(URL, pytest.fail).write("a", b"1")
    assert [content for content, _ in server.stored] == [b"1", b"1"]


def test_an_upload_that_always_times_out_ends_in_an_error(server):
    server.statuses, warnings = [TIMED_OUT] * 100, []
    with pytest.raises(StoreError, match=r"answers RequestTimeout$"):
        upload(ObjectStore(URL, warnings.append), b"files")
    assert len(server.stored) == len(warnings) + 1 == object_store.UPLOAD_TRIES


def test_the_time_in_which_a_request_sends_uses_up_no_patience(server, monkeypatch):
    monkeypatch.setattr(object_store, "PATIENCE_S", 0.01)
    server.statuses = [LATE]
    ObjectStore(URL, pytest.fail).write("a", LARGE)
    assert len(server.stored) == 2


def test_a_write_has_a_checksum_unless_the_store_is_said_to_refuse_it(server, monkeypatch):
    ObjectStore(URL, pytest.fail).write("a", b"1")
    monkeypatch.setenv("AWS_REQUEST_CHECKSUM_CALCULATION", "WHEN_REQUIRED")
    ObjectStore(URL, pytest.fail).write("a", b"2")
    assert server.stored == [(b"1", base64.b64encode(hashlib.sha256(b"1").digest()).decode()), (b"2", None)]


def test_further_files_fetch_no_credentials(server, monkeypatch, tmp_path):
    (token := tmp_path / "token").write_text("test")
    monkeypatch.setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", f"{os.environ['AWS_ENDPOINT_URL']}/credentials")
    monkeypatch.setenv("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", str(token))
    monkeypatch.setenv("AWS_METADATA_ENDPOINT", os.environ["AWS_ENDPOINT_URL"])  # Even a mistake stays on loopback.
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
    store = ObjectStore(URL, pytest.fail)
    for size in range(1, 4):
        store.write("small", bytes(size))
        store.write("large", LARGE + bytes(size))
    assert server.requests.count("GET /credentials") == 2
    upload(store, b"small")
    upload(store, LARGE)
    assert server.requests.count("GET /credentials") == 2


def test_a_private_authority_is_trusted_if_the_variable_names_it(server, monkeypatch):
    files = certificates.directory("ours")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files / "node.pem", files / "node-key.pem")
    accept = server.get_request
    server.get_request = lambda: (context.wrap_socket(accept()[0], server_side=True), ("127.0.0.1", 0))
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"https://127.0.0.1:{server.server_port}")
    monkeypatch.setenv("AWS_CA_BUNDLE", str(files / "ca.pem"))
    assert ObjectStore(URL, pytest.fail).objects() == {}
    monkeypatch.delenv("AWS_CA_BUNDLE")
    with pytest.raises(StoreError, match="not trusted; set AWS_CA_BUNDLE"):
        ObjectStore(URL, pytest.fail).objects()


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
        ("AWS_CA_BUNDLE", "missing.pem"),
        pytest.param("AWS_CA_BUNDLE", __file__, id="AWS_CA_BUNDLE-no-certificates"),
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
