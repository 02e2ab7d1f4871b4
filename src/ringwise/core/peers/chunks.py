"""Records travel in *chunks*. A chunk has the writes of one batch that a node stores. Its bytes are the same in the frame
and in the commit log of that node.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from typing import TypeAlias

import msgspec

from ringwise.core.data.collections.collection_sync import as_sent, encoded_or_stub, is_stub, stub
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.record import UNKNOWN, encoded

Row: TypeAlias = tuple[int, bytes, bytes, bytes]  # of a chunk: slot, row key, base, record
OFFERED = UNKNOWN + b"\1"  # the base of a stub: no state has this digest


class Chunk(msgspec.Struct, array_like=True, frozen=True):
    """The writes of one batch, as parallel lists, which are encoded and decoded without a Python loop."""

    slots: list[int]
    row_keys: list[bytes]
    bases: list[bytes]  # the digest of the state that a record was made from: a replica in this state need not merge
    records: list[bytes]  # if the base has one byte more, a delta (core/data/collections/deltas.py)


class _Names(msgspec.Struct, array_like=True):
    """The first two columns of a chunk, for decoding its row keys without its records."""

    slots: msgspec.Raw
    row_keys: list[bytes]


_names_decoder = msgspec.msgpack.Decoder(_Names)
_chunk_encoder = msgspec.msgpack.Encoder(enc_hook=encoded)
_chunk_decoder = msgspec.msgpack.Decoder(Chunk)


def encode_chunk(
    slots: Sequence[int], row_keys: Sequence[bytes], bases: Sequence[bytes], records: Sequence[bytes]
) -> bytes:
    return _chunk_encoder.encode((slots, row_keys, bases, records))


def encode_rows(rows: Sequence[Row], offered: Container[int] = ()) -> bytes:
    """Encodes one or more writes as a chunk. A large record is sent as a delta where possible. The rows at the ordinals in
    `offered` carry only a stub, with which the receiver fetches the record.
    """
    slots, row_keys, bases, records = zip(*rows, strict=True)
    if not offered and {bytes}.issuperset(map(type, records)):
        return encode_chunk(slots, row_keys, bases, records)
    sent = [
        (OFFERED, stub(record)) if ordinal in offered else as_sent(base, record)
        for ordinal, (base, record) in enumerate(zip(bases, records, strict=True))
    ]
    return encode_chunk(slots, row_keys, [base for base, _ in sent], [record for _, record in sent])


def encode_offers(rows: Sequence[Row]) -> bytes:
    """Encodes writes for peers whose records are unknown. A large record becomes a stub, with which the receiver fetches it."""
    slots, row_keys, bases, records = zip(*rows, strict=True)
    sent = [encoded_or_stub(record) for record in records]
    # An owner merges the record of a linearizable key, since it may have to keep a late write (V10).
    offered_bases = [
        OFFERED if is_stub(record) else UNKNOWN if is_linearizable(record) else base or UNKNOWN
        for base, record in zip(bases, sent, strict=True)
    ]
    return encode_chunk(slots, row_keys, offered_bases, sent)


def decode_chunk(chunk: bytes) -> Chunk:
    """Decodes a chunk. Raises msgspec.DecodeError if the bytes are malformed."""
    columns = _chunk_decoder.decode(chunk)
    if not len(columns.slots) == len(columns.row_keys) == len(columns.bases) == len(columns.records):
        raise msgspec.ValidationError("columns of a chunk differ in length")
    return columns


def has_several_rows(chunk: bytes) -> bool:
    """Returns whether a chunk has more than one write, from the msgpack header of its first list."""
    # hot path
    return chunk[1] > 0x91


def row_keys_in(chunk: bytes) -> list[bytes]:
    """Returns the row keys of a chunk, without decoding or copying its records."""
    return _names_decoder.decode(chunk).row_keys
