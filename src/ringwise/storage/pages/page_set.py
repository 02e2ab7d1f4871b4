"""A set of the pages of one collection, as a sparse bitmap: all pages of a gigabyte take some hundred kilobytes."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from ringwise.core.data.collections.pages import NUMBER_BYTES

WORD_BITS = 64


class PageSet:
    """A set of page numbers. A page is given as bytes that begin with its number."""

    __slots__ = ("words",)

    def __init__(self, words: dict[int, int] | None = None) -> None:
        self.words = words or {}  # by number // WORD_BITS. None of them is 0

    @classmethod
    def of(cls, pages: Iterable[bytes]) -> PageSet:
        made = cls()
        for page in pages:
            made.add(page)
        return made

    @classmethod
    def of_range(cls, numbers: range) -> PageSet:
        words = {}
        for word in range(numbers.start // WORD_BITS, -(-numbers.stop // WORD_BITS)):
            low = max(0, numbers.start - word * WORD_BITS)
            high = min(WORD_BITS, numbers.stop - word * WORD_BITS)
            if low < high:
                words[word] = (1 << high) - (1 << low)
        return cls(words)

    def add(self, page: bytes) -> None:
        word, bit = divmod(int.from_bytes(page[:NUMBER_BYTES]), WORD_BITS)
        self.words[word] = self.words.get(word, 0) | 1 << bit

    def update(self, other: PageSet) -> None:
        for word, bits in other.words.items():
            self.words[word] = self.words.get(word, 0) | bits

    def __sub__(self, other: PageSet) -> PageSet:
        return PageSet({word: left for word, bits in self.words.items() if (left := bits & ~other.words.get(word, 0))})

    def __contains__(self, page: object) -> bool:
        assert isinstance(page, bytes)
        word, bit = divmod(int.from_bytes(page[:NUMBER_BYTES]), WORD_BITS)
        return bool(self.words.get(word, 0) >> bit & 1)

    def __bool__(self) -> bool:
        return bool(self.words)

    def __len__(self) -> int:
        return sum(map(int.bit_count, self.words.values()))

    def __iter__(self) -> Iterator[bytes]:
        """Yields the page numbers as bytes, in ascending order."""
        for word in sorted(self.words):
            bits = self.words[word]
            while bits:
                yield (word * WORD_BITS + (bits & -bits).bit_length() - 1).to_bytes(NUMBER_BYTES)
                bits &= bits - 1

    @property
    def end(self) -> int:
        """Returns the greatest page number plus one, or 0 for an empty set."""
        last = max(self.words, default=0)
        return last * WORD_BITS + self.words.get(last, 0).bit_length()
