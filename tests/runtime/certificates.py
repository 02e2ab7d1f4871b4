"""Certificates for tests, which are made once in a run."""

from __future__ import annotations

import atexit
import shutil
import ssl
import tempfile
from datetime import timedelta
from functools import cache
from pathlib import Path

from ringwise.cli.authority import make_authority, make_certificate
from ringwise.runtime.tls import Certificates


@cache
def directory(authority: str) -> Path:
    """Has ca.pem, node.pem, expired.pem, nowhere.pem (for another host), and their keys."""
    path = Path(tempfile.mkdtemp(prefix=f"ringwise-{authority}-"))
    atexit.register(shutil.rmtree, path)
    make_authority(path)
    make_certificate(path, "node", ["localhost", "127.0.0.1"])
    make_certificate(path, "expired", ["localhost", "127.0.0.1"], timedelta(hours=-1))
    make_certificate(path, "nowhere", ["nowhere.example"])
    return path


def certificates(authority: str = "ours", name: str = "node", trusts: str = "") -> Certificates:
    """The certificates of a node. `trusts`: the authority that it trusts, if not its own."""
    files = directory(authority)
    return Certificates(files / f"{name}.pem", files / f"{name}-key.pem", directory(trusts or authority) / "ca.pem")


def trusting() -> ssl.SSLContext:
    return ssl.create_default_context(cafile=str(directory("ours") / "ca.pem"))
