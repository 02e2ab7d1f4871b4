"""A client connection without its socket: bytes in, commands to the node, replies out in the order of the requests.

    receive(data) -> parser -> [ SET  GET  DEL  GET ] -> pipeline.py -> the node   (one ReplyBatch: a slot for each request)
                                  +OK  ...  ...  $1   <- stored / found / updated, in any order, in this turn or later
    flush()       -> write(+OK)  the replies that are ready, one write a turn; the others follow in later turns

A command waits if it could overtake an earlier one (pipeline.py), if the *window* of unanswered commands is full (window.py),
while the client does not read, or while the connection has no permit (permit.py). What the client sends next then stays in the
backlog, and its socket is not read. Most waits end with a reply, so `flush` resumes the backlog, in a turn of its own.
"""

from __future__ import annotations

from collections.abc import Callable

from ringwise.core.pubsub.broker import Broker
from ringwise.server.access.rights import Rights
from ringwise.server.commands.admin.monitor import show_to_monitors
from ringwise.server.connection.backlog import Backlog
from ringwise.server.connection.clients import Client, Clients
from ringwise.server.connection.order import Order
from ringwise.server.connection.paths import Paths
from ringwise.server.connection.patience import Patience
from ringwise.server.connection.permit import Permit
from ringwise.server.connection.pipeline import Pipeline
from ringwise.server.connection.redirector import Redirector
from ringwise.server.connection.redirects import Redirects
from ringwise.server.connection.reply_queue import ReplyQueue
from ringwise.server.connection.slow_commands import log_slow_batch
from ringwise.server.connection.transport import OPEN, RESET, Transport
from ringwise.server.execute.call import CommandTable
from ringwise.server.node_interface import Node
from ringwise.server.transactions.multi import QUEUED
from ringwise.wire.replies import OK, error
from ringwise.wire.resp import NOT_HTTP, NOT_TLS, Request, RequestParser, limits_for

# Before AUTH a client may use no more of the node's memory. Its first bytes contain AUTH, and it is not read while that is
# checked.
UNAUTHENTICATED_BYTES_MAX = 64 * 1024
# So much is read behind a blocked command, so that the node notices if its client leaves.
BLOCKED_BYTES_MAX = 64 * 1024


def _awaits_only_exec(replies: list[bytes | None]) -> bool:
    """Returns whether these reply slots are exactly a MULTI, its queued commands and an unanswered EXEC. The replies of such
    a transaction are held back, so that they leave in one write.
    """
    return len(replies) > 2 and replies[1] is QUEUED and replies == [OK, *[QUEUED] * (len(replies) - 2), None]


class Session:
    """Puts the parts of a connection together, and handles its events. The shell, which owns the socket, calls all public methods
    but `flush`, and gives the functions that transport.py describes. The connection may have existed since `opened_ms`, which is
    the present time by default.
    """

    __slots__ = (
        "_admission",
        "_backlog",
        "_clients",
        "_monitors",
        "_parser",
        "_patience",
        "_permit",
        "_pipeline",
        "_queued",
        "_replies",
        "_runner",
        "_slow_log",
        "_table",
        "_transport",
        "_updating",
        "_window",
        "client",
    )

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
        client_end: Callable[[], int] = lambda: OPEN,
        opened_ms: float | None = None,
    ) -> None:
        self._table = table
        self._clients = clients
        self._slow_log = clients.slow_log
        self._monitors = clients.monitors
        self._admission = clients.admission_at(node)
        self._parser = RequestParser(limits_for(node.config.value_bytes_max))
        self._transport = transport = Transport(
            address=address,
            local_address=local_address,
            write=write,
            close=close,
            abort=abort or close,
            later=later,
            pause_reading=pause_reading,
            resume_reading=resume_reading,
            unsent_bytes=unsent_bytes,
            client_end=client_end,
            report=clients.report,
        )
        order = Order()
        self._updating = order.updating
        self._backlog = Backlog(transport, self._resume)
        self._replies = replies = ReplyQueue(
            node, self, transport, order, clients.errors, clients.count_slow_subscriber
        )
        self._window = replies.window
        opened_ms = node.now.now_ms if opened_ms is None else opened_ms
        self._patience = Patience(node, opened_ms, client_end, replies)
        self._permit = Permit(self._admission, self._patience, self._backlog, replies, order, table.innermost)
        redirects = Redirects() if self.may_redirect else None
        self.client = Client(
            node,
            clients,
            transport=transport,
            replies=replies,
            order=order,
            permit=self._permit,
            paths=Paths(table.commands["get"], table.commands["set"]),
            broker=self.broker_of(node),
            on_cluster_port=self.on_cluster_port,
            redirects=redirects,
        )
        self._pipeline = Pipeline(self.client, table, self._backlog, self._admission)
        self._queued = self._pipeline.queued
        self._runner: Pipeline | Redirector = self._pipeline
        if redirects is not None:
            self._runner = Redirector(self.client, table, self._backlog, self._pipeline, redirects)

    # The sessions of other ports choose other parts (cluster_session.py, sentinel_session.py).

    on_cluster_port = may_redirect = False

    @staticmethod
    def broker_of(node: Node) -> Broker:
        return node.pubsub

    # What the shell calls.

    def authenticate(self, rights: Rights) -> None:
        """Logs the connection in as the user with these rights, without checking a password."""
        self.client.authenticate(rights)

    def busy(self) -> bool:
        """Returns whether the connection has unanswered commands, other than one that only waits for another client."""
        return self._pipeline.is_busy

    def is_idle(self) -> bool:
        """Returns whether the client waits for nothing: neither for a reply, nor for messages."""
        client = self.client
        return not (self._replies.batches or self._backlog or client.subscriber.topics or client.id in self._monitors)

    def receive(self, data: bytes, has_waited: bool = False) -> None:
        """Parses a client's bytes, and starts their commands. `has_waited` says that the bytes may have waited in the socket."""
        # hot path
        transport = self._transport
        if transport.closing:
            return
        parser = self._parser
        backlog = self._backlog
        requests = parser.feed(data)
        if not (has_waited or backlog):
            self._patience.note_input()
        if self._monitors:
            show_to_monitors(self.client, self._table, requests, backlog)
        admission = self._admission
        if (
            backlog
            or self._updating
            or self._queued
            or transport.is_congested
            or len(requests) > self._window.size - self._replies.slots
            or len(admission.holders) >= admission.uncounted_max
        ):
            self._add_to_backlog(requests, len(data))
            self._drain()
        elif requests:
            self._runner.run(requests)
            if not (backlog or parser.error):
                return
            if self.client.multi.queue is not None or self.client.subscriber.is_listening:
                self._drain()
        if parser.error or backlog:
            self._update_reading()

    def flush(self) -> None:
        """Writes the replies that are ready. Then it resumes the backlog, or closes a connection that is ending."""
        # hot path
        replies = self._replies
        transport = self._transport
        batch = replies.begin_flush()
        if batch is not None:
            if batch.began_ms <= self._slow_log.before_ms and self._slow_log.is_slow(batch.began_ms):
                log_slow_batch(self.client, self._table, batch)
            data = b"".join(batch.replies)  # type: ignore[arg-type]
        elif transport.gone:
            self._permit.release_if_answered()
            return
        elif len(replies.batches) == 1 and not self._backlog and _awaits_only_exec(replies.newest()):
            return
        else:
            data = self._take_ready()
        if self._patience.is_waiting and (data or not replies.batches):
            self._patience.note_reply()
        if batch is not None or not replies.batches:
            admission = self._admission
            if admission.is_counting:
                self._permit.end_work(self._has_begun_transaction())
            elif not self._updating:  # A shared step has no batch until it ends.
                admission.leave_uncounted(self._permit)
        if data:
            write = transport.write  # Python calls a function in an attribute faster in two steps.
            write(data)
        if self._backlog:
            self._window.fit(data, replies.slots, replies.has_large_replies)
            self._backlog.resume_later()
        elif transport.closing and not replies.batches:
            transport.close()

    def pause_writing(self) -> None:
        self._transport.set_congested(True)
        self._permit.lend()

    def resume_writing(self) -> None:
        self._transport.set_congested(False)
        if self._replies.has_large_replies:
            self._replies.run_deferred_later()
        if self._backlog:
            self._backlog.resume_later()

    def hung_up(self) -> bool:
        """Notes that the client has closed its sending side, and returns whether the connection has to stay open for replies."""
        transport = self._transport
        if self._replies.blocked is not None:
            return False
        if self._backlog:
            self._permit.note_hang_up()
            self._update_reading()
            return True
        if not (self._replies.batches or transport.unsent_bytes()) or transport.client_end() == RESET:
            return False
        self._replies.end_with(b"")
        transport.set_reading(False)
        return True

    def closed(self) -> None:
        """Cleans up after the socket is closed. The node finishes the operations that are under way, without a reply."""
        self.client.note_closed()
        self._backlog.clear()
        if self._queued:
            self._transport.later(self._pipeline.next_wave)

    # Commands that wait.

    def _add_to_backlog(self, requests: list[Request], size_bytes: int) -> None:
        if not self._replies.batches:
            self._window.begin_round()
        self._backlog.add(requests, size_bytes)
        if self._replies.blocked is not None:
            self._replies.blocked.note_read(size_bytes)
        login = self.client.login
        if not login.authenticated:
            login.count_unauthenticated(size_bytes)
            if login.unauthenticated_bytes > UNAUTHENTICATED_BYTES_MAX:
                self._parser.refuse(f"more than {UNAUTHENTICATED_BYTES_MAX} bytes without AUTH")

    def _resume(self) -> None:
        self._drain()
        self._update_reading()

    def _drain(self) -> None:
        """Starts the commands of the backlog, in their order, until one has to wait."""
        backlog = self._backlog
        transport = self._transport
        pipeline = self._pipeline
        has_acquired = False
        while backlog and not transport.is_congested and not transport.closing:
            if not self.client.login.authenticated:
                if self._updating:  # Its password is being checked.
                    return
                pipeline.run_unauthenticated(backlog.popleft())
                continue
            room = self._window.size - self._replies.slots
            if room <= 0:
                return
            if self._updating or self._queued or self._replies.muted:
                if pipeline.follows_update(backlog[0]):
                    if pipeline.queue_behind_update():
                        continue
                    return
                room = 1
            if not ((has_acquired and self._permit.is_held) or self._permit.acquire()):
                return
            has_acquired = True
            before = len(backlog)
            self._runner.run(backlog.take(min(room, before)))
            if len(backlog) == before:
                return
            self._window.count(before - len(backlog))

    def _update_reading(self) -> None:
        """Turns the reading of the socket on or off. It is on while the backlog is empty, and during some waits, to notice a
        client that leaves.

        Once the backlog is empty, this also ends a connection whose input could not be parsed, or whose last commands were
        refused.
        """
        backlog = self._backlog
        problem = self._parser.error
        if self._transport.closing:
            backlog.clear()
        elif backlog.refused and not backlog:
            self._permit.drop()
        elif problem and not backlog:
            self._replies.end_with(error(f"ERR {problem}"))
            if problem in (NOT_HTTP, NOT_TLS):
                self._clients.warn_of_protocol(client=self._transport.address, reason=problem)
        blocked = self._replies.blocked
        reads_behind_blocked = blocked is not None and blocked.read_bytes < BLOCKED_BYTES_MAX
        self._transport.set_reading(not backlog or reads_behind_blocked or self._permit.looks_for_hang_up)

    # Replies.

    def _take_ready(self) -> bytes:
        """Removes and returns the replies that can be written now, and schedules what may have waited for them."""
        replies = self._replies
        data = b""
        if not replies.is_amid_reply:
            if replies.batches and self._slow_log.is_slow(replies.batches[0].began_ms):
                log_slow_batch(self.client, self._table, replies.batches[0])
            data = replies.take_ready()
        replies.run_deferred_later()
        if self._queued:
            self._transport.later(self._pipeline.next_wave)
        return data

    def _has_begun_transaction(self) -> bool:
        """Returns whether the client has sent a WATCH within the last request timeout."""
        client = self.client
        watch = client.multi.watch
        return watch is not None and client.now.now_ms < watch.since_ms + client.node.config.request_timeout_ms
