"""Frames arrive whole, however the stream is cut, and damage is noticed."""

import struct
from contextlib import suppress

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from ringwise.core.peers.messages import (
    ForwardReply,
    Hello,
    Message,
    Outcome,
    Read,
    RelayWrite,
    Write,
    decode,
    encode,
    encode_large,
)
from ringwise.wire.frame import FrameDamaged, FrameReader, frame

MESSAGES: list[Message] = [
    Hello(1, b"c" * 16, b"n" * 6, "n1", 7, 3, "127.0.0.1", 9379),
    Write(1, 2, 3 << 60, b"chunk" * 100),
    Read(2, 2, True, [1, 2], [b"a", b"b"], [b"", b"12345678"]),
    ForwardReply(3, [Outcome(0, b"", b"after", "", "")], 0),
]


@given(st.lists(st.sampled_from(MESSAGES), max_size=5), st.lists(st.integers(1, 400), max_size=20))
def test_messages_arrive_whole_however_the_stream_is_cut(sent: list[Message], cuts: list[int]) -> None:
    stream = b"".join(map(encode, sent))
    reader = FrameReader(decode)
    received: list[Message] = []
    for size in [*cuts, len(stream)]:
        received += reader.feed(stream[:size])
        stream = stream[size:]
    assert received == sent


@given(st.sampled_from(MESSAGES), st.data())
def test_a_flipped_bit_is_noticed(message: Message, data: st.DataObject) -> None:
    damaged = bytearray(encode(message))
    at = data.draw(st.integers(4, len(damaged) - 1))  # with a wrong length, bytes may only seem to be missing
    damaged[at] ^= 1 << data.draw(st.integers(0, 7))
    with pytest.raises(FrameDamaged):
        FrameReader(decode).feed(bytes(damaged))


@given(st.binary(max_size=200))
def test_garbage_is_damage_or_an_unfinished_frame(garbage: bytes) -> None:
    with suppress(FrameDamaged):
        assert FrameReader(decode, frame_bytes_max=1000).feed(garbage) == []


def test_a_frame_that_claims_too_much_is_refused_before_it_is_read() -> None:
    with pytest.raises(FrameDamaged, match="the limit is 100"):
        FrameReader(decode, frame_bytes_max=100).feed(struct.pack(">II", 101, 0))


@pytest.mark.parametrize("owner", [b"", b"owner!"])
def test_a_large_write_has_the_same_frame_without_its_copies(owner: bytes) -> None:
    write = Write(1 << 40, 2, 3, bytes(range(256)) * 2_048, owner, span=len(owner) // 3)
    large = encode_large(write)
    assert (len(large), bytes(large)) == (len(encode(write)), encode(write))


def test_a_frame_without_a_message_is_damage() -> None:
    with pytest.raises(FrameDamaged, match="invalid message"):
        FrameReader(decode).feed(frame(b"\x93\x01\x02\x03"))


def test_a_relayed_write_of_the_last_release_has_no_span() -> None:
    stored = msgspec.msgpack.encode([28, 1, 2, 3, b"chunk", b"", 4, [b"other!"]])
    write = RelayWrite(1, 2, 3, b"chunk", b"", 4, [b"other!"])
    assert decode(stored) == write
    assert encode(write) == frame(msgspec.msgpack.encode([*msgspec.msgpack.decode(stored), False, 0]))
