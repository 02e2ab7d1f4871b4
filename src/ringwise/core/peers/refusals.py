"""The codes by which a node says why it has refused a request, or one ordinal of it. It has applied nothing there."""

from __future__ import annotations

BEHIND = 1  # its topology document is older than the frame's: it needs the document, then the frame again
STALE = 2  # the owners of the slot, or the incarnation of the bucket, changed after the frame's epoch (T5)
NOT_WRITING = 3  # its log has failed (S3)
OVERLOADED = 4  # too many keys wait to be loaded, or its memtable is full
FAR_STAMP = 5  # the frame's stamp is beyond the maximum clock offset (V7)
DAMAGED = 6  # its record is damaged, and the other owners did not have it (S4)
NOT_READY = 7  # its Merkle tree is not complete yet (R5)
NO_ROOM = 8  # it cannot keep one more hint, so it is no fallback (R4)
OBSOLETE_FRAME = 9  # the frame is older than a quiescence of all members, so no request waits for it (V8)
LACKING = 10  # it still fetches the missing parts of a large collection
LINEARIZABLE = 11  # the key is linearizable, and takes no ordinary writes (V10)
OUTBID = 12  # it has promised a greater ballot for the group (R12)
LATE = 13  # the sender may have given up this Forward, or an earlier one of its round (R1)
OWNER_IS_UP = 14  # it reaches an owner whose place it should take, so it is no fallback (R2)


def refuse_epoch(epoch: int, own: int) -> int:
    """Returns the code with which a node at the epoch `own` refuses a request that was made at `epoch`: BEHIND if the
    request's epoch is newer, STALE if it is older, and 0 if the two are equal (T5).
    """
    if epoch == own:
        return 0
    return BEHIND if epoch > own else STALE
