"""A client connection without its socket: bytes in, commands to the node, replies out in the order of the requests.

    receive(data) -> parser -> [ SET  GET  DEL  GET ] -> node.put / get / update  (one ReplyBatch: a slot for each request)
                                  +OK  ...  ...  $1   <- stored / found / updated, in any order, in this turn or later
    flush()       -> write(+OK)  the replies that are ready, one write a turn; the others follow in later turns

Results fill the slots in any order, and the replies are written in the order of the requests (reply_queue.py). The hot path,
`GET` and `SET` with at most an expiry, creates no object for an operation: the batch is the sink, and the index its slot.

A command waits if it could overtake an earlier one (pipeline.py), if the *window* of unanswered commands is full, while the
client does not read, or while the node has no place for it (admitted.py). What the client sends next then stays in the backlog,
and its socket is not read. Most waits end with a reply, so `flush` resumes the backlog; it does so through `later`, in a
turn of its own.

The connection ends at the first write that its client may have given up (R22, patience.py).
"""

from __future__ import annotations

from collections.abc import Callable, Container

from ringwise.server.access.rights import Rights
from ringwise.server.commands.admin.monitor import show_to_monitors
from ringwise.server.connection.admitted import Admitted
from ringwise.server.connection.clients import Clients
from ringwise.server.connection.command_queue import CommandQueue
from ringwise.server.connection.patience import Patience
from ringwise.server.connection.reply_batch import ReplyBatch, Unheard
from ringwise.server.connection.reply_queue import WINDOW_MAX, WINDOW_MIN
from ringwise.server.errors import printable
from ringwise.server.execute.call import Command, CommandTable
from ringwise.server.execute.group_read import read_as_step, reads_here
from ringwise.server.node_interface import Node
from ringwise.server.transactions.multi import QUEUED, queue_up
from ringwise.wire.replies import OK, error
from ringwise.wire.resp import NOT_HTTP, NOT_TLS, Request, RequestParser, limits_for

FLUSH_BYTES_HIGH = 1024 * 1024
# Of the request timeout. If answers take longer, the window shrinks: a pipeline waits in the backlog, where no deadline runs.
ROUND_SHARE_HIGH = 0.25
# Before AUTH a connection runs no batch: every request goes through `_drain`, one by one. So the check costs the others nothing.
WINDOW_UNAUTHENTICATED = -1
# Before AUTH a client may use no more of the node's memory. Its first bytes contain AUTH, and it is not read while that is
# checked.
UNAUTHENTICATED_BYTES_MAX = 64 * 1024
BLOCKED_BYTES_MAX = 64 * 1024  # are read behind a blocked command, so that the node notices if its client leaves
ARGUMENT_SHOWN = 256  # bytes, of the first argument of the last command: longer ones would fill the memory
NOAUTH = "NOAUTH Authentication required."
# In RESP2, a subscriber could not tell the replies of other commands from messages.
_WHILE_LISTENING = frozenset(
    ("subscribe", "psubscribe", "ssubscribe", "unsubscribe", "punsubscribe", "sunsubscribe", "ping", "quit", "reset")
)
_ANSWERED_ALWAYS = frozenset(name.encode() for name in _WHILE_LISTENING - {"ping", "quit"})
_new = object.__new__
_GET, _SET = frozenset((b"GET", b"get")), frozenset((b"SET", b"set"))
_OPTION_UNITS_MS = {b"EX": 1000, b"ex": 1000, b"PX": 1, b"px": 1}
_COMMAND_UNITS_MS = {b"SETEX": 1000, b"setex": 1000, b"PSETEX": 1, b"psetex": 1}
_SETS: list[Container[bytes]] = [(), (), (), _SET, _COMMAND_UNITS_MS, _SET]  # their names, by the number of words


def _expiring_set(arguments: Request, wall_ms: int) -> tuple[bytes, bytes, bytes, int]:
    """Name, key, value and expiry of `SET key value EX time` and its kin. The expiry is -1 for anything else. HOT"""
    if len(arguments) == 5:
        name, key, value, option, time = arguments
        unit_ms = _OPTION_UNITS_MS.get(option)
    else:
        name, key, time, value = arguments
        unit_ms = _COMMAND_UNITS_MS.get(name)
    if unit_ms and time.isdigit() and len(time) < 13 and time >= b"1":  # no zero, and none in front
        return name, key, value, wall_ms + int(time) * unit_ms
    return name, key, value, -1


def _awaits_only_exec(replies: list[bytes | None]) -> bool:
    """Whether the client has sent a whole transaction at once, and nothing else. Its replies are then one write."""
    return len(replies) > 2 and replies[1] is QUEUED and replies == [OK, *[QUEUED] * (len(replies) - 2), None]


def _not_while_listening(command: Command, arguments: Request) -> bytes:
    name = (
        f"{command.name}|{printable(arguments[1].lower())}" if command.subcommands and arguments[1:] else command.name
    )
    allowed = "(P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET"
    return error(f"ERR Can't execute '{name}': only {allowed} are allowed in this context")


class Session(Admitted):
    """One client connection.

    `write` and `close` act on the connection: close after everything written is sent, `abort` at once. `later` runs a callback as
    an input of a coming turn, which tells the node the time before and ends afterwards. The shell calls `receive`, `flush`
    (through the node's `dirty`), `pause_writing` and `resume_writing` as the client reads too slowly and catches up, and
    `closed`. `unsent_bytes` tells how much of what was written still waits for the client, and `has_closed` whether the
    client has closed, even if its last requests are unread. The connection may have existed since `opened_ms`, which is the
    present time by default.
    """

    # What each request uses. Python finds attributes more slowly if more than 30 of them are not in slots.
    __slots__ = (
        "_close",
        "_feed",
        "_get_key_max",
        "_grouped_key_max",
        "_parser",
        "_set_key_max",
        "_value_max",
        "blocked",
        "clients",
        "closing",
        "collected_bytes",
        "gone",
        "is_dirty",
        "is_listening",
        "is_screened",
        "last_active_ms",
        "last_argument",
        "last_command",
        "level",
        "node",
        "now",
        "null",
        "order",
        "patience",
        "protocol",
        "queue",
        "rights",
        "topics",
        "tracker",
        "unanswered",
        "written",
    )  # fmt: skip

    def __init__(
        self,
        node: Node,
        table: CommandTable,
        write: Callable[[bytes], None],
        close: Callable[[], None],
        *,
        later: Callable[[Callable[[], None]], object],
        pause_reading: Callable[[], None],
        resume_reading: Callable[[], None],
        clients: Clients,
        address: str = "",
        local_address: str = "",
        abort: Callable[[], None] | None = None,
        unsent_bytes: Callable[[], int] = lambda: 0,
        has_closed: Callable[[], bool] = lambda: False,
        opened_ms: float | None = None,
    ) -> None:
        self._table = table
        opened_ms = node.now.now_ms if opened_ms is None else opened_ms
        self.patience = Patience(node, opened_ms, has_closed)
        super().__init__(node, clients, address, local_address, later, abort or close)
        config = node.config
        self._value_max = config.value_bytes_max
        self._parser = RequestParser(limits_for(config.value_bytes_max))
        self.follow_monitors()
        self._begin_replies(write, unsent_bytes)
        self._close = close
        self._pause_reading = pause_reading
        self._resume_reading = resume_reading
        self._begin_pipeline()
        self._begin_admission()
        self._is_reading = True
        self._is_resumed = False  # The commands that begin now have waited in the backlog.

    def reset(self) -> None:
        super().reset()
        self._unauthenticated_bytes = 0
        self._window = WINDOW_MIN if self.authenticated else WINDOW_UNAUTHENTICATED

    def authenticate(self, rights: Rights) -> None:
        if not self.authenticated:
            self._window = WINDOW_MIN
        super().authenticate(rights)

    def choose_paths(self) -> None:
        """A GET or SET stays on the hot path if no key of it has to be screened. In a grouped bucket, they are steps (R12)."""
        super().choose_paths()
        bucket, rights, commands = self.node.bucket, self.rights, self._table.commands
        is_plain = rights.uses_bucket(bucket.label) and (self.tracker is None or self.tracker.is_passive)
        gets, sets = (is_plain and rights.runs_on_any_key(commands[name]) for name in ("get", "set"))
        limit = self.node.config.key_bytes_max
        self._get_key_max = limit if gets and not bucket.grouped else 0
        self._grouped_key_max = limit if gets and bucket.grouped else 0
        self._set_key_max = limit if sets and not (bucket.grouped or bucket.is_full) else 0

    def follow_monitors(self) -> None:
        self._feed: Callable[[bytes], list[Request]] = self._feed_shown if self.clients.monitors else self._parser.feed

    def _feed_shown(self, data: bytes) -> list[Request]:
        requests = self._parser.feed(data)
        show_to_monitors(self, self._table, requests, self._backlog)
        return requests

    def busy(self) -> bool:
        """Whether anything is still unanswered, and does not wait for another client."""
        return bool(self._batches or self._backlog) and (self.blocked is None or self.blocked.is_trying)

    # What the shell calls.

    def receive(self, data: bytes) -> None:
        """Bytes from the client."""
        if self.closing:
            return
        requests = self._feed(data)
        if (
            self._backlog
            or self._updating
            or self._queued
            or self._client_is_slow
            or len(requests) > self._window - self._open
            or len(self._holders) >= self._admission.uncounted_max
        ):
            if not self._batches:
                self._round_began_ms, self._round_commands = self.node.now.now_ms, 0
            self._read_ahead_bytes = self._read_ahead_bytes + len(data) if self._backlog else 0
            self._backlog.extend(requests)
            if self.blocked is not None:
                self.blocked.read_bytes += len(data)
            if not self.authenticated:
                self._unauthenticated_bytes += len(data)
                if self._unauthenticated_bytes > UNAUTHENTICATED_BYTES_MAX:
                    self._parser.error = f"more than {UNAUTHENTICATED_BYTES_MAX} bytes without AUTH"
            self._drain()
        elif requests:
            self._run(requests)
            if not (self._backlog or self._parser.error):
                return
            if self.queue is not None or self.is_listening:
                self._drain()
        if self._parser.error or self._backlog:
            self._update_reading()

    def flush(self) -> None:
        """Writes the replies that are ready and have nothing unanswered before them."""
        self.is_dirty = False
        patience = self.patience
        patience.answered_ms = self.now.now_ms
        if patience.is_waiting:
            patience.end_wait()
        if self.gone:
            if self._last_batch is None or None not in self._last_batch.replies:
                self.leave_place()
            return
        batches = self._batches
        if len(batches) == 1 and None not in batches[0].replies:
            batch = batches.pop()
            if batch.began_ms <= self.clients.slow_log.before_ms:
                self._note_if_slow(batch)
            self._reading.clear()
            self._open = 0
            data = b"".join(batch.replies)  # type: ignore[arg-type]
        elif len(batches) == 1 and not self._backlog and _awaits_only_exec(batches[0].replies):
            return
        else:
            data = b"" if self._is_amid_reply else self._ready_prefix()
            if self._deferred or self._large:
                self.in_next_turn(self._run_deferred)
            if self._queued:
                self._later(self._next_wave)
        if not batches:
            if self._admission.is_counting:
                self._end_work()
            elif not self._updating:  # A shared step has no batch until it ends.
                self._holders.pop(self, None)
        if data:
            self._write(data)
        if self._backlog:
            self._widen(data)
            self._resume_later()
        elif self.closing and not batches:
            self._close()

    def pause_writing(self) -> None:
        self._client_is_slow = True
        self._admission.lend(self)

    def resume_writing(self) -> None:
        self._client_is_slow = False
        if self._large:
            self.in_next_turn(self._run_deferred)
        if self._backlog:
            self._resume_later()

    def hung_up(self) -> bool:
        """The client sends nothing more. Returns whether the connection has to stay for commands that wait for a place."""
        if not self._backlog or self.blocked is not None:
            return False
        self._note_hang_up()
        self._update_reading()
        return True

    def closed(self) -> None:
        """The connection is closed. The node finishes the operations that are under way, without a reply."""
        self.clients.remove(self)
        self.unsubscribe_all()
        self.stop_tracking()
        self.set_monitoring(False)
        for batch in self._batches if self._deferred or self._large else ():
            for index in range(len(batch.replies)):
                if answer := self._deferred.pop((batch, index), None):
                    answer()
                elif (batch, index) in self._large:
                    batch.replies[index] = b""  # Queued writes may wait for it.
        self.node.bucket.watchers.discard(self._apply_rules)
        self._end_admission()
        self._batches.clear()
        self._backlog.clear()
        self._large.clear()
        self.closing = self.gone = True
        if self.blocked is not None:
            self.blocked.end()
        if self._queued:
            self._later(self._next_wave)

    # The path of a batch.

    def _run(self, requests: list[Request]) -> None:
        """Hands commands to the node, in order, until one has to wait; the rest goes (back) to the backlog."""
        is_doubtful = self.patience.has_left or self.now.now_ms < self.now.old_input_until_ms
        if is_doubtful and not (requests := self._before_abandoned_write(requests)):
            return
        count = len(requests)
        batch = _new(ReplyBatch)  # HOT: without the call of its `__init__`
        batch.client, batch.requests = self, requests
        batch.began_ms, batch.replies = self.now.now_ms, [None] * count
        self._batches.append(batch)
        self._holders[self] = batch
        self._open += count
        if self.unanswered:
            self._mute_first(requests, batch)
        if self.queue is not None:
            self._run_queued(self.queue, requests, batch)
            return
        if self.is_listening:
            self._run_listening(requests, batch)
            return
        index = 0
        for arguments in requests:
            count = len(arguments)
            if count == 2:
                name, key = arguments
                is_get = name in _GET and (len(self._reading) < self._reads_max or self._may_read())
                if is_get and key and len(key) <= self._get_key_max:
                    self._reading[key] = batch
                    self.node.get(key, self.level, batch, index)
                    index += 1
                    continue
                if is_get and 0 < len(key) <= self._grouped_key_max and reads_here(self.node, self.level):
                    self._reading[key] = batch
                    read_as_step(self.node, key, self.level, batch, index)
                    index += 1
                    continue
            elif count < 6 and arguments[0] in _SETS[count]:
                if count == 3:
                    name, key, value = arguments
                    expiry_ms = 0
                else:
                    name, key, value, expiry_ms = _expiring_set(arguments, self.now.wall_ms)
                if (
                    expiry_ms >= 0
                    and key
                    and len(key) <= self._set_key_max
                    and len(value) <= self._value_max
                    and key not in self._reading
                ):
                    self.written.append(key)
                    self.clients.plain_sets += 1
                    self.node.put(key, value, self.level, batch, index, expiry_ms)
                    index += 1
                    continue
            name, key = arguments[0], arguments[1][:ARGUMENT_SHOWN] if count > 1 else b""
            if not self._look_up(requests, batch, index):
                index = len(batch.replies)
                break
            index += 1
            if self.queue is not None:
                self._run_queued(self.queue, requests, batch, index)
                return
        self.clients.commands_total += index
        self.node.bucket.requests += index
        self.last_active_ms, self.last_command, self.last_argument = self.now.wall_ms, name, key

    def _before_abandoned_write(self, requests: list[Request]) -> list[Request]:
        """Returns the requests before the first write that the client may have given up. The others go to the backlog.

        If that write is the first request, the connection ends. A client that is still there takes this for a restart.
        """
        if not (self.patience.has_left or self.patience.may_bring_old_requests):
            return requests
        count = next((at for at, line in enumerate(requests) if self._may_write(line)), len(requests))
        self._backlog.extendleft(reversed(requests[count:]))
        if not count and self.patience.has_left:
            self.drop()
        elif not count:
            self.clients.reset_after_pause += 1
            self.closing = True
            self._backlog.clear()
            self._new_batch().fill(0, b"")  # The connection closes after the earlier replies.
        return requests[:count]

    def _may_write(self, line: Request) -> bool:
        command, _ = self._table.innermost(line)
        if command is not None and command.name == "exec" and self.queue is not None:
            return any(map(self._may_write, self.queue.commands))
        return command is not None and "write" in command.flags

    def _mute_first(self, requests: list[Request], batch: ReplyBatch) -> None:
        """For CLIENT REPLY: the batch keeps one command, and drops its reply. Confirmations of subscriptions are no replies."""
        self._put_back(requests, batch, 1)
        del requests[1:]
        self.unanswered -= 1
        words = [word.lower() for word in requests[0][:3]]
        if not (words[0] in _ANSWERED_ALWAYS or words == [b"client", b"reply", b"on"]):
            batch.replies = Unheard([None])

    def _run_listening(self, requests: list[Request], batch: ReplyBatch) -> None:
        """For a subscriber in RESP2."""
        for index, arguments in enumerate(requests):
            command = self._table.find(arguments[0])
            if command is not None and command.name == "reset" and not self._is_answered_before(requests, batch, index):
                self._put_back(requests, batch, index)
                break
            self.clients.commands_total += 1
            self.last_command, self.last_argument = arguments[0], b""
            if command is None or command.name in _WHILE_LISTENING or not command.accepts(len(arguments)):
                self._table.run(self, arguments, self.level, batch, index, self.order)
            else:
                batch.fill(index, _not_while_listening(command, arguments))
            if self.closing or not self.is_listening:
                self._put_back(requests, batch, index + 1)
                break
        self.last_active_ms = self.node.now.wall_ms

    def _run_queued(self, queue: CommandQueue, requests: list[Request], batch: ReplyBatch, start: int = 0) -> None:
        """Between MULTI and EXEC. The requests before `start` have begun."""
        table, follows_others = self._table, None in batch.replies[:start]
        follows_others |= len(self._batches) > 1 and not self._is_answered_before(requests, batch, 0)
        for index, arguments in enumerate(requests[start:], start):
            if follows_others and arguments[0].lower() == b"exec":
                self._put_back(requests, batch, index)
                break
            if not queue_up(self, table, queue, arguments, batch, index):
                self.last_command = arguments[0]
                table.run(self, arguments, self.level, batch, index, self.order)
                if (self.queue is not queue or self.closing) and index + 1 < len(requests):
                    self._put_back(requests, batch, index + 1)
                    break
        if count := len(batch.replies):
            last = requests[count - 1]
            self.clients.commands_total += count
            self.node.bucket.requests += count
            self.last_command, self.last_argument = last[0], last[1][:ARGUMENT_SHOWN] if len(last) > 1 else b""
        self.last_active_ms = self.node.now.wall_ms

    def _drain(self) -> None:
        """Runs the backlog until a command has to wait."""
        backlog, has_place = self._backlog, False
        while backlog and not self._client_is_slow and not self.closing:
            if not self.authenticated:
                if self._updating:  # its password is being checked
                    return
                self._run_unauthenticated(backlog.popleft())
                continue
            room = self._window - self._open
            if room <= 0:
                return
            if self._updating or self._queued or self.unanswered:
                if self._follows_update(backlog[0]):
                    if self._queues_behind_update():
                        continue
                    return
                room = 1
            if not (has_place := (has_place and self in self._holders) or self._may_begin()):
                return
            before = len(backlog)
            self._run([backlog.popleft() for _ in range(min(room, before))])
            if len(backlog) == before:
                return
            self._round_commands += before - len(backlog)

    def _run_unauthenticated(self, arguments: Request) -> None:
        command = self._table.find(arguments[0])
        batch = self._new_batch()
        self.clients.commands_total += 1
        self.last_command = arguments[0]
        if command is not None and "no_auth" in command.flags:
            self._table.run(self, arguments, self.level, batch, 0, self.order)
        else:
            batch.fill(0, error(self.refusal_before_login(NOAUTH)))

    def _update_reading(self) -> None:
        """After input: refuses what cannot be parsed, and reads the socket only while the backlog is empty."""
        if self.closing:
            self._backlog.clear()
        elif self._refused and not self._backlog:
            self.drop()
        elif self._parser.error and not self._backlog:
            self.closing = True
            self._new_batch().fill(0, error(f"ERR {self._parser.error}"))
            if self._parser.error in (NOT_HTTP, NOT_TLS):
                self.clients.warn_of_protocol(client=self.address, reason=self._parser.error)
        reads = not self._backlog or (self.blocked is not None and self.blocked.read_bytes < BLOCKED_BYTES_MAX)
        reads = reads or self._looks_for_hang_up()
        if self._is_reading != reads:
            self._is_reading = reads
            (self._resume_reading if self._is_reading else self._pause_reading)()

    def _resume(self) -> None:
        self._resumes, self._is_resumed = False, True
        self._drain()
        self._is_resumed = False
        self._update_reading()

    def _widen(self, flushed: bytes) -> None:
        """Fits the window to the size of the replies, and once in a round to the time that they take."""
        are_small = 0 < 4 * len(flushed) <= FLUSH_BYTES_HIGH and not self._large
        if self._lacks_reads and are_small and flushed[:1] != b"-":  # An error says nothing about the size of a value.
            self._reads_max, self._lacks_reads = min(4 * self._reads_max, 4 * WINDOW_MAX), False
        if len(flushed) > FLUSH_BYTES_HIGH:
            self._window = max(WINDOW_MIN, self._window // 4)
        elif self._window > 0 and self._open < self._round_commands:
            now_ms = self.node.now.now_ms
            share = (now_ms - self._round_began_ms) / self.node.config.request_timeout_ms
            self._round_began_ms, self._round_commands = now_ms, 0
            if share > ROUND_SHARE_HIGH:
                self._window = max(WINDOW_MIN, self._window // 2)
            elif 2 * share < ROUND_SHARE_HIGH:
                self._window = min(WINDOW_MAX, 2 * self._window)
