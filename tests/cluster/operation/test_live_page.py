"""The live page in a browser. Screenshots stay in the directory of each test: name it with pytest's --basetemp."""

import itertools
import json
import secrets
import shutil
import ssl
import time
from base64 import b64encode
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
import redis
from tests.cluster.browser import Browser
from tests.cluster.conftest import Cluster, until
from tests.cluster.live_page import conflict, in_thread, inspect

from ringwise.admin.cluster_status import ClusterStatus, MemberStatus
from ringwise.admin.overview import described
from ringwise.core.cluster.change_preview import count_slots
from ringwise.core.cluster.document import Member
from ringwise.core.cluster.document_changes import first_document, with_planned_table
from ringwise.server.http import live

pytestmark = pytest.mark.long

HTML = '<img src=x onerror="window.ran=1"><b>'


@pytest.fixture(scope="module")
def chromium():
    if shutil.which("chromium") is None:
        pytest.skip("not on this machine: chromium")
    browser = Browser()
    yield browser
    browser.close()


@pytest.fixture
def browser(chromium):
    yield chromium
    chromium.open("about:blank")
    errors, chromium.errors = chromium.errors, []
    assert not errors


@pytest.mark.usefixtures("usual_pauses")
def test_the_page_follows_the_cluster(cluster, browser, tmp_path):
    def load(stop):
        with cluster.client(1) as client:
            for number in itertools.takewhile(lambda _: not stop.wait(0.01), itertools.count()):
                client.set(f"session:{number % 500}", "x", ex=600)
                client.get(("config:flags", "user:17", "config:flags", "cart:ada")[number % 4])
                client.get("config:flags")

    browser.open(f"http://127.0.0.1:{cluster.port + 1000}/live")
    browser.wait_for("#verdict", "All is well")
    assert browser.texts("#ring .node text") == ["n1", "n2", "n3"]

    with in_thread(load), cluster.client(1) as client:
        browser.wait_for("#hot", "config:flags")
        conflict(cluster, HTML, HTML, "plain")
        inspect(browser, HTML)
        browser.wait_for("#key-message", f"{HTML} lies in slot")
        assert sorted(browser.texts("#siblings .value")) == [HTML, "plain"]
        assert browser.run("document.images.length === 0 && window.ran === undefined")
        older = browser.texts("#siblings .value")[1]
        browser.click("#siblings .box:last-child button")
        browser.wait_for("#key-message", "It has one value")
        assert client.get(HTML) == older

        conflict(cluster, "cart:ada", "milk, eggs", "milk, bread")
        inspect(browser, "cart:ada")
        browser.wait_for("#key-message", "It has 2 siblings")
        assert browser.texts("#copies .box code") == ["n1:2 n3:1"] * 3
        browser.wait_for("#rates-legend", "reads")
        browser.run("new Promise(done => setInterval(() => samples.length > 12 && done(), 200))")
        assert browser.run("samples.some(sample => sample.read > sample.write && sample.write > 0 && sample.p99 > 0)")
        browser.screenshots(tmp_path / "conflict")
        browser.type("#merged", "milk, eggs, bread")
        browser.click("#merge button")
        browser.wait_for("#key-message", "It has one value")
        assert client.get("cart:ada") == "milk, eggs, bread"
        assert not browser.texts("#conflict")

        cluster.kill(2)
        browser.wait_for('#members [data-member="n2"]', "down", patience_s=10)
        assert browser.texts("#ring .node.away text") == ["n2"]
        assert any("n2 does not answer" in line for line in browser.texts("#remedies li"))
        assert browser.texts("#next-step")[0].startswith("Next step: start n2 on its own directory")
        until(lambda: browser.texts("#hints dd")[0] != "0", "hints to wait")
        browser.screenshots(tmp_path / "down")

    cluster.command("dev", "start", "2")
    browser.wait_for("#verdict", "All is well")
    until(lambda: browser.texts("#hints dd")[1] != "0", "hints to be handed over")
    until(lambda: browser.texts("#repair dd")[0] != "0", "a round of repair")
    cluster.command("pace", "20", "--port", str(cluster.port))
    cluster.command("dev", "add")
    browser.wait_for("#change", "n4 joins")
    browser.wait_for("#ring .flow")
    assert browser.texts("#ring .moving")
    browser.screenshots(tmp_path / "join")
    cluster.command("pace", "100000", "--port", str(cluster.port))
    browser.wait_for("#verdict", "All is well")
    assert all("75%" in row for row in browser.texts("#members tr"))
    assert browser.texts("#ring .node text") == ["n1", "n2", "n3", "n4"]
    assert all(text in " ".join(browser.texts("#rates .event")) for text in ("n4 joins", "slots move", "moves end"))

    assert not browser.errors
    cluster.kill(1)
    browser.wait_for("#lost", "n1 does not tell")
    browser.click("#lost a")
    browser.wait_for("#summary", "seen from n2")
    assert all(error["entry"]["source"] == "network" for error in browser.errors)
    browser.errors.clear()


def test_the_page_says_what_clients_can_still_do(cluster, browser, tmp_path):
    def load(stop):
        with cluster.client(1) as client:
            while not stop.wait(0.01):
                with suppress(redis.ResponseError):  # the page counts them
                    client.set("k1", "x")
                    client.get("k1")

    def places():
        return browser.run(
            "[...document.querySelectorAll('#members td')].map(cell => [cell.parentNode.dataset.member, "
            "cell.getBoundingClientRect().x, cell.getBoundingClientRect().y])"
        )

    with cluster.client(1) as client:
        client.mset({f"k{number}": "x" for number in range(40)})
    browser.open(f"http://127.0.0.1:{cluster.port + 1000}/live")
    browser.wait_for("#verdict", "All is well")
    assert "Clients can read and write all keys." in browser.texts("header")[0]
    assert browser.texts("#members .address") == [f"127.0.0.1:{cluster.port + each}" for each in range(3)]
    until(lambda: browser.texts("#members .keys") == ["40"] * 3, "the keys of each member")
    before = places()
    with in_thread(load):
        until(lambda: browser.run("samples.length > 1 && samples.at(-1).read > 0"), "the load to be plotted")
        assert browser.texts("#members .errors") == ["0"] * 3
        assert browser.run("[...document.querySelectorAll('td')].every(cell => cell.scrollWidth <= cell.clientWidth)")
        browser.screenshots(tmp_path / "healthy")

        cluster.kill(2)
        browser.wait_for("#levels", "Requests at level all are refused.")
        browser.wait_for("#rates .event", "n2 down")
        assert browser.texts("#clients.good") == ["Clients can read and write all keys."]
        assert places() == before
        browser.screenshots(tmp_path / "one-dead")

        cluster.kill(3)
        browser.wait_for("#clients", "Clients can read and write all keys, but only at level one.")
        browser.wait_for("#latencies .event", "n3 down")
        browser.wait_for('#members [data-member="n1"] .errors.bad')
        assert browser.run("samples.at(-1).errors > 0") and places() == before
        browser.screenshots(tmp_path / "two-dead")

        cluster.command("dev", "start", "2")
        browser.wait_for("#clients.good")
        browser.wait_for("#rates .event", "n2 up")


def test_a_hundred_nodes_fit_on_the_page(browser, tmp_path):
    """The planner computes the topology; no node runs."""
    members = [
        Member(f"n{n}", n.to_bytes(6), f"10.0.0.{n}", 9379, 7379, 8379, dc=("east", "west")[n > 50])
        for n in range(1, 101)
    ]
    document = with_planned_table(first_document(b"c" * 16, members[0]), members)
    slots, _ = count_slots(document)
    states = [
        MemberStatus(
            each.name, each.host, each.host, 9379, linked=each.name != "n37", answers=each.name != "n37",
            name=each.name,
            datacenter=each.dc, slots=slots[each.id], version="0.3.0",
        )
        for each in members
    ]  # fmt: skip
    status = ClusterStatus("c", 1, True, 6, 0, slots[members[36].id], states, ["n37 does not answer"])
    overview = {**described(document, status, {each.id: {} for each in states}), "node": "n1", "hot": []}
    overview["clients"] = {"tone": "good", "text": "Clients can read and write all keys.", "details": ""}

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            is_page = self.path == "/live"
            self.send_response(200)
            for name, value in (live.HEADERS | {"Content-Type": "text/html"}).items() if is_page else ():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(live.PAGE if is_page else json.dumps({**overview, "time_ms": time.time() * 1000}).encode())

    def serve(stop):
        while not stop.is_set():
            server.handle_request()

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.timeout = 0.1
        with in_thread(serve):
            browser.open(f"http://127.0.0.1:{server.server_port}/live")
            browser.wait_for("#summary", "100 nodes in 2 data centres")
            assert len(browser.texts("#ring .node")) == 100
            assert {"east", "west"} <= {*browser.texts("#ring text")}
            assert browser.texts("#members tr")[36].startswith("n37")
            assert browser.texts("#verdict") == ["Needs attention: n37"]
            browser.screenshots(tmp_path / "hundred")
            browser.open("about:blank")


def test_the_page_needs_the_password_and_asks_the_members_by_tls(tmp_path):
    password = secrets.token_hex()
    (tmp_path / "password").write_text(password)
    (tmp_path / "admin").write_text(secrets.token_hex())
    tls = ("--tls-cert", "certs/node.pem", "--tls-key", "certs/node-key.pem", "--tls-ca", "certs/ca.pem")
    cluster = Cluster(tmp_path, "--password-file", "password", "--admin-password-file", "admin", *tls, nodes=2)
    cluster.command("certs", "certs")
    context = ssl.create_default_context(cafile=tmp_path / "certs" / "ca.pem")
    url = f"https://127.0.0.1:{cluster.port + 1000}"
    try:
        cluster.start()
        for route in live.LIVE_ROUTES:
            with pytest.raises(HTTPError, match="401") as refused:
                urlopen(url + route.path, context=context)
            refused.value.close()
        login = {"Authorization": "Basic " + b64encode(f"default:{password}".encode()).decode()}
        with urlopen(Request(url + "/live/cluster", headers=login), context=context) as answer:
            assert [(each["state"], each["slots"]) for each in json.load(answer)["members"]] == [("up", 16384)] * 2
    finally:
        cluster.abandon()
