"""Conditions: faults of a node that need an operator.

The part that finds a fault sets the condition, and clears it when the fault is over. The log, `INFO`, `ringwise status`, `/ready`
and `/metrics` read the same list, so an operator sees the same words everywhere.

A condition has a remedy of its own only if that holds in any state of the cluster, as setting a clock does. Whether a member is
to be replaced depends on all others, so admin/next_step.py decides that.

A note is something that an operator should know, although nothing is broken. Only `INFO`, `ringwise status` and the live page
show it. It raises no alert, and leaves the exit code of `status` alone.
"""

from __future__ import annotations

from typing import NamedTuple

from ringwise.core.timers import Signal

SEE_STATUS = "'ringwise status' names the next step"


class Condition(NamedTuple):
    name: str  # for programs: it never changes
    message: str
    remedy: str
    severe: bool  # the node refuses requests because of it, and `/quorum` answers 503

    @property
    def text(self) -> str:
        """Returns the message and the remedy as one line."""
        return " ".join(f"{self.message} / {self.remedy}".split())


class Conditions:
    """The conditions and notes of one node. The signal `changed` tells of every change of a condition."""

    def __init__(self) -> None:
        self.changed = Signal()
        self._by_name: dict[str, Condition] = {}
        self.notes: dict[str, str] = {}  # The texts by name. Only `set_note` and `clear_note` change them.

    def set(self, name: str, message: str, remedy: str = SEE_STATUS, *, severe: bool = False) -> None:
        """Adds a condition, or replaces the one with this name."""
        condition = Condition(name, message, remedy, severe)
        if self._by_name.get(name) != condition:
            self._by_name[name] = condition
            self.changed.notify()

    def clear(self, name: str) -> None:
        if self._by_name.pop(name, None) is not None:
            self.changed.notify()

    def all(self) -> list[Condition]:
        """Returns all conditions that are set, in the order in which they appeared."""
        return list(self._by_name.values())

    def set_note(self, name: str, text: str) -> None:
        """Adds or replaces a note. If several nodes have a note with the same text, `ringwise status` shows it once."""
        self.notes[name] = " ".join(text.split())

    def clear_note(self, name: str) -> None:
        self.notes.pop(name, None)
