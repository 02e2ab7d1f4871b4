"""Each remedy that `ringwise status` or a refusal to start prints has a test that follows it (tests/remedies.toml)."""

import ast
import re
import tomllib
from functools import cache
from pathlib import Path

from ringwise.runtime.disk_faults import _REMEDIES

ROOT = Path(__file__).parents[1]
SOURCE = ROOT / "src" / "ringwise"
TABLE = tomllib.loads((ROOT / "tests" / "remedies.toml").read_text())
FOLLOWED, WITHOUT_REMEDY = TABLE["followed"], TABLE["without_remedy"]

# Where messages are made: the file or directory, the function or variable in it ("": any), and the end of the called name.
PLACES = [
    ("", "", "onditions.set"),
    *(("admin/cluster_status.py", name, "lines.append") for name in ("_attention", "_notes", "_member_warnings")),
    ("runtime/", "", "StartError"),
    ("runtime/", "", "CopiedDirectory"),
    ("cli/serve.py", "", "StartError"),
    ("admin/supervision/processes.py", "", "StartError"),
    ("storage/identity.py", "", "ForeignDirectory"),
    *(("storage/errors.py", name, "__init__") for name in ("DirectoryInUse", "DirectoryUnusable", "LogUnreadable")),
    *(
        ("core/cluster/document_changes.py", name, "ChangeRefused")
        for name in ("join", "_check_room", "_check_spelling", "_replace", "check_no_bootstrap")
    ),
    ("core/cluster/paxos.py", "_join", "ChangeRefused"),
]


def text_of(node):
    """The literal parts of a message, with {} for the others."""
    if isinstance(node, ast.Constant):
        return node.value if isinstance(node.value, str) else ""
    if isinstance(node, ast.FormattedValue):
        return "{}"
    return ("" if isinstance(node, ast.JoinedStr) else " ").join(filter(None, map(text_of, ast.iter_child_nodes(node))))


def messages_in(name, source):
    places = [(scope, call) for start, scope, call in PLACES if name.startswith(start) and f"{call}(" in source]
    tree = ast.parse(source if places else "")
    for scope, call in places:
        scopes = [each for each in ast.walk(tree) if getattr(each, "name", None) == scope] if scope else [tree]
        assert scopes, f"{name} has no {scope} any more"
        for node in (each for inner in scopes for each in ast.walk(inner)):
            if isinstance(node, ast.Call) and ast.unparse(node.func).endswith(call):
                yield text_of(node)


@cache
def messages():
    files = [file for file in SOURCE.rglob("*.py") if "sim" not in file.parts]
    texts = [text for file in files for text in messages_in(file.relative_to(SOURCE).as_posix(), file.read_text())]
    return {text for text in (*texts, *_REMEDIES.values()) if any(map(str.isalpha, text))}


def messages_with(part):
    return [part] if part in messages() else [text for text in messages() if part in text]


def test_each_message_is_in_the_table():
    missing = messages().difference(*map(messages_with, [*FOLLOWED, *WITHOUT_REMEDY]))
    assert not missing, f"write a test that does what these say, and name it in tests/remedies.toml: {missing}"


def test_each_row_stands_for_one_message():
    assert not [part for part in (*FOLLOWED, *WITHOUT_REMEDY) if len(messages_with(part)) != 1]


def test_each_test_is_there():
    for test in FOLLOWED.values():
        file, _, name = test.partition("::")
        assert f"\ndef {name}(" in (ROOT / "tests" / file).read_text(), test


def test_no_condition_advises_a_change_of_the_members():
    """Whether the cluster accepts one depends on all members, so that is for admin/next_step.py."""
    sources = [file.read_text() for file in SOURCE.rglob("*.py")]
    texts = [text for source in sources for text in messages_in("", source)]
    assert texts and not [text for text in texts if re.search("ringwise (replace|remove|recover|abort|heal)", text)]


def test_a_new_message_is_found():
    source = 'self._conditions.set("on_fire", f"{name} burns", "call " + "help")\nraise StartError(f"{file}: no")'
    assert list(messages_in("runtime/new.py", source)) == ["on_fire {} burns call  help", "{}: no"]
