"""Scenes on the live page. `python -m tests.cluster.live_page docs/live-page.png` takes the README's picture anew."""

import json
import random
import sys
import tempfile
import threading
from contextlib import ExitStack, contextmanager
from pathlib import Path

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


def conflict(cluster, key, *values):
    """Two writers that have read the same version."""
    with cluster.client(1) as first, cluster.client(3) as second:
        first.set(key, "")
        context = json.loads(cluster.command("explain", key, "--json", "--port", str(cluster.port)))["context"]
        for client, value in zip((first, second), values, strict=True):
            client.execute_command("RW.AT", "all", "RW.PUT", key, value, "CONTEXT", context)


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
        height = browser.run("scrollY + document.querySelector('#copies').getBoundingClientRect().bottom + 14")
        browser.screenshot(file, WIDTHS["desktop"], height)


if __name__ == "__main__":
    take_picture(Path(sys.argv[1]))
