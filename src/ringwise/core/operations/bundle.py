"""Several commands of one node on one key, as one step with one receipt (R19)."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, ClassVar

from msgspec import msgpack

from ringwise.core.operations.table import BUNDLE, Arguments, Step
from ringwise.core.operations.working_copy import WorkingCopy

REPLIES_BYTES_MAX = 64 * 1024  # afterwards, no further command runs

decode_replies = msgpack.Decoder(list[bytes]).decode


class Bundle(Step, kw_only=True):
    """Several commands on one key that run together, under one lease, and make one write.

    The result is a list of their replies. If the replies grow too large, the list ends early, and the remaining commands have
    not run.
    """

    steps: Sequence[Step]  # each has one argument, and replies with its error if it has one

    decides: ClassVar[bool] = True

    @staticmethod
    def forwarded(arguments: Sequence[Any], commands: Callable[[Arguments], Step]) -> Bundle:
        return Bundle(BUNDLE, steps=[commands([each]) for each in arguments])

    def arguments(self) -> Arguments:
        return [each for step in self.steps for each in step.arguments()]

    def parts(self) -> Sequence[bytes]:
        return [each for step in self.steps for each in step.parts()]

    def names(self) -> None:
        """Returns None, which means that the commands may use any member of the key's collection."""

    def run(self, working_copy: WorkingCopy) -> bytes:
        replies = []
        size = 0
        before = working_copy.whole()
        try:
            for step in self.steps:
                replies.append(reply := step.run(working_copy) or b"")
                if (size := size + len(reply)) > REPLIES_BYTES_MAX:
                    break
        except BaseException:
            working_copy.record = before  # after a failure, all run again one by one
            raise
        return msgpack.encode(replies)
