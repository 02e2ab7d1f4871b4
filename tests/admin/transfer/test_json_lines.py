"""The file of `ringwise export`: what is written is read again, and a bad line is named."""

from __future__ import annotations

import gzip
import io
import tarfile
from contextlib import closing

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ringwise.admin.transfer.entry import Entry, TransferError, Version, score_text
from ringwise.admin.transfer.json_lines import BEGIN, END, FileSource, key_lines, library_line
from ringwise.core.config import WHOLE_BYTES, NodeConfig
from ringwise.runtime import text_files
from ringwise.runtime.text_files import lines_of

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
    assert entries(BEGIN, *key_lines("0", entry), END) == [entry]


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (GOOD, "the same key"),
        (b"{", "truncated"),
        (b"[]", "Expected `object`"),
        pytest.param(b"[" * 100_000, "nested too deeply", id="deep"),
        (b'{"key":"\xff","value":""}', "save the file as UTF-8"),
        (b'{"key":"k"}', "`value`"),
        (b'{"key":"k","value":"v","ttl":1}', "unknown field `ttl`"),
        (b'{"key":{"base64":"?"},"value":"v"}', "base64"),
        (b'{"key":"k","value":"v","bucket":"16"}', "below 16"),
        (b'{"key":"k","value":[],"type":"geo"}', "'geo'"),
        (b'{"key":"k","value":[],"type":"stream"}', "no stream"),
        (b'{"key":"k","value":{"entries":[["1-1",["f"]]]},"type":"stream"}', "a value for each"),
        (b'{"key":"k","value":{"last_id":"1-18446744073709551616"},"type":"stream"}', "64 bits"),
        (b'{"key":"k","value":[],"type":"set"}', "no members"),
        (b'{"key":"k","value":[["a","nan"]],"type":"zset"}', "no zset"),
        (b'{"key":"k","value":"HYLL\\u0001","type":"hyperloglog"}', "no hyperloglog"),
        (b'{"export":"begin","format":2}', "format 2"),
        (b'{"export":"begin","format":"1"}', "format '1'"),
        (b'{"key":"k","value":"v","part":1}', "only a collection has parts"),
        (b'{"key":"k","type":"set","value":["a"],"part":0}', "part"),
        (b'{"key":"k","type":"set","value":["a"],"fields_expire_at_ms":[["a",1]]}', "only a hash"),
        (b'{"key":"k","type":"hash","value":[["a",""]],"fields_expire_at_ms":[["b",1]]}', "lacks a field"),
        (b"# my keys", "remove comments"),
        (b'{"library":"a"}', "`code`"),
        (b'{"library":"a","code":"#!lua name=ab\\n"}', "must begin with the line #!lua name=a"),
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


def loaded(data: bytes) -> list[Entry]:
    with closing(FileSource()) as source:
        source.load(lines_of(io.BytesIO(data)))
        return list(source.read("0", [b"a", b"b"]))


TEXT = '{"key":"a","value":"é\u2028"}\n{"key":"b","value":"","expires_at_ms":null,"content_type":null}'


@pytest.mark.parametrize("packed", [bytes, gzip.compress])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r", "\n\ufeff"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be"])
def test_a_file_is_read_however_it_was_saved(encoding, end, packed) -> None:
    expected = [Entry(b"a", [Version("string", "é\u2028".encode())]), Entry(b"b", [Version("string", b"")])]
    assert loaded(packed(TEXT.replace("\n", end).encode(encoding))) == expected


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        (b"\n[" + GOOD + b"]", "a JSON array.*jq"),
        (b'{\n "key": "a",\n "value": "v"\n}', "several lines.*jq"),
        (gzip.compress(GOOD, mtime=0)[:-5], "gzip, and damaged or cut off"),
        (TEXT.encode("utf-16")[:-1], "UTF-16, but is damaged"),
        (b"PK\x03\x04", "zip archive"),
        (b" \n\n", "empty"),
    ],
)
def test_another_kind_of_file_is_named(data, cause) -> None:
    with pytest.raises(TransferError, match=cause):
        loaded(data)


@pytest.mark.parametrize("packed", [bytes, gzip.compress])
def test_too_long_a_line_is_named_and_not_read_to_its_end(monkeypatch, packed) -> None:
    monkeypatch.setattr(text_files, "LINE_BYTES_MAX", 1_000, raising=False)
    monkeypatch.setattr(text_files, "_PIECE_CHARACTERS", 100, raising=False)
    longest = ('{"key":"a","value":"%s"}\n' % ("é" * 488 + "e")).encode()
    assert len(longest) == 1_000 and len(loaded(packed(longest + GOOD))[0].versions[0].value) == 977
    endless = packed(longest + b"\n" + b"x" * 1_000_000)[:-1]  # gzip would complain at its end.
    for data in (packed(longest + b"\n " + longest), endless):
        with pytest.raises(TransferError, match=r"^nothing was imported: .*line 3 exceeds the limit of 1,000 bytes$"):
            loaded(data)


def test_long_lines_of_another_kind_are_not_held_together() -> None:
    lines = iter([b"x" * 2_000_000] * 3)
    with closing(FileSource()) as source, pytest.raises(TransferError, match="not in the format"):
        source.load(lines)
    assert len(list(lines)) == 2


def test_the_limit_of_a_line_has_room_for_an_export() -> None:
    bitmap = bytes(10_000)  # Concurrent writes can make a record larger, but then its values are long.
    entry = Entry(b"k", [Version("hash", {bitmap: bitmap}), Version("string", bitmap)])
    (line,) = key_lines("0", entry)
    assert len(line) < 2 * entry.size_bytes() and entries(line) == [entry]
    assert 6 * (NodeConfig().siblings_bytes_max + WHOLE_BYTES) < text_files.LINE_BYTES_MAX


def test_expired_keys_are_named_and_seconds_are_suspected() -> None:
    with closing(FileSource()) as source:
        source.load([GOOD, b'{"key":"old","value":"v","expires_at_ms":1700000000000}'])
        assert source.expired.listed == [("0", b"old", "its time was over on 2023-11-14 at 22:13:20 UTC")]
        assert not source.warnings()
        source.load([b'{"key":"k","value":"v","expires_at_ms":4102444800.0}'])
        assert source.expired.count == 2 and "1 expired key looks like seconds" in source.warnings()[0]


@pytest.mark.parametrize(
    ("data", "kind"),
    [
        (b"key,value\na,1\n", "looks like CSV"),
        (b'My keys\n\n"key";"value"\n"a";"1"\n', "looks like CSV"),
        (b'{user}:1\t{"name":"ann"}\nb\t2\n', "looks like CSV or TSV"),
        (b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$7\r\n" + b'{"a":1}\r\n', "has commands in the Redis protocol"),
        (b"SET a 1\n", "is not in the format JSON Lines"),
        (b"{'key': 'a', 'value': '1'}\n", "is not in the format JSON Lines"),
        pytest.param(tarfile.TarInfo("backup/n1").tobuf(), "is a tar archive", id="tar"),
    ],
)
def test_a_file_of_another_kind_is_named(data, kind):
    with pytest.raises(TransferError, match=f"^nothing was imported: the input {kind}"):
        entries(*lines_of(io.BytesIO(data)))


def test_a_library_may_come_again_but_not_with_other_code():
    code = b"#!lua name=a\r\n-- \xff"
    with closing(FileSource()) as source:
        source.load([BEGIN, library_line(b"a", code), END] * 2)
        assert source.libraries() == [(b"a", code)]
    with pytest.raises(TransferError, match="line 2: an earlier line has the same library"):
        entries(library_line(b"a", code), library_line(b"a", code + b"!"))


def test_a_whole_number_in_a_rule_may_have_a_point():
    with closing(FileSource()) as source:
        source.load([b'{"bucket":"a","rules":{"ttl":60.0}}'])
        assert str(source.buckets()["a"]["ttl"]) == "60"
