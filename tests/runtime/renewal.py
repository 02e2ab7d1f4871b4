"""Certificates that are renewed while a node runs."""

import shutil

from cryptography.hazmat.primitives.asymmetric import rsa
from tests.runtime.certificates import directory

from ringwise.cli.authority import make_certificate


def trust(file, *authorities):
    file.with_suffix(".new").write_bytes(b"".join((directory(each) / "ca.pem").read_bytes() for each in authorities))
    file.with_suffix(".new").replace(file)


def files_of(authority, path):
    """The files of a node of this authority that trusts both."""
    shutil.copytree(directory(authority), path)
    trust(path / "trusted.pem", "ours", "theirs")
    return path / "node.pem", path / "node-key.pem", path / "trusted.pem"


def renew_with_rsa(path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("ringwise.cli.authority.ec.generate_private_key", lambda _: rsa.generate_private_key(65537, 2048))
        make_certificate(path, "node", ["127.0.0.1"])
