"""An owner's part in CASPaxos (R7): it promises ballots for linearizable keys, and accepts their states.

D. Rystsov, "CASPaxos: Replicated State Machines without logs", 2018. The proposer is in proposer.py.

    question ─▶ a greater ballot was promised?  ─ yes ─▶ refused, with that ballot
                └ no ─▶ promise or state in the record of the key ─▶ commit log ─▶ disk ─▶ vote

Invariants
* A vote that promises or accepts something is on the disk before anybody hears of it, in every sync mode but `off`. So is a state
  that a reader is told.
* Questions of an older topology document are refused where the slot has other owners since (T5). So an owner that has lost its
  disk, and with it its promises, cannot break one: it has its place under a newer document.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from itertools import compress, count

from ringwise.core.cluster.formats import Format
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.merging import register as registers
from ringwise.core.data.merging.register import NO_BALLOT, Register, is_fast, is_register, stamp_of
from ringwise.core.data.merging.register_changes import changed, is_change
from ringwise.core.data.record import CHECKSUM_BYTES, UNKNOWN, encoded
from ringwise.core.peers import messages
from ringwise.core.peers.chunks import Chunk, decode_chunk, encode_chunk
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import (
    AcceptStates,
    AskRegisters,
    CompareStates,
    Question,
    RegisterVotes,
    Vote,
    WriteReply,
    encode,
)
from ringwise.core.replica.reservations import Reservations
from ringwise.core.replica.shared_state import NodeProtocol, SharedState

Then = Callable[[Vote], None]


def _nobody_waits() -> None: ...


# Stands for the digest of a record that is only on disk, and matches none. So the proposer is told LACKING, and then asks about
# that key by itself, which loads the record.
_NOT_IN_MEMORY = b"\xff" * messages.DIGEST_BYTES


class RegisterAcceptor(NodeProtocol):
    """Votes for this node and for the proposers on other nodes."""

    def __init__(self, shared: SharedState, reservations: Reservations) -> None:
        super().__init__(shared)
        self.reservations = reservations
        # Calls that tell votes, and the keys that these have changed: of this turn, and of earlier ones by log position.
        self.votes: list[Callable[[], None]] = []
        self._changed: set[bytes] = set()
        self.unsynced: deque[tuple[int, list[Callable[[], None]], set[bytes]]] = deque()
        self.answers: dict[tuple[int, int], tuple[Link, RegisterVotes]] = {}  # of this turn, by link and request

    def vote(self, question: Question, then: Then) -> None:
        """`then` gets the vote when it is on the disk, which may be in this turn or in a later one."""
        slot, rkey, ballot, next_ballot, known, state, base = question
        if rkey[:BUCKET_BYTES] not in self._live or self._topology.allows(Format.ONE_AGREEMENT):
            then(Vote(b"", refused=messages.STALE))
            return
        if self._store.failed:
            then(Vote(b"", refused=messages.NOT_WRITING))
            return
        record = self._store.find(slot, rkey)
        if record is None:
            self._loader.load(slot, rkey, partial(self.vote, question, then), partial(_refuse, then))
            return
        if ballot and not record and stamp_of(ballot) < self._clock.floor:
            # V8: the record was dropped, and with it the promises from before.
            then(Vote(b"", refused=messages.OBSOLETE_FRAME))
            return
        if ballot and not is_register(record) and self.reservations.is_held(rkey):
            # R11: a register would refuse the write of the holder.
            self.reservations.after_holder(rkey, partial(self._vote_late, self._topology.epoch, question, then))
            return
        register = registers.decode(record)
        if ballot and ballot < register.promised:
            then(Vote(register.promised))
            return
        if is_fast(ballot) and (is_register(record) or (record[: messages.DIGEST_BYTES] or UNKNOWN) != base):
            then(Vote(b"", refused=messages.LACKING))  # the proposer has to ask first what the owners have
            return
        if ballot:
            if state is None:
                register = register._replace(promised=ballot)
            else:
                register = Register(max(ballot, next_ballot), ballot, state, record if is_fast(ballot) else b"")
            try:
                self._keep(slot, rkey, record, register)
            except PageUnreadable as fault:
                self._loader.recover(fault, partial(self.vote, question, then), partial(_refuse, then))
                return
        is_known = register.accepted == known != NO_BALLOT or state is not None
        vote = Vote(ballot, register.accepted, None if is_known else register.state)
        if is_fast(register.accepted) and state is None:
            vote = vote._replace(base=encoded(register.base))
        if ballot:
            self._changed.add(rkey)
            self.votes.append(partial(then, vote))
        elif self.is_unsynced(rkey):
            self.votes.append(partial(then, vote))
        else:
            then(vote)

    def _vote_late(self, epoch: int, question: Question, then: Then) -> None:
        if self._topology.changed[question.slot] > epoch:
            then(Vote(b"", refused=messages.STALE))
        else:
            self.vote(question, then)

    def _keep(self, slot: int, rkey: bytes, old: bytes, register: Register) -> None:
        base, record = old[: messages.DIGEST_BYTES], register.encode()
        self._shared.late_writes.keep_replaced(rkey, record, old)
        self._journal.store(slot, rkey, base, record)

    def note_merged(self, rkey: bytes) -> None:
        """A hint or a repair has brought a state. Readers are told of it when it is on the disk."""
        if not self._topology.allows(Format.ONE_AGREEMENT):
            self._changed.add(rkey)
            self.votes.append(_nobody_waits)

    def is_unsynced(self, rkey: bytes) -> bool:
        """Whether the last promise or state of a key is not on the disk yet."""
        return rkey in self._changed or any(rkey in changed for _, _, changed in self.unsynced)

    # -- the usual case: nobody else has changed the key, or asked for a ballot

    def accept(self, chunk: Chunk, data: bytes, then: Callable[[], None]) -> None:
        """Stores records that were made from the present ones. `then` is called when they are on the disk."""
        self._journal.store_chunk(chunk, data)
        self._changed.update(chunk.rkeys)
        self.votes.append(then)

    def accept_from(self, link: Link, message: AcceptStates) -> None:
        """Records of another node."""
        chunk, size = decode_chunk(message.chunk), messages.DIGEST_BYTES
        slots, rkeys = chunk.slots, chunk.rkeys
        refusal = self._refusal_of(link, message, slots, rkeys)
        if refusal:
            refused = [(position, refusal) for position in range(len(slots))]
            self._peers.post(link, encode(WriteReply(message.id, [], [], refused)))
            return
        found = list(map(self._store.find, slots, rkeys))
        present = [_NOT_IN_MEMORY if record is None else registers.digest_of(record) for record in found]
        others: set[int] = set()  # positions of records that were made from another one
        if b"".join(present) != message.digests:
            sent = [message.digests[at : at + size] for at in range(0, len(message.digests), size)]
            others = {position for position, digest in enumerate(present) if digest != sent[position]}
        others.update(compress(count(), map(self.reservations.is_held, rkeys)))  # `vote` waits for the holder
        records = chunk.records
        if any(map(is_change, records)):
            records = list(records)
            for position, (present_record, record) in enumerate(zip(found, records, strict=True)):
                if is_change(record) and position not in others:
                    try:
                        after = changed(present_record or b"", record)
                    except PageUnreadable:
                        after = None
                    if after is None:
                        others.add(position)
                    else:
                        records[position] = after
        reply = WriteReply(message.id, [], [], [(position, messages.LACKING) for position in sorted(others)])
        tell = partial(self._peers.post, link, encode(reply))
        if len(others) == len(slots):
            tell()
            return
        data = message.chunk
        if others:
            taken = [position for position in range(len(slots)) if position not in others]
            slots, rkeys = [slots[position] for position in taken], [rkeys[position] for position in taken]
            bases, sent = [chunk.bases[position] for position in taken], [chunk.records[position] for position in taken]
            records = [records[position] for position in taken]
            data = encode_chunk(slots, rkeys, bases, sent)
            chunk = Chunk(slots, rkeys, bases, records)
        elif records is not chunk.records:
            chunk = Chunk(slots, rkeys, chunk.bases, records)
        self.accept(chunk, data, tell)

    def compare(self, link: Link, message: CompareStates) -> None:
        """Tells another node which of its states this owner has, too."""
        slots, rkeys = message.slots, message.rkeys
        refusal = self._refusal_of(link, message, slots, rkeys)
        refused = [(position, refusal) for position in range(len(slots))] if refusal else []
        if not refusal:
            records = [self._store.find(*row) or b"" for row in zip(slots, rkeys, strict=True)]
            checksums = [record[:CHECKSUM_BYTES] for record in records]
            unsynced = self._changed or self.unsynced
            if b"".join(checksums) != message.checksums or unsynced:
                for position, checksum in enumerate(checksums):
                    at = position * CHECKSUM_BYTES
                    is_same = checksum == message.checksums[at : at + CHECKSUM_BYTES]
                    if not is_same or (unsynced and self.is_unsynced(rkeys[position])):
                        refused.append((position, messages.LACKING))
        self._peers.post(link, encode(WriteReply(message.id, [], [], refused)))

    def _refusal_of(
        self, link: Link, message: AcceptStates | CompareStates, slots: Sequence[int], rkeys: Sequence[bytes]
    ) -> int:
        """The reason to refuse all of a message about these keys, which have the same bucket, or 0."""
        refusal = self._refusal(link, message)
        if not refusal and self._store.failed:
            return messages.NOT_WRITING
        if not refusal and rkeys[0][:BUCKET_BYTES] not in self._live:
            return messages.STALE
        if not refusal and message.epoch < self._topology.changed_max:
            return messages.STALE if any(self._topology.changed[slot] > message.epoch for slot in slots) else 0
        return refusal

    def _refusal(self, link: Link, message: AskRegisters | AcceptStates | CompareStates) -> int:
        """The reason to refuse all of a message, or 0."""
        if message.epoch > self._topology.epoch or not self._topology.formed:
            return messages.BEHIND
        if link.peer in self._topology.former or self._topology.allows(Format.ONE_AGREEMENT):
            return messages.STALE
        if message.stamp < self._clock.floor:
            return messages.OBSOLETE_FRAME
        return 0 if self._observe(message.stamp) else messages.FAR_STAMP

    # -- questions

    def answer(self, link: Link, message: AskRegisters) -> None:
        """Questions of another node."""
        refusal = self._refusal(link, message)

        def tell(position: int, vote: Vote) -> None:
            votes = self.answers.setdefault((id(link), message.id), (link, RegisterVotes(message.id, [])))[1].votes
            try:
                if vote.state:
                    vote = vote._replace(state=encoded(vote.state))
            except PageUnreadable:
                vote = Vote(b"", refused=messages.DAMAGED)
            votes.append((position, vote))

        for position, question in enumerate(message.questions):
            if refusal or self._topology.changed[question.slot] > message.epoch:
                tell(position, Vote(b"", refused=refusal or messages.STALE))
            else:
                self.vote(question, partial(tell, position))

    def seal(self) -> None:
        """Sends the answers of this turn."""
        answers, self.answers = self.answers, {}
        for link, votes in answers.values():
            self._peers.post(link, encode(votes))

    # -- the log

    def note_logged(self) -> None:
        """The log has the votes of this turn: they are told as soon as it is synced."""
        self.unsynced.append((self._store.position, self.votes, self._changed))
        self.votes, self._changed = [], set()
        self._store.sync_soon()

    @property
    def can_tell(self) -> bool:
        """Whether votes are on the disk that were not told yet."""
        store = self._store
        return bool(self.unsynced) and (store.failed or store.sync_mode == "off" or self.unsynced[0][0] <= store.synced)

    def tell_synced(self) -> None:
        """Tells the votes that are on the disk."""
        while self.can_tell:
            votes = self.unsynced.popleft()[1]
            if not self._store.failed:  # else the proposer notices it by its deadline
                for tell in votes:
                    tell()


def _refuse(then: Then, _error: object) -> None:
    then(Vote(b"", refused=messages.DAMAGED))
