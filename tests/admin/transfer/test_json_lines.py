"""The file of `ringwise export`: what is written is read again, and a bad line is named."""

from __future__ import annotations

from contextlib import closing

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ringwise.admin.transfer.entry import Entry, TransferError, Version, score_text
from ringwise.admin.transfer.json_lines import BEGIN, END, FileSource, key_line

GOOD = b'{"key":"good","value":"v"}\n'
MEMBERS = {"set": st.just(b""), "hash": st.binary(), "zset": st.floats(allow_nan=False).map(score_text)}


def entries(*lines: bytes) -> list[Entry]:
    with closing(FileSource()) as source:
        source.load(lines)
        return [entry for keys in source.pages("0") for entry in source.read("0", keys)]


@given(st.binary(), st.sampled_from(["string", *MEMBERS]), st.data())
def test_any_entry_comes_back(key: bytes, kind: str, data: st.DataObject) -> None:
    value = (
        data.draw(st.binary())
        if kind == "string"
        else data.draw(st.dictionaries(st.binary(), MEMBERS[kind], min_size=1))
    )
    entry = Entry(key, [Version(kind, value, 2**50), Version("string", key, 0, "text/plain", 7)])
    assert entries(BEGIN, key_line("0", entry), END) == [entry]


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (GOOD, "the same key"),
        (b"{", "truncated"),
        (b"[]", "Expected `object`"),
        pytest.param(b"[" * 100_000, "recursion", id="deep"),
        (b'{"key":"\xff","value":""}', "utf-8"),
        (b'{"key":"k"}', "`value`"),
        (b'{"key":"k","value":"v","ttl":1}', "unknown field `ttl`"),
        (b'{"key":{"base64":"?"},"value":"v"}', "base64"),
        (b'{"key":"k","value":"v","bucket":"16"}', "below 16"),
        (b'{"key":"k","value":[],"type":"list"}', "'list'"),
        (b'{"key":"k","value":[],"type":"set"}', "no members"),
        (b'{"key":"k","value":[["a","nan"]],"type":"zset"}', "no zset"),
        (b'{"key":"k","value":"HYLL\\u0001","type":"hyperloglog"}', "no hyperloglog"),
        (b'{"export":"begin","format":2}', "format 2"),
    ],
)
def test_bad_lines_are_named(line: bytes, reason: str) -> None:
    with pytest.raises(TransferError, match=f"line 3: .*{reason}.*line 4: "):
        entries(GOOD, b"\n", line, line)


def test_an_export_that_is_cut_off_is_refused() -> None:
    with pytest.raises(TransferError, match="cut off after line 2"):
        entries(BEGIN, GOOD)
    with pytest.raises(TransferError, match="empty"):
        entries()


def test_an_older_sibling_does_not_outlive_the_newest() -> None:
    assert entries(b'{"key":"k","value":"new","expires_at_ms":1,"siblings":[{"value":"old"}]}') == [Entry(b"k", [])]
