"""Ringwise works with the lowest version of each dependency that pyproject.toml allows."""

import ssl
import sys
import tomllib
from contextlib import ExitStack
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener

import pytest
from checks.deploy import install
from packaging.requirements import Requirement
from tests.cluster.command_tour import Tour

pytestmark = pytest.mark.long


def lowest(requirement):
    (bound,) = (each.version for each in requirement.specifier if each.operator == ">=")
    return f"{requirement.name}=={bound}"


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    project = tomllib.loads((install.ROOT / "pyproject.toml").read_text())["project"]
    pins = [lowest(Requirement(each)) for each in project["dependencies"]]
    home = tmp_path_factory.mktemp("lowest")
    install.run(sys.executable, "-m", "venv", "--without-pip", home)
    options = ["--python", home / "bin" / "python", "install", "--no-compile", "--only-binary", ":all:"]
    install.pip(sys.executable, *options, *pins, install.ROOT)
    return home / "bin" / "ringwise"


def test_help_and_errors(program, tmp_path):
    tour = Tour(tmp_path, [program], program)
    assert "Commands:" in tour.run("bucket", code=None)
    assert "--data-dir" in tour.run("serve --help")
    assert "no such option" in tour.run("status --wrong", code=2)
    (tmp_path / "node.toml").write_text("port = 0")
    assert "'port' in the file of --config" in tour.run("serve --config node.toml", code=2)


def test_every_command_works(program, tmp_path):
    Tour(tmp_path, [program], program).all()


@pytest.mark.usefixtures("fresh_interpreters")
def test_both_engines_keep_their_values_over_a_restart(program, tmp_path):
    install.serve(program, tmp_path / "nodes")


def test_tls_passwords_and_metrics(program, tmp_path):
    tour = Tour(tmp_path, [program], program)
    passwords, authority = tmp_path / "passwords", tmp_path / "tls" / "ca.pem"
    passwords.write_text("of the members\n" + tour.run("password", stdin=b"secret\n"))
    with ExitStack() as stack:
        tour.start(stack, "data", 2, *tour.run(f"certs {authority.parent}").split(), "--password-file", str(passwords))
        tour.ask(f"put key value --level all --password secret --tls-ca {authority}")
        opener = build_opener(ProxyHandler({}), HTTPSHandler(context=ssl.create_default_context(cafile=authority)))
        for path, part in (("api/v1/kv/key", b"value"), ("metrics", b"ringwise_disk_bytes")):
            request = Request(
                f"https://127.0.0.1:{tour.port + 1000}/{path}", headers={"Authorization": "Bearer secret"}
            )
            with opener.open(request) as response:
                assert part in response.read()
