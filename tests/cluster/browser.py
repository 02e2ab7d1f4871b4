"""Headless Chromium, driven by the DevTools protocol over a pipe."""

import base64
import json
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from .conftest import PATIENCE_S, until

FLAGS = (
    "--headless --disable-gpu --disable-quic --no-first-run --disable-background-networking --disable-component-update "
    "--disable-sync --remote-debugging-pipe"
)
NOBODY = 65534  # Chromium's sandbox does not run as root
WIDTHS = {"desktop": 1280, "phone": 390}


class Browser:
    """One tab. `errors` has what its console has shown in red."""

    def __init__(self):
        self.errors = []
        self._profile = tempfile.mkdtemp(prefix="ringwise-chromium-")
        user = {"user": NOBODY, "group": NOBODY, "extra_groups": []} if os.geteuid() == 0 else {}
        if user:
            os.chown(self._profile, NOBODY, NOBODY)
        self._process = subprocess.Popen(
            ["sh", "-c", f'exec chromium {FLAGS} --user-data-dir="$HOME" about:blank 3<&0 4>&1 </dev/null >&2'],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            cwd=self._profile,
            env={"HOME": self._profile, "PATH": os.environ["PATH"]},
            **user,
        )
        self._received, self._calls, self._session = b"", 0, {}
        target = self.call("Target.createTarget", url="about:blank")
        self._session = self.call("Target.attachToTarget", **target, flatten=True)
        for domain in ("Runtime", "Log"):
            self.call(f"{domain}.enable")
        self.call("Emulation.setScrollbarsHidden", hidden=True)
        self.look("desktop", "light")

    def close(self):
        self._process.communicate(timeout=PATIENCE_S)  # it ends when its pipe is closed
        shutil.rmtree(self._profile, ignore_errors=True)

    def call(self, method, **params):
        self._calls += 1
        request = {"id": self._calls, "method": method, "params": params, **self._session}
        self._process.stdin.write(json.dumps(request).encode() + b"\0")
        self._process.stdin.flush()
        while (message := self._next()).get("id") != self._calls:
            told = message.get("params", {})
            if "error" in (told.get("type"), told.get("entry", {}).get("level")) or "exceptionDetails" in told:
                self.errors.append(told)
        assert "error" not in message, message
        return message["result"]

    def _next(self):
        while b"\0" not in self._received:
            data = self._process.stdout.read1()
            assert data, "Chromium has ended"
            self._received += data
        message, _, self._received = self._received.partition(b"\0")
        return json.loads(message)

    def open(self, url):
        self.call("Page.navigate", url=url)

    def run(self, expression):
        result = self.call("Runtime.evaluate", expression=expression, returnByValue=True, awaitPromise=True)
        assert "exceptionDetails" not in result, result
        return result["result"].get("value")

    def texts(self, selector):
        """Of the visible elements."""
        found = f"[...document.querySelectorAll({json.dumps(selector)})]"
        return self.run(f"{found}.filter(each => each.checkVisibility()).map(each => each.textContent)")

    def wait_for(self, selector, text="", patience_s=PATIENCE_S):
        until(lambda: any(text in each for each in self.texts(selector)), f"{text!r} in {selector}", patience_s)

    def type(self, selector, text):
        self.run(f"document.querySelector({json.dumps(selector)}).select()")
        self.run(f"document.querySelector({json.dumps(selector)}).focus()")
        self.call("Input.insertText", text=text)

    def click(self, selector):
        self.run(f"document.querySelector({json.dumps(selector)}).click()")

    def look(self, width, scheme):
        self.call(
            "Emulation.setDeviceMetricsOverride", width=WIDTHS[width], height=600, deviceScaleFactor=1, mobile=False
        )
        self.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
        self.run("new Promise(requestAnimationFrame)")

    def screenshots(self, stem: Path):
        """At both widths, light and dark. Nothing may be wider than the window."""
        for width in reversed(WIDTHS):
            for scheme in ("dark", "light"):
                self.look(width, scheme)
                page = self.call("Page.getLayoutMetrics")["cssContentSize"]
                assert page["width"] <= WIDTHS[width]
                self.screenshot(Path(f"{stem}-{width}-{scheme}.png"), page["width"], page["height"])

    def screenshot(self, file: Path, width, height):
        clip = {"x": 0, "y": 0, "width": width, "height": height, "scale": 1}
        shot = self.call("Page.captureScreenshot", captureBeyondViewport=True, clip=clip)
        file.write_bytes(base64.b64decode(shot["data"]))
