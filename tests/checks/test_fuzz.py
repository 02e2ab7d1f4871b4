"""The short form of checks/fuzzing/fuzz.py, and the proof that it finds faults."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from checks.fuzzing import fuzz
from checks.fuzzing.decoders import DECODERS, MODULES, Decoder

from ringwise.core.data import record
from ringwise.wire import frame

SOURCE = Path(__file__).parents[2] / "src" / "ringwise"
DECODES = re.compile(r"(msgpack|json)\.(Decoder|decode|loads)\(|unpack_from|hiredis\.Reader|\.decompress\(")
NOT_FUZZED = {
    "core/data/merging/dots.py": "reads records that were checked before",
    "core/operations/copy.py": "has one typed decoder, for an argument that a node has made",
    "core/operations/load.py": "has one typed decoder, for an argument that a node has made",
    "admin/transfer/journal.py": "has one typed decoder, for a column that the import has written itself",
    "core/operations/source_changes.py": "has typed decoders, for arguments that a node has made",
    "server/commands/collections/sorted_ranges.py": "reads a query and a reply that a node has made",
    "server/commands/collections/operands.py": "reads a query and a reply that a node has made",
    "server/execute/large_copies.py": "reads the replies that steps have packed",
    "core/operations/string_parts.py": "reads records that were checked before",
    "server/commands/functions.py": "reads a reply that the interpreter has made",
    "server/commands/collections/pops.py": "reads a reply that a node has made",
    "server/commands/admin/backup.py": "has one typed decoder, and refuses all its errors",
    "server/execute/plan.py": "reads the reply that a step has packed, from a frame with a checksum",
    "server/execute/across_view.py": "reads the results that parts have packed, from frames with a checksum",
    "core/operations/bundle.py": "has one typed decoder, for the replies that a step has packed",
    "core/operations/receipt.py": "has one typed decoder, for the reply that a step has packed",
    "core/transactions/recovery.py": "has one typed decoder, for the reply that a step has packed",
    "core/transactions/listings.py": "has one typed decoder, for a reply in a frame with a checksum",
    "storage/pages/free_list.py": "has one typed decoder, for a row whose checksum RocksDB has checked",
    "storage/memtable/dropped_rows.py": "has one typed decoder, for a row whose checksum the engine has checked",
    "cli/undo_members.py": "has one typed decoder, for a reply that a node has made",
    "cli/undo_orders.py": "has one typed decoder, for a reply that a node has made",
    "core/undo/writer.py": "reads the replies that steps have packed",
    "runtime/merging.py": "reads the pipe from its own child process",
    "runtime/merge_subprocess.py": "reads the pipe from its parent process",
    "admin/supervision/supervisor.py": "reads the private socket of `ringwise dev`",
    "admin/autoscaling/stateful_set.py": "reads the text of an error of Kubernetes",
}


@pytest.mark.parametrize("name", DECODERS)
def test_a_decoder_gives_a_value_or_a_stated_error(name: str, request: pytest.FixtureRequest) -> None:
    assert not fuzz.fuzz(DECODERS[name](), 20_000 if request.config.getoption("--long") else 600).failures


def test_every_module_that_decodes_is_in_the_table() -> None:
    decoding = {str(file.relative_to(SOURCE)) for file in SOURCE.rglob("*.py") if DECODES.search(file.read_text())}
    assert decoding - MODULES == NOT_FUZZED.keys()


def test_a_crash_behind_a_checksum_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(frame, "MALFORMED", ())
    assert "crash with ValidationError" in fuzz.fuzz(DECODERS["peer_frame"](), 3_000).failures


def test_a_wrong_value_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(record, "is_intact", bool)
    assert "wrong value" in fuzz.fuzz(DECODERS["collection_supplement"](), 1_000).failures


def test_a_hang_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fuzz, "HANG_S", 0.05)
    assert "hang" in fuzz.fuzz(Decoder([b"1."], re.compile(rb"([0-9]+)+\.").fullmatch), 10_000).failures
