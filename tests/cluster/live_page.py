"""Scenes on the live page. `python -m tests.cluster.live_page docs/live-page.png` takes the README's picture anew."""

import json
import random
import sys
import tempfile
import threading
import time
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import quote
from urllib.request import Request, urlopen

from ringwise.admin.cluster_status import ClusterStatus, MemberStatus
from ringwise.admin.overview import described
from ringwise.core.cluster.change_preview import count_slots
from ringwise.core.cluster.document import Member
from ringwise.core.cluster.document_changes import first_document, with_planned_table
from ringwise.server.http import live

from .browser import WIDTHS, Browser
from .conftest import Cluster


@contextmanager
def in_thread(work):
    stop = threading.Event()
    thread = threading.Thread(target=work, args=(stop,))
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def inspect(browser, key):
    browser.type("#key", key)
    browser.click("#inspect button")
    browser.wait_for("#key-message", f"{key} lies in slot")


def rest(cluster, method, key, body=None, bucket="0", node=1):
    url = f"http://127.0.0.1:{cluster.port + 999 + node}/api/v1/buckets/{bucket}/kv/{quote(key, '')}"
    data = body and json.dumps(body).encode()
    with urlopen(
        Request(url, data, {"Content-Type": "application/json", "Consistency": "all"}, method=method)
    ) as answer:
        return json.load(answer)


def conflict(cluster, key, *values, bucket="0", **more):
    """Two writers that have read the same version."""
    context = rest(cluster, "PUT", key, {"value": ""}, bucket)["context"]
    for node, value in zip((1, 3), values, strict=True):
        rest(cluster, "PUT", key, {"value": value, "context": context, **more}, bucket, node)


def planned(count, datacenter_of=lambda _: ""):
    """Returns the topology and the status of a healthy cluster. The planner computes them; no node runs."""
    members = [
        Member(f"n{n}", n.to_bytes(6), f"10.0.0.{n}", 9379, 7379, 8379, dc=datacenter_of(n))
        for n in range(1, count + 1)
    ]
    document = with_planned_table(first_document(b"c" * 16, members[0]), members)
    slots, _ = count_slots(document)
    states = [
        MemberStatus(
            each.id.hex(), each.host, each.host, 9379, linked=True, answers=True, name=each.name,
            datacenter=each.dc, slots=slots[each.id], version="0.3.0",
        )
        for each in members
    ]  # fmt: skip
    return document, ClusterStatus("c", 1, True, 3, 0, 0, states, [])


def overview_of(document, status, **infos):
    """`infos` has fields of INFO, by the name of a member."""
    clients = {"tone": "good", "text": "Clients can read and write all keys.", "details": ""}
    fields = described(document, status, {each.id: infos.get(each.name, {}) for each in status.members})
    return {**fields, "node": "n1", "hot": [], "clients": clients}


@contextmanager
def showing(browser, overview):
    """Opens the page at a server that answers with this dict, as it is at the time."""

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
            yield
            browser.open("about:blank")


def take_picture(file):
    """After a minute of light load, which fills the plots. They show the latencies of this machine."""

    def load(stop):
        with cluster.client(1) as first, cluster.client(2) as second, cluster.client(3) as third:
            while not stop.wait(0.002):
                client = random.choice((first, second, third))
                client.set(f"session:{random.randrange(5000)}", "x" * 100, ex=600)
                for _ in range(3):
                    client.get(f"session:{random.randrange(5000)}")

    with ExitStack() as stack:
        cluster = Cluster(Path(stack.enter_context(tempfile.TemporaryDirectory())))
        stack.callback(cluster.abandon)
        cluster.start()
        browser = Browser()
        stack.callback(browser.close)
        conflict(cluster, "cart:ada", "milk, eggs", "milk, bread")
        stack.enter_context(in_thread(load))
        browser.open(f"http://127.0.0.1:{cluster.port + 1000}/live")
        browser.wait_for("#verdict", "All is well")
        inspect(browser, "cart:ada")
        browser.wait_for("#key-message", "It has 2 siblings")
        browser.run("document.activeElement.blur(), new Promise(done => setTimeout(done, SPAN_MIN_MS))")
        height = browser.run("scrollY + document.querySelector('#inspector').getBoundingClientRect().bottom + 8")
        browser.screenshot(file, WIDTHS["desktop"], height)


if __name__ == "__main__":
    take_picture(Path(sys.argv[1]))
