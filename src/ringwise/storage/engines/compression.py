"""Compresses the records of one bucket with Zstandard (RFC 8878), one by one, for the engines `btree` and `memory`.

    compressed record    method u8 | the record, or a Zstandard frame without its magic number

A small record has too little repetition in itself. But the records of one bucket are often alike, such as JSON with the same
field names. So a dictionary is trained on the first small records, and is kept if it makes other ones smaller, too.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence

import zstandard

from ringwise.storage.errors import BlockDamaged

ALONE_BYTES_MIN = 512  # a smaller record needs a dictionary
BYTES_MIN = 96  # a smaller record is mostly its checksum, stamp and dot
BYTES_MAX = 2 * 1024 * 1024  # some milliseconds
SAMPLE_BYTES_MAX = 2048
SAMPLES = 1000
TRAIN_AGAIN_RECORDS = 100_000  # after a dictionary that did not pay
DICTIONARY_BYTES = 16 * 1024
RATIO_MAX = 0.85  # a smaller gain is not worth the time of each read

_RAW, _ALONE, _WITH_DICTIONARY = b"\0", b"\1", b"\2"
_FORMAT = zstandard.FORMAT_ZSTD1_MAGICLESS
_PARAMETERS = zstandard.ZstdCompressionParameters(format=_FORMAT, compression_level=1, write_dict_id=False)


class _Codec(threading.local):
    """Zstandard's contexts. Each thread gets its own."""

    def __init__(self, dictionary: bytes = b"") -> None:
        data = zstandard.ZstdCompressionDict(dictionary) if dictionary else None
        self.compress = zstandard.ZstdCompressor(dict_data=data, compression_params=_PARAMETERS).compress
        self.decompress = zstandard.ZstdDecompressor(dict_data=data, format=_FORMAT).decompress


_PLAIN_CODEC = _Codec()


class Compressor:
    """The compression of one bucket. Only one thread may compress, and any thread may decompress."""

    def __init__(self, dictionary: bytes = b"", has_samples: Callable[[], None] = lambda: None) -> None:
        self._has_samples = has_samples  # It is called when there are enough samples.
        self._codecs = {_ALONE: _PLAIN_CODEC}
        self._samples: list[bytes] = []
        self._to_skip = 0  # So many small records pass before samples are collected again.
        self.use(dictionary)

    def use(self, dictionary: bytes) -> None:
        """Adopts a dictionary from `train`, but only the first one, because its records cannot be read without it."""
        if dictionary and _WITH_DICTIONARY not in self._codecs:
            self._codecs[_WITH_DICTIONARY] = _Codec(dictionary)

    def compress(self, record: bytes) -> bytes:
        size = len(record)
        if not BYTES_MIN <= size <= BYTES_MAX:
            return _RAW + record
        method = _ALONE
        if size <= SAMPLE_BYTES_MAX:
            if _WITH_DICTIONARY in self._codecs:
                method = _WITH_DICTIONARY
            else:
                self._sample(record)
                if size < ALONE_BYTES_MIN:
                    return _RAW + record
        frame = self._codecs[method].compress(record)
        return method + frame if len(frame) <= RATIO_MAX * size else _RAW + record

    def decompress(self, data: bytes) -> bytes:
        """Returns the record, or raises BlockDamaged. Damaged data may also give a wrong record, which fails its checksum."""
        method = data[:1]
        rest = data[1:]
        if method == _RAW:
            return rest
        if method not in self._codecs:
            raise BlockDamaged("a compressed record is damaged, or its dictionary is")
        try:
            if not BYTES_MIN <= zstandard.get_frame_parameters(rest, format=_FORMAT).content_size <= BYTES_MAX:
                raise BlockDamaged("a compressed record has an impossible size")
            return self._codecs[method].decompress(rest)
        except zstandard.ZstdError as error:
            raise BlockDamaged(f"a compressed record is damaged: {error}") from error

    def take_samples(self) -> list[bytes]:
        """Returns the collected sample records for `train` and forgets them, or returns [] if there are not enough yet."""
        if len(self._samples) < SAMPLES:
            return []
        samples = self._samples
        self._samples = []
        self._to_skip = TRAIN_AGAIN_RECORDS
        return samples

    def _sample(self, record: bytes) -> None:
        if self._to_skip:
            self._to_skip -= 1
        elif len(self._samples) < SAMPLES:
            self._samples.append(record)
            if len(self._samples) == SAMPLES:
                self._has_samples()


def train(samples: Sequence[bytes]) -> bytes:
    """Returns a dictionary for these records, or b"" if it would save too little. It is slow, so call it in a worker."""
    tests = samples[::10]
    try:
        others = [sample for number, sample in enumerate(samples) if number % 10]
        dictionary = zstandard.train_dictionary(DICTIONARY_BYTES, [*others], k=200, d=8).as_bytes()
    except zstandard.ZstdError:  # the samples have nothing in common
        return b""
    before, after = (sum(map(len, map(each.compress, tests))) for each in (Compressor(), Compressor(dictionary)))
    return dictionary if after <= RATIO_MAX * before else b""
