"""What an owner remembers of a SET or DEL that it repeats in the place of another owner (R1)."""

from __future__ import annotations

from msgspec import Struct

from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import Dot, Sibling


class Takeover(Struct, eq=False):
    stamp: int  # The sender has given the write this stamp.
    new_stamp: int  # This is above all stamps that the first owner can have given it.
    reads_all_others: bool  # A majority without the first owner includes all other owners.
    of_key: dict[int, Takeover]  # These are the recent takeovers of its key on this node, by their new stamps.
    write: Write | None = None  # A DEL has none.
    dot: Dot | None = None  # This is set when the repetition has written a version.

    def original_stamp(self, stamp: int) -> int:
        """Returns the sender's stamp if this is the new stamp of a repetition, and otherwise the stamp itself."""
        return self.of_key[stamp].stamp if stamp in self.of_key else stamp

    def comes_after(self, version: Sibling) -> bool:
        """Returns whether a SET that the repetition has not seen is earlier, or may be the first copy of a repeated one."""
        writes = [(each.write.value, each.write.expiry_ms) for each in self.of_key.values() if each.write]
        return version.stamp < (self.new_stamp if (version.value, version.expiry_ms) in writes else self.stamp)
