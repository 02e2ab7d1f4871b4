"""The house keeps its order: who may import whom, and nothing impure in the core."""

import ast
import re
from collections.abc import Iterator
from functools import cache
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
SOURCE = ROOT / "src" / "ringwise"

IMPURE = {"asyncio", "os", "select", "selectors", "socket", "subprocess", "threading", "time", "uvloop", "secrets"}
ALLOWED = {
    "wire": {"wire"},
    "core": {"core", "wire"},
    "server": {"server", "core", "wire"},
    "storage": {"storage", "core"},
    "client": {"client"},
    "admin": {"admin", "client", "runtime", "storage", "core", "wire"},
    "runtime": {"runtime", "server", "storage", "core", "wire"},
}

# The packages of the core, from the bottom: each may import those before it, and the modules beside them that import no package.
CORE = [
    "data",
    "cluster",
    "operations",
    "peers",
    "gossip",
    "jobs",
    "local",
    "transfer",
    "repair",
    "handoff",
    "rebalancing",
    "leases",
    "replication",
    "keyspace",
    "consensus",
    "updates",
    "tombstones",
    "pubsub",
    "events",
    "transactions",
    "tracking",
    "undo",
    "layers",
]
REPLICATION = ["owner", "reads", "writes"]  # the same
ABOVE_THE_PACKAGES = {"acknowledgements", "bucket_view", "node", "topology_requests"}


def statements(node: ast.AST) -> Iterator[ast.AST]:
    """As `ast.walk`, without the many expressions."""
    for field in ("body", "orelse", "finalbody", "handlers", "cases"):
        for child in getattr(node, field, ()):
            yield child
            yield from statements(child)


@cache
def imports(file: Path) -> set[str]:
    names: set[str] = set()
    for node in statements(ast.parse(file.read_text())):
        if isinstance(node, ast.Import):
            names.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module:
            names.update({node.module, *(f"{node.module}.{alias.name}" for alias in node.names)})
        elif isinstance(node, ast.ImportFrom):
            names.update(f".{alias.name}" for alias in node.names)
    return names


@pytest.mark.parametrize("room", ALLOWED)
def test_a_room_imports_only_from_below(room: str) -> None:
    for file in sorted((SOURCE / room).rglob("*.py")):
        rooms = {name.split(".")[1] for name in imports(file) if name.startswith("ringwise.")}
        assert rooms <= ALLOWED[room] | {"__version__"}, file.name


@pytest.mark.parametrize("package", CORE)
def test_a_package_of_the_core_imports_only_from_below(package: str) -> None:
    above = {*CORE[CORE.index(package) + 1 :], *ABOVE_THE_PACKAGES}
    for file in sorted((SOURCE / "core" / package).rglob("*.py")):
        below = {name.split(".")[2] for name in imports(file) if name.startswith("ringwise.core.")}
        assert not below & above, f"{package}/{file.name}"


def test_a_package_of_replication_imports_only_from_below() -> None:
    for init in (SOURCE / "core" / "replication").glob("*/__init__.py"):
        above = {*REPLICATION[REPLICATION.index(init.parent.name) + 1 :]}
        for file in init.parent.glob("*.py"):
            used = {name.split(".")[3] for name in imports(file) if name.startswith("ringwise.core.replication.")}
            assert not used & above, f"{init.parent.name}/{file.name}"


def test_every_package_of_the_core_has_its_place() -> None:
    assert {path.parent.name for path in (SOURCE / "core").glob("*/__init__.py")} == set(CORE)


def test_no_imports_form_a_circle() -> None:
    """Not those for types alone, either."""
    modules = {
        ".".join(("ringwise", *file.relative_to(SOURCE).with_suffix("").parts)): file for file in SOURCE.rglob("*.py")
    }
    TopologicalSorter({name: imports(file) & modules.keys() - {name} for name, file in modules.items()}).prepare()


def identifiers(file: Path) -> set[str]:
    names: set[str] = set()
    for node in ast.walk(ast.parse(file.read_text())):
        match node:
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef() | ast.alias():
                names.add(node.name)
            case ast.Name():
                names.add(node.id)
            case ast.Attribute():
                names.add(node.attr)
            case ast.arg():
                names.add(node.arg)
    return names


def test_only_the_command_line_knows_options_and_tables() -> None:
    for file in sorted((SOURCE / "admin").rglob("*.py")):
        assert not {name.split(".")[0] for name in imports(file)} & {"argparse", "click", "rich"}, file


def test_only_the_shell_knows_the_http_library() -> None:
    for file in sorted(SOURCE.rglob("*.py")):
        if any(name.split(".")[0] == "aiohttp" for name in imports(file)):
            assert file.relative_to(SOURCE).parts[0] == "runtime", file


@pytest.mark.parametrize("room", ["core", "wire"])
def test_what_is_pure_stays_pure(room: str) -> None:
    for file in sorted((SOURCE / room).rglob("*.py")):
        names = {name.split(".")[0] for name in imports(file)}
        assert not names & IMPURE, file.name
    for file in sorted(files_with(r"\b(hash|random)\b", room)):
        tree = ast.parse((SOURCE / file).read_text())
        calls = {ast.unparse(node.func) for node in ast.walk(tree) if isinstance(node, ast.Call)}
        assert not {
            call for call in calls if call == "hash" or (call.startswith("random.") and call != "random.Random")
        }


@pytest.mark.parametrize(
    ("folder", "above"), [("harness", {"bench", "checks"}), ("bench", {"checks"}), ("checks", set())]
)
def test_a_tool_imports_only_from_below(folder: str, above: set[str]) -> None:
    for file in sorted((ROOT / folder).rglob("*.py")):
        assert not {name.split(".")[0] for name in imports(file)} & {*above, "tests"}, file.name


def test_the_simulator_imports_only_the_pure_node_and_its_storage() -> None:
    for file in sorted((ROOT / "sim").rglob("*.py")):
        names = imports(file)
        assert not {name.split(".")[0] for name in names} & {"harness", "bench", "checks", "tests"}, file.name
        rooms = {name.split(".")[1] for name in names if name.startswith("ringwise.")}
        assert rooms <= {"server", "storage", "core", "wire"}, file.name


def test_the_package_does_not_import_the_simulator() -> None:
    for file in sorted(SOURCE.rglob("*.py")):
        assert "sim" not in {name.split(".")[0] for name in imports(file)}, file


def test_tests_import_helpers_and_not_each_other() -> None:
    for file in sorted((ROOT / "tests").rglob("*.py")):
        if re.search(r"(?<!def )\btest_", file.read_text()):  # This saves the time to parse the others.
            assert not {name for name in imports(file) if ".test_" in f".{name}"}, file


def files_with(pattern, folder=""):
    return {
        str(file.relative_to(SOURCE))
        for file in (SOURCE / folder).rglob("*.py")
        if re.search(pattern, file.read_text())
    }


@pytest.mark.parametrize("room", ["server", "admin", "cli"])
def test_commands_know_no_form_of_a_record(room):
    assert not files_with(r"\b(FORM_AT|IndexedCollection|LargeRegister|as_indexed|collection_in)\b", room)


def test_one_gate_stands_before_the_registers():
    """Only core/data/ and the step that converts the registers of 0.4.0 know of them."""
    names = {"REGISTER", "REGISTER_CHANGE", "Register", "LargeRegister", "is_register"}
    speaking = files_with(r"Paxos (record|format)|format of release 0\.4|\b(a|the) register\b.*0\.4\.0")
    knowing = {
        name
        for name in files_with("(?i)register")
        if "ringwise.core.data.merging.register" in imports(SOURCE / name) or names & identifiers(SOURCE / name)
    }
    outside = {name for name in speaking | knowing if not name.startswith("core/data/")}
    assert outside == {"core/operations/linearizable_flag.py"}
    assert files_with(r"\bREGISTER_[A-Z]") == {"core/data/record.py", "core/data/merging/register.py"}


def test_only_collections_and_storage_know_the_bytes_of_pages():
    files = files_with(r"\b(encode_page|decode_page|as_lists|from_lists)\b")
    assert files and all(name.startswith(("core/data/collections/", "storage/")) for name in files), files
