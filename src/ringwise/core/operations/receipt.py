"""A step that may be sent to several owners, and takes effect once (R19).

Its *receipt* is a tombstone with its outcome, under a key of its own in the same group. The step reads and writes that key as any
other one, so the agreement (R12) makes the receipt and the changes whole or absent. A second run finds the receipt.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, ClassVar, NamedTuple

from msgspec import msgpack

from ringwise.core.data.merging import versions
from ringwise.core.data.merging.versions import Write
from ringwise.core.errors import Busy, Cause, Failure, Relayed, UnknownOutcome
from ringwise.core.operations.bundle import Bundle
from ringwise.core.operations.group import OutOfReach, WideStep, WorkingCopies
from ringwise.core.operations.table import BUNDLE, COMMANDS, Arguments, LabelledStep, Step, for_sender
from ringwise.core.operations.working_copy import WorkingCopy

WITH_RECEIPT = "with_receipt"  # the name under which such a step is forwarded
REPLY_BYTES_MAX = 40 * 1024 * 1024  # A receipt has room for all replies of a transaction, with their framing.
EMPTIED = "the bucket was emptied meanwhile, nothing was done; try again"


class Receipt(NamedTuple):
    """The outcome of a step: its reply, or the code and the text of its error. For an error, `reply` encodes the cause."""

    reply: bytes
    code: str
    text: str

    @staticmethod
    def of(failure: Failure) -> Receipt:
        return Receipt(failure.cause.to_bytes(), failure.code, str(failure))

    def failure(self) -> Failure:
        return Relayed(self.code, self.text, unknown=self.code == UnknownOutcome.code, cause=int.from_bytes(self.reply))


decode_receipt = msgpack.Decoder(Receipt).decode
decode_records = msgpack.Decoder(tuple[bytes, bytes]).decode
_TOO_LONG = msgpack.encode(Receipt.of(UnknownOutcome(1, 0, "its coordinator died, and its reply was too long to keep")))


def _keep(working_copy: WorkingCopy, receipt: bytes) -> None:
    working_copy.write(Write(receipt if len(receipt) <= REPLY_BYTES_MAX else _TOO_LONG, tombstone=True))


class StepWithReceipt(WideStep, kw_only=True):
    """Wraps a step so that it takes effect only once, and returns the encoded receipt as its result.

    If the step has no reply of its own, the receipt has the key's records before and after the step. A *repeated try* is sent
    when the first try has got no answer.
    """

    step: Step
    receipt_key: bytes
    prefix: bytes  # The prefix of the bucket. A flush takes the receipt away, so the step must not run afterwards.
    is_repeated: bool
    forget_events: Callable[[], None] = lambda: None  # drops the key events of earlier runs of `step` (R13)

    decides: ClassVar[bool] = True

    @staticmethod
    def of(key: bytes, step: Step, receipt_key: bytes, prefix: bytes, is_repeated: bool) -> StepWithReceipt:
        return StepWithReceipt(
            WITH_RECEIPT,
            (),
            key,
            step.is_several,
            step=step,
            receipt_key=receipt_key,
            prefix=prefix,
            is_repeated=is_repeated,
        )

    @staticmethod
    def forwarded(key: bytes, arguments: Sequence[Any], commands: Callable[[Arguments], Step]) -> StepWithReceipt:
        receipt_key, prefix, is_repeated, name, kind, *given = arguments
        if name.decode() == BUNDLE:
            step: Step = Bundle.forwarded(given, commands)
        else:
            step = commands(given) if name.decode() == COMMANDS else LabelledStep(name.decode(), given, kind.decode())
        return StepWithReceipt.of(key, step, receipt_key, prefix, bool(is_repeated))

    def arguments(self) -> Arguments:
        name = self.step.name.encode()
        kind = self.step.kind.encode()
        return self.receipt_key, self.prefix, int(self.is_repeated), name, kind, *self.step.arguments()

    def named_keys(self) -> Sequence[bytes]:
        return self.step.named_keys()

    def parts(self) -> Sequence[bytes]:
        return [self.receipt_key, *self.step.parts()]

    def run(self, working_copy: WorkingCopy) -> bytes:
        """Runs the step's first try on a single key, and returns the receipt, which is stored if the step has changed the
        key. Raises OutOfReach if `run_in` is needed: for a repeated try, an emptied bucket, or a working copy without a
        `receipt`.
        """
        # hot path
        if working_copy.receipt is None or self.is_repeated or working_copy.bucket.prefix != self.prefix:
            raise OutOfReach(working_copy.bucket, self.receipt_key)
        before = working_copy.whole()
        working_copy.is_unbounded = True
        try:
            receipt = msgpack.encode(Receipt(self._reply_on(working_copy), "", ""))
            if working_copy.whole() is not before:
                _keep(working_copy.receipt, receipt)
        except BaseException:
            working_copy.record = before
            raise
        return receipt

    def run_in(self, working_copies: WorkingCopies) -> bytes:
        """Returns the stored receipt if the step has run before. Otherwise runs the step, and returns the new receipt.

        A first try stores it only after a change. A repeated try always does, so that a delayed first try cannot run afterwards.
        """
        if working_copies.bucket.prefix != self.prefix:
            raise Busy(EMPTIED, Cause.EMPTIED)
        stored = working_copies.open(self.receipt_key, True)
        if (earlier := versions.newest(stored.record)) is not None:
            self.forget_events()
            return earlier.value
        savepoint = working_copies.savepoint()
        try:
            receipt = msgpack.encode(Receipt(self._reply(working_copies), "", ""))
        except (Failure, OutOfReach) as error:
            if not self.is_repeated:
                raise
            working_copies.undo(savepoint)
            self.forget_events()
            receipt = msgpack.encode(Receipt.of(error.failure if isinstance(error, OutOfReach) else error))
        if self.is_repeated or any(after is not before for before, after in working_copies.used(savepoint).values()):
            _keep(working_copies.working_copy(self.receipt_key, True), receipt)
        return receipt

    def _reply(self, working_copies: WorkingCopies) -> bytes:
        step = self.step
        return (
            step.run_in(working_copies)
            if isinstance(step, WideStep)
            else self._reply_on(working_copies.working_copy(self.key, True))
        )

    def _reply_on(self, working_copy: WorkingCopy) -> bytes:
        step = self.step
        before = working_copy.whole()
        if (reply := step.run(working_copy)) is not None:
            return reply
        return msgpack.encode(
            [
                for_sender(step.name, step.arguments(), each, working_copy.wall_ms)
                for each in (before, working_copy.whole())
            ]
        )
