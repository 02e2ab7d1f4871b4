"""Starts the commands of a connection in their order (B1, B2). session.py reads them, and runs a plain GET or SET itself.

a command ─┬─ it overtakes nothing ───────────────────────────────▶ it runs
           ├─ it and the next ones update one key ────────────────▶ they share a step (execute/shared_step.py)
           ├─ a write that waits for its wave (waves.py) ─────────▶ the queue of its key (key_queues.py); others pass it
           └─ it follows an unanswered read or update (order.py) ─▶ the backlog, with all that comes after it
"""

from __future__ import annotations

from collections import deque
from functools import partial

from ringwise.core.cluster.ring import HASHTAG, tag_of
from ringwise.server.connection.key_queues import KeyQueues, QueuedWrite, keys_to_queue
from ringwise.server.connection.order import ALL_KEYS
from ringwise.server.connection.reply_batch import ReplyBatch, Unheard
from ringwise.server.connection.reply_queue import WINDOW_MIN, ReplyQueue
from ringwise.server.connection.waves import HANDS_OVER, Waves
from ringwise.server.execute.shared_step import SharedStep, shared_step
from ringwise.wire.resp import Request

CLOSED_WAIT_MS = 600_000  # A closed connection gives up after this time, since a crashed command never ends.
CLOSED_LOOK_MS = 5  # So often a closed connection looks whether its next wave may begin.


class Pipeline(ReplyQueue):
    """A client with the commands that it has sent, and that have not begun."""

    __slots__ = ("_admission", "_backlog", "_holders", "_lacks_reads", "_queued", "_unshared", "_updating", "_waves")

    def _begin_pipeline(self) -> None:
        self._admission = self.clients.admission_at(self.node)
        self._updating, self._holders = self.order.updating, self._admission.holders
        self._waves, self._queued = Waves(self._table.role_in), KeyQueues()
        self._backlog: deque[Request] = deque()
        self._unshared = 0  # So many commands run one by one, because their shared step was refused.
        self._lacks_reads = False  # A read waits for earlier ones.
        self._resumes = False  # A coming turn will go on with the backlog.
        # A round lasts until a command is answered that has left the backlog in it.
        self._round_began_ms, self._round_commands = 0.0, 0

    def _look_up(self, requests: list[Request], batch: ReplyBatch, index: int) -> bool:
        """Runs a command by the table, unless it has to wait. Returns whether the next one may run. HOT"""
        line, table = requests[index], self._table
        follows = index or self._batches[0] is not batch
        if (follows or line[0] not in table.writes) and not self._admits(requests, batch, index):
            return self._put_back(requests, batch, index)
        has_next = index + 1 < len(requests)
        if self._unshared:
            self._unshared -= 1
        elif (
            has_next
            and not (self._updating or self._queued)
            and (step := shared_step(self, table, requests, index))
            and (not step.crosses or self._is_answered_before(requests, batch, index))
            and not (follows and self._must_wait(step.role, batch, index))
        ):
            self._put_back(requests, batch, index)
            self._updating.add(ALL_KEYS)
            step.begin(batch.began_ms, partial(self._end_shared, step, batch.began_ms))
            return False
        if follows and self._must_wait(table.role_in(line), batch, index):
            if keys := keys_to_queue(self, table, line):
                self._queue_write(QueuedWrite(line, keys, batch, index))
            return self._put_back(requests, batch, index + bool(keys))
        table.run(self, line, self.level, batch, index, self.order)
        if has_next and (
            self._updating
            or self.closing
            or self.unanswered
            or not self.authenticated
            or (self.topics and (self.is_listening or self._batches[-1] is not batch))  # it has got its own message
        ):
            return self._put_back(requests, batch, index + 1)
        return True

    def _must_wait(self, role: int, batch: ReplyBatch, index: int) -> bool:
        """In a grouped bucket, all writes keep their order anyway."""
        return (
            role >= HANDS_OVER
            and not self.node.bucket.grouped
            and self._waves.must_wait(role, self._batches, batch, index)
        )

    def _queue_write(self, write: QueuedWrite) -> None:
        self._queued.add(write)
        if self._must_wait(role := self._table.role_in(write.line), write.batch, write.index):
            self._waves.add(role, write.note_due)
        else:
            write.note_due()

    def _queues_behind_update(self) -> bool:
        """Takes the first command of the backlog, if it is a write that waits only for earlier ones of its own keys."""
        line = self._backlog[0]
        if ALL_KEYS in self._updating or self.unanswered or self.topics or self.queue is not None:
            return False
        if self.patience.has_left or self.patience.may_bring_old_requests:
            return False
        keys = keys_to_queue(self, self._table, line)
        if not keys or any(key in self._reading or (HASHTAG in key and tag_of(key) in self._updating) for key in keys):
            return False
        self._batches.append(batch := ReplyBatch(self, 1, [self._backlog.popleft()]))
        self._count_taken(1)
        self._queue_write(QueuedWrite(line, keys, batch, 0))
        return True

    def _count_taken(self, commands: int) -> None:
        self._open += commands
        self._round_commands += commands
        self.clients.commands_total += commands
        self.node.bucket.requests += commands

    def _next_wave(self) -> None:
        """Its commands have left the backlog, so they run even if the client has gone."""
        self._waves.go_on()
        self._queued.go_on(self, self._table)
        if self.gone and self._queued and self.now.wall_ms < self.last_active_ms + CLOSED_WAIT_MS:
            self.node.after(CLOSED_LOOK_MS, self._next_wave)

    def _follows_update(self, request: Request) -> bool:
        """A command without keys may change the meaning of a queued write, and a script may use any key."""
        command, line = self._table.innermost(request)
        if self._queued:
            keys = () if command is None or command.is_script else command.keys_of(line)
            if not keys or not self._queued.keys().isdisjoint(keys):
                return True
        return self.order.follows_update(command, line)

    def _end_shared(self, step: SharedStep, began_ms: float, replies: list[bytes] | None) -> None:
        """Its commands have stayed at the head of the backlog."""
        self._updating.discard(ALL_KEYS)
        if self.closing:
            return
        if replies is None:
            self._unshared = step.count
        else:
            batch = ReplyBatch(self, step.count, [self._backlog.popleft() for _ in replies])
            batch.began_ms = began_ms
            self._batches.append(batch)
            self._count_taken(step.count)
            for index, reply in enumerate(replies):
                batch.fill(index, reply)
        self._resume_later()

    def _admits(self, requests: list[Request], batch: ReplyBatch, index: int) -> bool:
        command, line = self._table.innermost(requests[index])
        if command is not None and command.only_reads and not self._may_read():
            return False
        is_first = command is not None and command.barrier and self._is_answered_before(requests, batch, index)
        return command is None or self.order.admits(command, line, batch, is_first)

    def _may_read(self) -> bool:
        """Returns whether one more read may be under way (B3). HOT"""
        reads = len(self._reading)
        self._lacks_reads = reads >= self._reads_max and reads * len(self._holders) ** 2 >= WINDOW_MIN
        return not self._lacks_reads

    def _is_answered_before(self, requests: list[Request], batch: ReplyBatch, index: int) -> bool:
        """Whether all earlier commands are answered. Within a batch, that is known only behind another barrier."""
        if index:
            before, _ = self._table.innermost(requests[index - 1])
            return batch.replies[index - 1] is not None and before is not None and before.barrier
        return not any(None in each.replies for each in self._batches if each is not batch)

    def _put_back(self, requests: list[Request], batch: ReplyBatch, index: int) -> bool:
        """The requests from `index` on have to wait. Returns False."""
        self._backlog.extendleft(reversed(requests[index:]))
        self._open -= len(requests) - index
        del batch.replies[index:]
        if not batch.replies:
            self._batches.pop()
            self.unanswered += isinstance(batch.replies, Unheard)  # its command has not run
        return False

    def _resume_later(self) -> None:
        if not self._resumes:
            self._resumes = True
            self._later(self._resume)

    def _resume(self) -> None:
        raise NotImplementedError
