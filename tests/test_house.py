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
]
REPLICATION = ["reads", "writes"]  # the same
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


# Names that readers had to learn, and what they are called now.
GONE = {
    "answer_vouch": "answer_confirmation",
    "draft": "working_copy",
    "drafts": "working_copies",
    "exclusion": "mutex",
    "exclusions": "mutexes",
    "filled": "bootstrapped",
    "follow_gone": "set_dead",
    "grip": "lease",
    "has_mark": "has_linearizable_flag",
    "holder_of": "leaseholder_of",
    "is_reserved": "is_leased",
    "judged": "apply_conditions",
    "lesson": "topology_sync",
    "owed": "has_pending",
    "put_in": "writes.put",
    "reaping": "tombstones",
    "reservations": "granter",
    "roll_calls": "write_barriers",
    "spaces": "buckets",
    "stand_ins": "fallbacks",
    "standing_in": "is_fallback",
    "stood_in": "fallback_counted",
    "taken_apart": "indexed",
    "teach": "sync_topology",
    "told_if_current": "if_current_arguments",
    "vouch": "confirm_lease",
    "with_mark": "with_linearizable_flag",
    "DeathIndex": "KeyExpiryIndex",
    "Draft": "WorkingCopy",
    "Drafts": "WorkingCopies",
    "Exclusions": "Mutexes",
    "ForAWhile": "WithExpiry",
    "Grip": "TransactionLease",
    "Holders": "Leaseholders",
    "Looked": "LazyMapping",
    "MARK_ACTOR": "LINEARIZABLE_ACTOR",
    "MARK_DOT": "LINEARIZABLE_DOT",
    "Mark": "DiskMark",
    "MarkFile": "DiskMarkFile",
    "Marks": "DiskMarks",
    "Nobody": "NullSink",
    "Once": "IdempotentIncrement",
    "Opened": "Indexed",
    "Part": "Participant, CollectionChunk or RestoredChunk",
    "PartReply": "ParticipantReply",
    "PartRequest": "ParticipantRequest",
    "PartVoting": "ParticipantVoting",
    "Present": "BarrierReply",
    "Reservations": "Granter",
    "Reserve": "AcquireLease",
    "Roll": "WriteBarrier",
    "RollCall": "BarrierRequest",
    "RollCalls": "WriteBarriers",
    "Several": "FanOut",
    "StagePart": "StageChunk",
    "Together": "BatchReader",
    "Vouch": "ConfirmLease",
    "Vouched": "ConfirmReply",
    "ZOMBIE": "OBSOLETE_FRAME",
}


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


def test_names_that_are_gone_stay_away() -> None:
    for file in sorted(files_with(rf"\b({'|'.join(GONE)})\b")):
        back = {name: GONE[name] for name in identifiers(SOURCE / file) & GONE.keys()}
        assert not back, f"{file}: {back}"


def test_one_class_is_called_step() -> None:
    assert sum(len(re.findall(r"(?m)^class Step\b", file.read_text())) for file in SOURCE.rglob("*.py")) == 1


def test_two_exceptions_steer_and_all_others_are_errors() -> None:
    """A private exception could only steer. The simulator's `Crash` is the end of a process."""
    texts = [file.read_text() for file in SOURCE.rglob("*.py")]
    uncaught = {name for text in texts for name in re.findall(r"(?m)^class (\w+)\(BaseException\)", text)}
    assert uncaught == {"Cancelled", "Interrupted", "PageCold"}
    assert not [name for text in texts for name in re.findall(r"(?m)^class (_\w+)\(Exception\)", text)]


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
    ("pattern", "place"),
    [
        (r"store\.(put|replace_many|append)\b", "journal.py"),
        (r"(clock|self)\.last = \w*stamp|clock\.last \+?= ", "hybrid_clock.py"),
    ],
)
def test_one_place_stores_records_and_one_makes_stamps(pattern, place):
    assert [file.name for file in (SOURCE / "core").rglob("*.py") if re.search(pattern, file.read_text())] == [place]


@pytest.mark.parametrize(
    ("folder", "above"), [("harness", {"bench", "checks"}), ("bench", {"checks"}), ("checks", set())]
)
def test_a_tool_imports_only_from_below(folder: str, above: set[str]) -> None:
    for file in sorted((ROOT / folder).rglob("*.py")):
        assert not {name.split(".")[0] for name in imports(file)} & {*above, "tests"}, file.name


def test_tests_import_helpers_and_not_each_other() -> None:
    for file in sorted((ROOT / "tests").rglob("*.py")):
        if re.search(r"(?<!def )\btest_", file.read_text()):  # This saves the time to parse the others.
            assert not {name for name in imports(file) if ".test_" in f".{name}"}, file


def test_the_folders_of_tests_mirror_the_packages() -> None:
    """Tests of whole clusters belong to no package, so they are grouped by subject."""
    folders = {str(file.parent.relative_to(ROOT / "tests")) for file in (ROOT / "tests").rglob("test_*.py")}
    packages = {str(file.parent.relative_to(SOURCE)) for file in SOURCE.rglob("__init__.py")}
    cluster_groups = {folder for folder in folders if re.fullmatch(r"cluster/\w+", folder)}
    assert folders - packages - cluster_groups <= {"cluster", "bench", "checks", "harness", "scripts", "sim"}
    assert {folder.split("/")[0] for folder in folders} >= {package.split("/")[0] for package in packages}
    assert folders >= {f"core/{package}" for package in CORE}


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
    """Other code asks `needs_conversion`, takes `state_of`, or calls conversion.py. All of these take and return records."""
    importers = {
        name for name in files_with(r"\bregister\b") if "ringwise.core.data.merging.register" in imports(SOURCE / name)
    }
    assert importers == {"core/data/merging/conversion.py", "core/data/merging/versions.py"}
    assert files_with(r"\bREGISTER_[A-Z]") == {"core/data/record.py", "core/data/merging/register.py"}
    outside = {name for name in files_with("(?i)register") if not name.startswith(("core/data/", "sim/"))}
    for name in sorted(outside):  # The simulator has a model with this name.
        assert not identifiers(SOURCE / name) & {"REGISTER", "Register", "LargeRegister"}, name


def test_only_collections_and_storage_know_the_bytes_of_pages():
    files = files_with(r"\b(encode_page|decode_page|as_lists|from_lists)\b")
    assert files and all(name.startswith(("core/data/collections/", "storage/")) for name in files), files


def test_each_package_names_the_file_to_read_first():
    for init in SOURCE.glob("*/**/__init__.py"):
        named = re.findall(r"[\w/]+\.py", ast.get_docstring(ast.parse(init.read_text())))
        assert any((init.parent / name).exists() for name in named), init


@pytest.mark.parametrize(("name", "owner"), [("queue", set()), ("lease", {"acquirer.py"})])
def test_a_queue_and_a_lease_have_one_owner(name, owner):
    assigning = {
        path.name
        for package in ("leases", "consensus", "updates")
        for path in (SOURCE / "core" / package).glob("*.py")
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store)
        if re.search(rf"\b_?{name}$", ast.unparse(node.value))
    }
    assert assigning == owner


@pytest.mark.parametrize(
    ("pattern", "files"),
    [
        (r"choose_route\(", {"updates/routes.py", "updates/attempt.py"}),
        (r"class \w+\((Poll|Round)\)", {"consensus/rounds.py", "leases/fence.py"}),
        (r"encode\((PrepareStep|AcceptSteps?|LockGroups)\b", set()),
        (r"\bkeep_replaced\(", {"local/late_writes.py", "local/incoming.py"}),
        (r"\bstore_chunk\(", {"local/journal.py", "local/incoming.py"}),
    ],
    ids=["routes", "rounds", "accepts", "incoming records", "incoming frames"],
)
def test_a_job_of_the_write_path_has_one_place(pattern, files):
    assert files_with(pattern, "core") == {f"core/{file}" for file in files}


CONNECTION = SOURCE / "server" / "connection"
# Everybody adds to the counters of the node, and to that of a bucket.
COUNTERS = re.compile(r"(.*\.)?_?clients\.\w+|.*\.bucket\.requests")


def connection_classes() -> dict[str, ast.ClassDef]:
    trees = [ast.parse(file.read_text()) for file in CONNECTION.glob("*.py")]
    return {node.name: node for tree in trees for node in tree.body if isinstance(node, ast.ClassDef)}


def assigned_attributes(tree: ast.AST) -> list[ast.Attribute]:
    counted = {
        node.target
        for node in ast.walk(tree)
        if isinstance(node, ast.AugAssign) and isinstance(node.op, ast.Add)
        if COUNTERS.fullmatch(ast.unparse(node.target))
    }
    attributes = (node for node in ast.walk(tree) if isinstance(node, ast.Attribute) and node not in counted)
    return [node for node in attributes if not isinstance(node.ctx, ast.Load)]


def fields_of(definition: ast.ClassDef) -> set[str]:
    declared = {node.target.id for node in definition.body if isinstance(node, ast.AnnAssign)}
    return declared | {node.attr for node in assigned_attributes(definition)}


def test_only_its_own_class_assigns_a_field_of_a_connection():
    """Outside the package, an object of a connection is known by its name, such as `call.client.login`."""
    classes = connection_classes()
    names = {re.sub(r"(?<=.)([A-Z])", r"_\1", name).lower() for name in classes} | fields_of(classes["Client"])
    names = names - {"node", "now"} | {"queue"}
    users = files_with(r"\bclient\b", "server") | files_with(r"from ringwise\.server\.connection\b")
    for file in sorted({*CONNECTION.glob("*.py"), *(SOURCE / name for name in users)}):
        for target in assigned_attributes(ast.parse(file.read_text())):
            owner = ast.unparse(target.value).rpartition(".")[2].lstrip("_")
            is_foreign = owner != "self" if file.parent == CONNECTION else owner in names
            assert not is_foreign, f"{file.name}: {ast.unparse(target)}"


def test_no_class_of_a_connection_shares_fields_with_a_subclass():
    """The sessions of the other ports are subclasses, which only choose parts."""
    classes = connection_classes()
    with_fields = "|".join(name for name, definition in classes.items() if fields_of(definition))
    for file in files_with(rf"(?m)^class \w+\(.*\b({with_fields})\b", "server"):
        tree = ast.parse((SOURCE / file).read_text())
        for definition in (node for node in tree.body if isinstance(node, ast.ClassDef)):
            if any(re.fullmatch(with_fields, ast.unparse(base)) for base in definition.bases):
                assert "self" not in {node.id for node in ast.walk(definition) if isinstance(node, ast.Name)}, file


def test_only_admission_control_changes_who_holds_a_permit():
    changes = r"holders(\[.*\] = |\.(pop|clear|update|setdefault))|del \S*holders\[|= \S+\.holders$"
    assert files_with(f"(?m){changes}", "server") == {"server/connection/admission_control.py"}
