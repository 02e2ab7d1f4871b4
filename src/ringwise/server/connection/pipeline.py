"""Starts the commands of a connection in their order (B1, B2).

    a command ─┬─ a plain GET or SET ─────────────────────────────────▶ it goes straight to the node
               ├─ it overtakes nothing ───────────────────────────────▶ the command table runs it
               ├─ it and the next ones update one key ────────────────▶ they share a step (execute/shared_step.py)
               ├─ a write that waits for a SET, or for its wave ──────▶ the queue of its key (key_queues.py); others pass it
               └─ it follows another unanswered command (order.py) ───▶ the backlog, with all that comes after it

The hot path is `GET`, and `SET` with at most an expiry. It creates no object for an operation: the batch is the sink, and the
index is its slot.

The connection ends at the first write that its client has given up (R22, patience.py).
"""

from __future__ import annotations

from collections.abc import Callable, Container
from functools import partial

from ringwise.core.cluster.hash_tags import HASHTAG, tag_of
from ringwise.server.connection.admission_control import AdmissionControl
from ringwise.server.connection.backlog import Backlog
from ringwise.server.connection.clients import Client
from ringwise.server.connection.command_queue import CommandQueue
from ringwise.server.connection.key_queues import KeyQueues, QueuedWrite, keys_to_queue
from ringwise.server.connection.order import ALL_KEYS
from ringwise.server.connection.reply_batch import ReplyBatch, lone_slot
from ringwise.server.connection.reply_queue import Muted
from ringwise.server.connection.waves import HANDS_OVER, Waves
from ringwise.server.errors import printable
from ringwise.server.execute.call import Command, CommandTable
from ringwise.server.execute.function import follows_set
from ringwise.server.execute.group_read import read_as_step, reads_here
from ringwise.server.execute.shared_step import SharedStep, shared_step
from ringwise.server.monitoring.hot_keys import Use
from ringwise.server.node_interface import Node
from ringwise.server.transactions.multi import queue_up
from ringwise.wire.replies import error
from ringwise.wire.resp import Request

CLOSED_WAIT_MS = 600_000  # A closed connection gives up after this time, since a crashed command never ends.
CLOSED_CHECK_MS = 5  # So often a closed connection checks whether its next wave may begin.
NOAUTH = "NOAUTH Authentication required."
# In RESP2, a subscriber could not tell the replies of other commands from messages.
_WHILE_LISTENING = frozenset(
    ("subscribe", "psubscribe", "ssubscribe", "unsubscribe", "punsubscribe", "sunsubscribe", "ping", "quit", "reset")
)
_ANSWERED_ALWAYS = frozenset(name.encode() for name in _WHILE_LISTENING - {"ping", "quit"})
_GET = frozenset((b"GET", b"get"))
_SET = frozenset((b"SET", b"set"))
_OPTION_UNITS_MS = {b"EX": 1000, b"ex": 1000, b"PX": 1, b"px": 1}
_COMMAND_UNITS_MS = {b"SETEX": 1000, b"setex": 1000, b"PSETEX": 1, b"psetex": 1}
_SETS: list[Container[bytes]] = [(), (), (), _SET, _COMMAND_UNITS_MS, _SET]  # The index is the number of words.


def _expiring_set(arguments: Request, wall_ms: int) -> tuple[bytes, bytes, bytes, int]:
    """Parses `SET key value EX|PX time`, SETEX or PSETEX into name, key, value and expiry in wall-clock milliseconds. The
    expiry is -1 if the command has any other form.
    """
    # hot path
    if len(arguments) == 5:
        name, key, value, option, time = arguments
        unit_ms = _OPTION_UNITS_MS.get(option)
    else:
        name, key, time, value = arguments
        unit_ms = _COMMAND_UNITS_MS.get(name)
    if unit_ms and time.isdigit() and len(time) < 13 and time >= b"1":  # It is not zero, and has none in front.
        return name, key, value, wall_ms + int(time) * unit_ms
    return name, key, value, -1


def _not_while_listening(command: Command, arguments: Request) -> bytes:
    """Returns Redis's error for a command that a subscriber may not send in RESP2."""
    name = (
        f"{command.name}|{printable(arguments[1].lower())}" if command.subcommands and arguments[1:] else command.name
    )
    allowed = "(P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET"
    return error(f"ERR Can't execute '{name}': only {allowed} are allowed in this context")


class Pipeline:
    __slots__ = (
        "_admission",
        "_backlog",
        "_client",
        "_held",
        "_patience",
        "_reading",
        "_replies",
        "_setting",
        "_table",
        "_unshared",
        "_updating",
        "_value_max",
        "_waves",
        "_window",
        "_written",
        "queued",
    )

    def __init__(self, client: Client, table: CommandTable, backlog: Backlog, admission: AdmissionControl) -> None:
        self._client = client
        self._table = table
        self._backlog = backlog
        self._admission = admission
        self._replies = client.replies
        self._window = client.replies.window
        self._patience = client.permit.patience
        self._reading = client.order.reading
        self._setting = client.order.setting
        self._updating = client.order.updating
        self._written = client.written.keys
        self._value_max = client.node.config.value_bytes_max
        self._waves = Waves(table.role_in)
        self.queued = KeyQueues()
        self._held: set[Callable[[], None]] = set()  # These go on with the writes when their delay is over.
        self._unshared = 0  # So many commands run one by one, because their shared step was refused.

    @property
    def is_busy(self) -> bool:
        """Returns whether the connection has unanswered commands, other than one that only waits for another client."""
        blocked = self._replies.blocked
        return bool(self._replies.batches or self._backlog) and (blocked is None or blocked.is_trying)

    def new_batch(self) -> ReplyBatch:
        """Queues a batch with one reply slot, and returns it. The batch has no request, so logs cannot name its command."""
        batch = lone_slot(self._client, self._client.now.now_ms)
        self._replies.add(batch, 1)
        return batch

    # The path of a batch.

    def run(self, requests: list[Request]) -> None:
        """Hands commands to the node, in order, until one has to wait. The rest goes to the backlog."""
        # hot path
        client = self._client
        now = client.now
        now_ms = now.now_ms
        if now_ms >= self._patience.fresh_until_ms or now_ms < now.old_input_until_ms:
            requests = self._before_abandoned_write(requests)
            if not requests:
                return
        replies = self._replies
        if replies.muted:
            count = 1
            slots = self._mute_first(requests)
        else:
            count = len(requests)
            slots = [None] if count == 1 else [None] * count  # The first form is much cheaper.
        batch = ReplyBatch(client, requests, now_ms, slots)
        replies.add(batch, count)
        begin = self._admission.begin
        begin(client.permit, batch)
        if client.multi.queue is not None:
            self._run_queued(client.multi.queue, requests, batch)
            return
        if client.subscriber.is_listening:
            self._run_listening(requests, batch)
            return
        paths = client.paths
        reading = self._reading
        clients = client.clients
        sampled = clients.hot_keys.next_sampled - clients.commands_total
        index = 0
        for arguments in requests:
            if index > sampled:  # before this command can select another bucket
                sampled = self._sample(requests, index, client.node)
            count = len(arguments)
            if count == 2:
                name, key = arguments
                if name in _GET and (not reading or len(reading) < self._window.reads_max or self._may_read()):
                    if (
                        key
                        and len(key) <= paths.get_key_max
                        and (key not in self._setting or self._is_set_answered(key))
                    ):
                        reading[key] = batch
                        get = client.node.get  # Python calls a function in an attribute faster in two steps.
                        get(key, client.level, batch, index)
                        index += 1
                        continue
                    if 0 < len(key) <= paths.grouped_key_max and reads_here(client.node, client.level):
                        reading[key] = batch
                        read_as_step(client.node, key, client.level, batch, index)
                        index += 1
                        continue
            elif count < 6 and arguments[0] in _SETS[count]:
                if count == 3:
                    name, key, value = arguments
                    expiry_ms = 0
                else:
                    name, key, value, expiry_ms = _expiring_set(arguments, now.wall_ms)
                if (
                    expiry_ms >= 0
                    and key
                    and len(key) <= paths.set_key_max
                    and len(value) <= self._value_max
                    and not (reading and key in reading)
                ):
                    self._written.append(key)
                    self._setting[key] = batch, index
                    clients.plain_sets += 1
                    put = client.node.put
                    put(key, value, client.level, batch, index, expiry_ms)
                    index += 1
                    continue
            name = arguments[0]
            if not self._run_by_table(requests, batch, index):
                index = len(batch.replies)
                break
            index += 1
            if client.multi.queue is not None:
                self._run_queued(client.multi.queue, requests, batch, index)
                return
        if index > sampled:
            self._sample(requests, index, client.node)
        clients.commands_total += index
        client.node.bucket.requests += index
        client.activity.note(name)

    def _sample(self, requests: list[Request], count: int, node: Node) -> int:
        """Samples the first `count` requests for the statistics of hot keys, and returns the index of the next request to
        sample. These requests are not in `commands_total` yet.
        """
        clients = self._client.clients
        while (index := clients.hot_keys.next_sampled - clients.commands_total) < count:
            command, line = self._table.innermost(requests[index]) if index >= 0 else (None, [])
            use = None
            if command is not None and command.keys[0] == 1 and len(line) > 1:
                use = Use(node.bucket.rules.label, line[1][: node.config.key_bytes_max], "write" in command.flags)
            clients.hot_keys.sample(use, node.now.wall_ms)
        return index

    def _run_by_table(self, requests: list[Request], batch: ReplyBatch, index: int) -> bool:
        """Starts `requests[index]`, and returns whether the next request may run in the same batch. If not, the requests that
        have not begun are back in the backlog, or in the queue of their key.
        """
        # hot path
        client = self._client
        table = self._table
        line = requests[index]
        follows = index or self._replies.batches[0] is not batch
        if (follows or line[0] not in table.writes) and not self._admits(requests, batch, index):
            self._put_back(requests, batch, index)
            return False
        has_next = index + 1 < len(requests)
        if self._unshared:
            self._unshared -= 1
        elif (
            has_next
            and not (self._updating or self.queued)
            and (step := shared_step(client, table, requests, index))
            and (not step.crosses or self._is_answered_before(requests, batch, index))
            and not (follows and self._must_wait(step.role, batch, index))
        ):
            self._put_back(requests, batch, index)
            self._updating.add(ALL_KEYS)
            step.begin(batch.began_ms, partial(self._end_shared, step, batch.began_ms))
            return False
        if follows and (self._follows_set(line) or self._must_wait(table.role_in(line), batch, index)):
            if keys := keys_to_queue(client, table, line):
                self._queue_write(QueuedWrite(line, keys, batch, index))
            self._put_back(requests, batch, index + bool(keys))
            return False
        table.run(client, line, client.level, batch, index, client.order)
        if has_next and (self._updating or self._changes_next(batch)):
            self._put_back(requests, batch, index + 1)
            return False
        return True

    def _changes_next(self, batch: ReplyBatch) -> bool:
        """Returns whether the last command has changed how the next ones run, so that they need a batch of their own."""
        client = self._client
        subscriber = self._client.subscriber
        if client.transport.closing or self._replies.muted or not client.login.authenticated:
            return True
        # If another batch follows, the subscriber has got its own message.
        return bool(subscriber.topics) and (subscriber.is_listening or self._replies.batches[-1] is not batch)

    def _admits(self, requests: list[Request], batch: ReplyBatch, index: int) -> bool:
        """Returns whether the window and the order of the connection let `requests[index]` begin now."""
        command, line = self._table.innermost(requests[index])
        if command is None:
            return True
        if command.only_reads and not self._may_read():
            return False
        is_first = command.barrier and self._is_answered_before(requests, batch, index)
        return self._client.order.admits(command, line, batch, is_first)

    def _follows_set(self, request: Request) -> bool:
        if not self._setting:
            return False
        command, line = self._table.innermost(request)
        return command is not None and follows_set(self._client, self._table, command, line)

    def _is_set_answered(self, key: bytes) -> bool:
        return not self._client.order.is_setting((key,))

    def _may_read(self) -> bool:
        return self._window.may_read(len(self._reading), len(self._admission.holders))

    def _is_answered_before(self, requests: list[Request], batch: ReplyBatch, index: int) -> bool:
        """Returns whether all commands before `requests[index]` are known to be answered. In the middle of a batch, that is
        known only if the previous command is an answered barrier, such as WAIT.
        """
        if index:
            before, _ = self._table.innermost(requests[index - 1])
            return batch.replies[index - 1] is not None and before is not None and before.barrier
        return self._replies.is_answered_besides(batch)

    def _put_back(self, requests: list[Request], batch: ReplyBatch, index: int) -> None:
        """Moves the requests from `index` on to the front of the backlog, and removes their reply slots from the batch."""
        self._backlog.put_back(requests[index:])
        self._replies.cut(batch, index)

    # The modes of a connection.

    def _mute_first(self, requests: list[Request]) -> list[bytes | None]:
        """Prepares the first request to run under CLIENT REPLY OFF or SKIP, and returns its reply slot, which drops the reply
        of most commands. The other requests move to the backlog.
        """
        self._backlog.put_back(requests[1:])
        del requests[1:]
        self._replies.mute(self._replies.muted - 1)
        words = [word.lower() for word in requests[0][:3]]
        is_answered = words[0] in _ANSWERED_ALWAYS or words == [b"client", b"reply", b"on"]
        return [None] if is_answered else Muted([None])

    def _run_listening(self, requests: list[Request], batch: ReplyBatch) -> None:
        """Runs the commands of a subscriber in RESP2 until it stops listening, and refuses those that it may not send."""
        client = self._client
        for index, arguments in enumerate(requests):
            command = self._table.find(arguments[0])
            if command is not None and command.name == "reset" and not self._is_answered_before(requests, batch, index):
                self._put_back(requests, batch, index)
                break
            client.clients.commands_total += 1
            self._sample([], 0, client.node)
            client.activity.note_command(arguments[0])
            if command is None or command.name in _WHILE_LISTENING or not command.accepts(len(arguments)):
                self._table.run(client, arguments, client.level, batch, index, client.order)
            else:
                batch.fill(index, _not_while_listening(command, arguments))
            if client.transport.closing or not client.subscriber.is_listening:
                self._put_back(requests, batch, index + 1)
                break
        client.activity.note(client.activity.last_command)

    def _run_queued(self, queue: CommandQueue, requests: list[Request], batch: ReplyBatch, start: int = 0) -> None:
        """Queues requests in the open MULTI until it ends. Its EXEC waits until the commands before the MULTI are answered."""
        client = self._client
        table = self._table
        activity = self._client.activity
        follows_others = None in batch.replies[:start]
        follows_others |= len(self._replies.batches) > 1 and not self._replies.is_answered_besides(batch)
        sampled = client.clients.hot_keys.next_sampled - client.clients.commands_total
        for index, arguments in enumerate(requests[start:], start):
            if index > sampled:
                sampled = self._sample(requests, index, queue.node)
            if follows_others and arguments[0].lower() == b"exec":
                self._put_back(requests, batch, index)
                break
            if not queue_up(client, table, queue, arguments, batch, index):
                activity.note_command(arguments[0])
                table.run(client, arguments, client.level, batch, index, client.order)
                if client.multi.queue is not queue or client.transport.closing:
                    self._put_back(requests, batch, index + 1)
                    break
        if count := len(batch.replies):
            self._sample(requests, count, queue.node)
            client.clients.commands_total += count
            client.node.bucket.requests += count
            activity.note(requests[count - 1][0])
        else:
            activity.note(activity.last_command)

    def run_unauthenticated(self, arguments: Request) -> None:
        """Runs a command that needs no login, and refuses any other."""
        client = self._client
        command = self._table.find(arguments[0])
        batch = self.new_batch()
        client.clients.commands_total += 1
        self._sample([], 0, client.node)
        client.activity.note_command(arguments[0])
        if command is not None and "no_auth" in command.flags:
            self._table.run(client, arguments, client.level, batch, 0, client.order)
        else:
            batch.fill(0, error(client.refusal_before_login(NOAUTH)))

    # Writes that the client may have given up.

    def _before_abandoned_write(self, requests: list[Request]) -> list[Request]:
        """Returns the requests before the first write that the client may have given up, and moves the others to the backlog.
        If that write is the first request, it is held until the node can tell whether the client has left.
        """
        batches = self._replies.batches
        if batches and batches[0].began_ms < self._client.now.pause_ended_ms and None in batches[0].replies:
            self._backlog.put_back(requests)  # They could overtake a write from before the pause, which the node holds.
            return []
        if not self._patience.is_in_doubt():
            return requests
        count = next((at for at, line in enumerate(requests) if self._may_write(line)), len(requests))
        is_held = not count and self._holds_writes(self._backlog.resume_later)
        if not (count or is_held or self._patience.has_left):
            return requests
        self._backlog.put_back(requests[count:])
        if not (count or is_held):
            self._client.permit.drop()
        return requests[:count]

    def _holds_writes(self, go_on: Callable[[], None]) -> bool:
        """Returns whether writes must wait until the node can tell if the client has left. If so, it calls `go_on` later."""

        def end() -> None:
            self._held.discard(go_on)
            self._client.transport.later(go_on)

        replies = self._replies
        is_running = bool(self._updating) and not self.queued.waits_in(*replies.first_unanswered(), self._updating)
        delay_ms = self._patience.delay_ms(expects_reply=is_running or replies.is_dirty)
        if delay_ms and go_on not in self._held:
            self._held.add(go_on)
            self._client.node.after(delay_ms, end)
        return bool(delay_ms)

    def _may_write(self, line: Request) -> bool:
        command, _ = self._table.innermost(line)
        queue = self._client.multi.queue
        if command is not None and command.name == "exec" and queue is not None:
            return any(map(self._may_write, queue.commands))
        return command is not None and "write" in command.flags

    # Commands that wait for earlier updates.

    def follows_update(self, request: Request) -> bool:
        """Returns whether a command has to wait for an unfinished update or a queued write. A command without keys may change the
        meaning of all queued writes, and a script may use any key, so these wait for all of them.
        """
        command, line = self._table.innermost(request)
        if self.queued:
            keys = () if command is None or command.is_script else command.keys_of(line)
            if not keys or not self.queued.keys().isdisjoint(keys):
                return True
        return self._client.order.follows_update(command, line)

    def queue_behind_update(self) -> bool:
        """Moves the first command of the backlog to the queues of its keys, so that later commands can pass it, and returns
        whether it did. The command has to be a write that waits only for earlier writes of these keys.
        """
        client = self._client
        line = self._backlog[0]
        is_in_special_mode = self._replies.muted or client.subscriber.topics or client.multi.queue is not None
        if ALL_KEYS in self._updating or is_in_special_mode:
            return False
        if self._patience.is_in_doubt():
            return False
        keys = keys_to_queue(client, self._table, line)
        if not keys or any(key in self._reading or (HASHTAG in key and tag_of(key) in self._updating) for key in keys):
            return False
        batch = self._take_batch(1, client.now.now_ms)
        self._queue_write(QueuedWrite(line, keys, batch, 0))
        return True

    def next_wave(self) -> None:
        """Starts the queued writes whose earlier commands are answered. After the connection has closed, a timer calls this."""
        client = self._client
        if self.queued and self._patience.is_in_doubt() and self._holds_writes(self.next_wave):
            return
        self._waves.go_on()
        self.queued.go_on(client, self._table)
        if client.transport.gone and self.queued and client.now.wall_ms < client.activity.active_ms + CLOSED_WAIT_MS:
            client.node.after(CLOSED_CHECK_MS, self.next_wave)

    def _must_wait(self, role: int, batch: ReplyBatch, index: int) -> bool:
        """Returns whether a write has to wait for earlier writes on other keys (waves.py). In a grouped bucket, none has to."""
        return (
            role >= HANDS_OVER
            and not self._client.node.bucket.grouped
            and self._waves.must_wait(role, self._replies.batches, batch, index)
        )

    def _queue_write(self, write: QueuedWrite) -> None:
        self.queued.add(write)
        role = self._table.role_in(write.line)
        if self._must_wait(role, write.batch, write.index):
            self._waves.add(role, write.note_due)
        else:
            write.note_due()

    def _end_shared(self, step: SharedStep, began_ms: float, replies: list[bytes] | None) -> None:
        """Answers the commands of a shared step, which still head the backlog. If `replies` is None, they run one by one."""
        self._updating.discard(ALL_KEYS)
        if self._client.transport.closing:
            return
        if replies is None:
            self._unshared = step.count
            self._patience.note_refusal(began_ms)
        else:
            batch = self._take_batch(step.count, began_ms)
            for index, reply in enumerate(replies):
                batch.fill(index, reply)
        self._backlog.resume_later()

    def _take_batch(self, count: int, began_ms: float) -> ReplyBatch:
        """Takes `count` commands from the backlog, queues a batch with their reply slots, and returns the batch."""
        client = self._client
        requests = self._backlog.take(count)
        self._sample(requests, count, client.node)
        batch = ReplyBatch(client, requests, began_ms, [None] * count)
        self._replies.add(batch, count)
        self._window.count(count)
        client.clients.commands_total += count
        client.node.bucket.requests += count
        return batch
