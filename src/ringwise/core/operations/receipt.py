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
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.group import Drafts, OutOfReach, WideStep
from ringwise.core.operations.table import BUNDLE, COMMANDS, Arguments, LabelledStep, Step, for_sender

WITH_RECEIPT = "with_receipt"  # the name under which such a step is forwarded
REPLY_BYTES_MAX = 40 * 1024 * 1024  # A receipt has room for all replies of a transaction, with their framing.
EMPTIED = "the bucket was emptied meanwhile, nothing was done; try again"


class Receipt(NamedTuple):
    """Holds a reply, or the code and the text of an error. The `reply` of an error is its cause."""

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


def _keep(draft: Draft, receipt: bytes) -> None:
    draft.write(Write(receipt if len(receipt) <= REPLY_BYTES_MAX else _TOO_LONG, tombstone=True))


class StepWithReceipt(WideStep, kw_only=True):
    """Its outcome is the encoded receipt of `step`. The reply of an operation that has none is its two records."""

    step: Step
    receipt_key: bytes
    prefix: bytes  # of the bucket. A flush takes the receipt away, so the step must not run afterwards
    is_repeated: bool
    forget_events: Callable[[], None] = lambda: None  # those of the earlier runs of `step` (R13)

    decides: ClassVar[bool] = True

    @property
    def is_brief(self) -> bool:  # type: ignore[override]
        return self.step.is_brief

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

    def run(self, draft: Draft) -> bytes:
        """Runs the first try on the key alone. Raises OutOfReach unless the draft has a place for the receipt."""
        # hot path
        if draft.receipt is None or self.is_repeated or draft.bucket.prefix != self.prefix:
            raise OutOfReach(draft.bucket, self.receipt_key)
        before = draft.whole()
        draft.is_unbounded = True
        try:
            receipt = msgpack.encode(Receipt(self._reply_on(draft), "", ""))
            if draft.whole() is not before:
                _keep(draft.receipt, receipt)
        except BaseException:
            draft.record = before
            raise
        return receipt

    def run_in(self, drafts: Drafts) -> bytes:
        """A repetition leaves a receipt even if it changes nothing, because the first owner may only be late."""
        if drafts.bucket.prefix != self.prefix:
            raise Busy(EMPTIED, Cause.EMPTIED)
        stored = drafts.open(self.receipt_key, True)
        if (earlier := versions.newest(stored.record)) is not None:
            self.forget_events()
            return earlier.value
        mark = drafts.mark()
        try:
            receipt = msgpack.encode(Receipt(self._reply(drafts), "", ""))
        except (Failure, OutOfReach) as error:
            if not self.is_repeated:
                raise
            drafts.undo(mark)
            self.forget_events()
            receipt = msgpack.encode(Receipt.of(error.failure if isinstance(error, OutOfReach) else error))
        if self.is_repeated or any(after is not before for before, after in drafts.used(mark).values()):
            _keep(drafts.draft(self.receipt_key, True), receipt)
        return receipt

    def _reply(self, drafts: Drafts) -> bytes:
        step = self.step
        return step.run_in(drafts) if isinstance(step, WideStep) else self._reply_on(drafts.draft(self.key, True))

    def _reply_on(self, draft: Draft) -> bytes:
        step = self.step
        before = draft.whole()
        if (reply := step.run(draft)) is not None:
            return reply
        return msgpack.encode(
            [for_sender(step.name, step.arguments(), each, draft.wall_ms) for each in (before, draft.whole())]
        )
