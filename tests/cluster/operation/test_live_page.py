"""The live page in a browser. Screenshots stay in the directory of each test: name it with pytest's --basetemp."""

import itertools
import json
import re
import secrets
import shutil
import ssl
from base64 import b64encode
from contextlib import suppress
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
import redis
from tests.cluster.browser import Browser
from tests.cluster.conftest import Cluster, until
from tests.cluster.live_page import conflict, in_thread, inspect, overview_of, planned, rest, showing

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
        assert "start n2 on its own directory ('ringwise dev start n2')" in browser.texts("#next-step")[0]
        until(lambda: browser.texts("#hints dd")[0] != "0", "hints to wait")
        browser.screenshots(tmp_path / "down")

    cluster.command("dev", "start", "n2")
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
    document, status = planned(100, lambda number: ("east", "west")[number > 50])
    status.members[36].linked = status.members[36].answers = False
    status.attention.append("n37 does not answer")
    with showing(browser, overview_of(document, status)):
        browser.wait_for("#summary", "100 nodes in 2 data centres")
        assert len(browser.texts("#ring .node")) == 100
        assert {"east", "west"} <= {*browser.texts("#ring text")}
        assert browser.texts("#members tr")[36].startswith("n37")
        browser.wait_for("#verdict", "Needs attention: n37")
        browser.screenshots(tmp_path / "hundred")


def test_all_is_not_well_while_a_member_lacks_writes(browser):
    document, status = planned(3)
    hints = {f"hints_for_{status.members[1].id}": "50000"}
    overview = overview_of(document, status, n1=hints, n3=hints)
    with showing(browser, overview):
        browser.wait_for("#summary", "3 nodes")
        assert browser.texts("#members .pill") == ["up", "behind", "up"]
        browser.wait_for("#verdict", "Catching up: n2")
        assert browser.texts("#behind li") == ["n2 still lacks writes to about 100,000 keys."]
        overview.update(overview_of(document, status))
        browser.wait_for("#verdict", "All is well")
        assert not browser.texts("#behind")


def test_a_hot_key_keeps_the_focus_when_the_list_changes(browser):
    def hot(*keys):
        return [{"bucket": "0", "key": key, "kind": "reads", "per_second": 9} for key in keys]

    overview = {**overview_of(*planned(3)), "hot": hot("first", "second")}
    with showing(browser, overview):
        browser.wait_for("#hot", "first")
        browser.run("document.querySelector('#hot button').focus()")
        overview["hot"] = hot("third", "second", "first")
        browser.wait_for("#hot", "third")
        assert browser.texts("#hot :focus") == ["first"]


def open_at(browser, cluster, node=1):
    browser.open(f"http://127.0.0.1:{cluster.port + 999 + node}/live")
    browser.wait_for("#summary", f"seen from n{node}")


def test_keys_that_are_written_once_are_not_hot(shared, browser):
    def load(stop):
        with shared.client(1) as client:
            for number in itertools.takewhile(lambda _: not stop.wait(0.02), itertools.count()):
                pipeline = client.pipeline(transaction=False)
                for _ in range(50):
                    pipeline.get("often")
                pipeline.set(f"once:{number}", "x").execute()

    with in_thread(load):
        open_at(browser, shared)
        browser.wait_for("#hot button")
        assert browser.texts("#hot button") == ["often"]
        hot = json.loads(shared.command("hot", "--json", "--port", shared.port))
        assert [each["key"] for each in hot] == ["often"]


def test_the_inspector_shows_what_a_client_reads(shared, browser):
    with shared.client(1) as client:
        client.hset("hash", "name", HTML)
        client.pfadd("estimate", "a", "b")
        client.sadd("large", *(f"{number:0100}" for number in range(3000)))
        client.set("counter", 40)
    for node in (1, 2):
        with shared.client(node) as client:
            client.incr("counter")
    open_at(browser, shared)
    for key, kind, value in [
        ("hash", "hash", json.dumps({"name": HTML}, separators=(",", ":"))),
        ("estimate", "hyperloglog", "about 2"),
        ("large", "large collection", "a set of 3,000"),
        ("counter", "string", "42"),
    ]:
        inspect(browser, key)
        assert browser.texts("#read p") == [value, f"type {kind}"]
    assert browser.texts("#copies .value")
    inspect(browser, "absent")
    assert not browser.texts("#read p")


@pytest.mark.parametrize("change", ["SET {} newer", "DEL {}"])
def test_a_merge_is_refused_if_the_key_has_changed(shared, browser, change):
    key = f"changed-by-{change.split()[0]}"
    conflict(shared, key, "red", "blue")
    open_at(browser, shared)
    inspect(browser, key)
    with shared.client(1) as client:
        client.execute_command("RW.AT", "all", *change.format(key).split())
        present = client.get(key)
        browser.click("#siblings button")
        browser.wait_for("#key-message", "erged")
        assert client.get(key) == present
    assert browser.texts("#key-message:focus .error")[0].startswith("Not merged")
    assert browser.texts("#read .value") == ([present] if present else []) and not browser.texts("#conflict")


def test_a_merge_keeps_the_type_the_flags_and_the_time_of_expiry(shared, browser):
    conflict(shared, "kept", "red", "blue", content_type="text/csv", flags=7, ttl=1000)
    open_at(browser, shared)
    inspect(browser, "kept")
    browser.run("{const now = Date.now; Date.now = () => now() + 400_000}")  # The user takes time to decide.
    browser.click("#siblings button")
    browser.wait_for("#key-message", "Merged")
    kept = rest(shared, "GET", "kept")
    assert (kept["content_type"], kept["flags"]) == ("text/csv", 7) and 400 < kept["ttl"] <= 600


@pytest.fixture
def log_in(shared, browser):
    def as_user(name, *rules):
        with shared.client(1) as client:
            client.execute_command("ACL", "SETUSER", name, "on", ">secret", "~*", "+@all", *rules)
        login = "Basic " + b64encode(f"{name}:secret".encode()).decode()
        browser.call("Network.setExtraHTTPHeaders", headers={"Authorization": login})
        open_at(browser, shared)

    browser.call("Network.enable")
    yield as_user
    browser.open("about:blank")
    browser.call("Network.setExtraHTTPHeaders", headers={})
    browser.call("Network.disable")


def test_a_user_of_one_bucket_merges_there(shared, browser, log_in):
    conflict(shared, "cart", "red", "blue", bucket="3")
    log_in("shop", "db=3")
    inspect(browser, "cart")
    browser.type("#merged", "purple")
    browser.click("#merge button")
    until(lambda: re.search("Merged|not confirmed", browser.texts("#key-message")[0]), "the outcome")
    assert browser.texts("#key-message")[0].startswith("Merged")
    assert rest(shared, "GET", "cart", bucket="3")["value"] == "purple"


def test_an_error_stands_beside_its_button_and_what_was_typed_stays(shared, browser, log_in):
    conflict(shared, "typed", "red", "blue")
    log_in("reader", "-set")
    inspect(browser, "typed")
    browser.type("#merged", "purple")
    for button in ("#siblings .box:last-child button", "#merge button"):
        browser.click(button)
        browser.wait_for("#inspector", "no permissions")
        assert browser.texts(f"{button} + .error") == browser.texts(".error") != []
    assert all(error["entry"]["source"] == "network" for error in browser.errors)
    browser.errors.clear()

    browser.run("inspect(inspected.key, inspected.bucket)")
    assert browser.run("document.activeElement.value") == "purple"
    conflict(shared, "another", "red", "blue")
    inspect(browser, "another")
    assert browser.run("document.querySelector('#merged').value") == ""


def test_a_frozen_node_is_noticed_at_once_wherever_the_page_is_scrolled(shared, browser):
    open_at(browser, shared)
    browser.run("scrollTo(0, document.body.scrollHeight)")
    shared.pause(1)
    try:
        browser.wait_for("#lost", "no answer within 2 s", patience_s=20)
        assert browser.run("PROBE_PAUSE_MS + PROBE_TIMEOUT_MS") < 3000
        assert browser.texts("#verdict") == ["No news"] and "What you see is from" in browser.texts("#lost")[0]
        top, bottom = browser.run("(({top, bottom}) => [top, bottom])(byId('lost').getBoundingClientRect())")
        assert browser.run("scrollY") > 0 and 0 <= top < bottom <= browser.run("innerHeight")
    finally:
        shared.resume()
    browser.wait_for("#verdict", "All is well")
    assert not browser.texts("#lost")


def test_a_node_that_is_cut_off_counts_itself(shared, browser):
    shared.supervisor("partition", 3)
    try:
        open_at(browser, shared, 3)
        until(lambda: browser.texts("#members .pill") == ["no link", "no link", "cut off"], "the partition")
        assert browser.texts("#ring > text") == ["1 of 3", "nodes are in reach"]
        browser.wait_for("#verdict", "Needs attention: n3")
    finally:
        shared.supervisor("heal", 3)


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
