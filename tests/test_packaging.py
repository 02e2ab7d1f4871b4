"""What pip installs: all of Ringwise, or the client alone. `make install-checks` also tries wheels and git URLs."""

import shutil
import tomllib

import pytest
from checks.deploy import install
from harness import servers
from harness.dev_cluster import DevCluster
from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet

NEXT_PYTHON = f"python{install.NEXT}"


def settings(folder):
    return tomllib.loads((install.ROOT / folder / "pyproject.toml").read_text())


def test_the_server_allows_only_the_python_on_which_it_is_tested():
    allowed = SpecifierSet(settings(".")["project"]["requires-python"])
    assert list(allowed.filter(f"3.{minor}" for minor in range(30))) == [install.VERSION]


def test_the_server_needs_an_aiohttp_that_closes_a_connection_without_any_request():
    (aiohttp,) = (each for each in map(Requirement, settings(".")["project"]["dependencies"]) if each.name == "aiohttp")
    assert "3.14.3" not in aiohttp.specifier


def test_the_client_alone_is_built_as_the_server_and_needs_the_same_hiredis():
    client, server = settings("client"), settings(".")
    assert client["build-system"] == server["build-system"]
    assert set(client["project"]["dependencies"]) <= set(server["project"]["dependencies"])


@pytest.mark.cluster
@pytest.mark.skipif(shutil.which(NEXT_PYTHON) is None, reason=f"not on this machine: {NEXT_PYTHON}")
def test_the_client_alone_works_on_the_next_python(tmp_path):
    python = install.new_environment(NEXT_PYTHON, install.ROOT / "client", tmp_path / "environment")
    (package,) = tmp_path.glob("environment/lib/*/site-packages/ringwise")
    assert {each.name for each in package.iterdir()} == {"__init__.py", "client", "py.typed"}
    with DevCluster(tmp_path / "cluster", nodes=1) as cluster:
        servers.until(lambda: servers.takes_writes(cluster.port), "the first write")
        install.use_client(python, cluster.port)
