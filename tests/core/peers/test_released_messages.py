"""This version and the last release read each other's messages, by the tags, order and types of their fields (T6)."""

import json
import subprocess
import sys
from typing import Any

import pytest
from checks.upgrades.releases import RELEASES, check_out, has_history

pytestmark = pytest.mark.skipif(not has_history(), reason="the last release is not in this clone")

# It prints each message as it is in msgpack, and so without the names of classes, and of the fields of arrays.
PRINT_LAYOUTS = """
import json
from msgspec import inspect, structs
from ringwise.core.peers.messages import ANY_MESSAGE

def layout(kind):
    if isinstance(kind, tuple):
        return list(map(layout, kind))
    if not isinstance(kind, inspect.Type):
        return repr(kind)
    if hasattr(kind, "fields"):
        has_names = not getattr(kind, "array_like", True)
        required = sum(field.required for field in kind.fields)
        fields = [[has_names and field.encode_name, layout(field.type)] for field in kind.fields]
        return {"tag": getattr(kind, "tag", None), "required": required, "fields": fields}
    return [type(kind).__name__, *layout(structs.astuple(kind))]

print(json.dumps({kind.tag: layout(kind) for kind in inspect.type_info(ANY_MESSAGE).types}))
"""


def layouts(*prefix: str) -> dict[str, Any]:
    return json.loads(subprocess.check_output([*prefix, sys.executable, "-c", PRINT_LAYOUTS]))


def as_far_as(new: Any, old: Any) -> Any:
    """Returns a layout without the fields that were added at the end of its structs since `old`."""
    if isinstance(new, dict) and isinstance(old, dict):
        return new | {"fields": as_far_as(new["fields"][: len(old["fields"])], old["fields"])}
    if isinstance(new, list) and isinstance(old, list) and len(new) == len(old):
        return list(map(as_far_as, new, old))
    return new


def test_t6_each_released_message_has_only_got_fields_at_its_end_with_defaults() -> None:
    released, present = layouts(*check_out(RELEASES[-1])), layouts()
    assert len(released) > 90
    assert {tag: as_far_as(present.get(tag), old) for tag, old in released.items()} == released
