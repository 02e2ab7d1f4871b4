"""MULTI, EXEC, DISCARD and WATCH.

Commands on the keys of one group are one step (one_step.py). Others are a batch in order: each runs as if it had been sent
alone, and they are answered together. Clients send such batches because their libraries do by default (redis-py's `pipeline()`).
Commands of other connections may come between them, so WATCH is refused for them. A node can refuse MULTI as well (`--no-multi`).

As in Redis, a command that cannot even be queued (unknown, wrong number of arguments) makes EXEC refuse the whole batch.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from ringwise.core.consistency import LEVELS, Level
from ringwise.core.errors import Failure
from ringwise.core.operations.group import NoStep, no_step
from ringwise.server.connection.clients import Client
from ringwise.server.connection.command_queue import CommandQueue, Watch
from ringwise.server.connection.order import TransactionOrder
from ringwise.server.connection.reply_batch import ReplyBatch
from ringwise.server.errors import CommandError
from ringwise.server.execute.arguments import check_key, distinct
from ringwise.server.execute.call import Call, CommandTable, misfit, subcommand_of
from ringwise.server.execute.group_call import is_one_group, run_group
from ringwise.server.execute.one_step import OneStep
from ringwise.server.execute.plan import PlanView
from ringwise.server.execute.view import DONE, Plan
from ringwise.wire.replies import OK, Value, error
from ringwise.wire.resp import Request

# As MGET (commands/strings.py). Replies beyond it are errors; the batch goes on, since its writes cannot be undone.
REPLY_BYTES_MAX = 64 * 1024 * 1024
# Commands of a batch that are under way at once, since their values are in memory before their sizes are known. As many begin in
# one turn; then other connections are served.
UNDER_WAY_MAX = 256
TOO_LONG = error(f"ERR the replies of this batch have more than {REPLY_BYTES_MAX} bytes; ask for less at once")
TOO_LONG_WRITTEN = error(
    f"UNKNOWN outcome: the command has run, but the replies of this batch have more than {REPLY_BYTES_MAX} bytes"
)
# If one reply of a batch begins so, redis-py in cluster mode sends the whole batch again, with the writes that were applied.
REPEATS_BATCH = b"-CLUSTERDOWN "
REFUSED_ALONE = b"-ERR this command was refused, but others of its batch may have been applied: "

QUEUED = b"+QUEUED\r\n"
ABORTED = "EXECABORT Transaction discarded because of previous errors."
SWITCHED_OFF = "ERR MULTI is switched off on this node (rw.multi no): a batch on several keys is not isolated"
EXEC_SWITCHED_OFF = (
    "ERR EXEC without MULTI, which is switched off on this node (rw.multi no): what was sent between the two has run, command by "
    "command; with redis-py, call pipeline(transaction=False)"
)
NO_WATCH = "watched keys need the same bucket and the same {hashtag}, and cannot be linearizable"
# These run at once also between MULTI and EXEC.
IMMEDIATE = frozenset(("exec", "discard", "multi", "watch", "quit", "reset"))


def queue_up(
    client: Client, table: CommandTable, queue: CommandQueue, arguments: Request, batch: ReplyBatch, index: int
) -> bool:
    """Queues a command and says so to the client; False if the command is one that runs at once."""
    command = table.find(arguments[0])
    if command is not None and command.name in IMMEDIATE:
        return False
    try:
        _check(client, table, arguments)
        queue.add(arguments)
    except Failure as failure:
        queue.failed = True
        batch.failed(index, failure)
    else:
        batch.fill(index, QUEUED)
    return True


def _check(client: Client, table: CommandTable, arguments: Request) -> None:
    """Raises Failure if it is certain already that the command cannot run."""
    command = table.find(arguments[0])
    if command is None or not command.accepts(len(arguments)):
        raise misfit(client, command, arguments)
    if command.subcommands and len(arguments) > 1:
        subcommand_of(command.name, CommandTable(command.subcommands), arguments)
    if command.name == "hello":  # the reply of a batch is of one protocol
        raise CommandError(f"ERR {command.name.upper()} inside MULTI is not allowed")
    if command.name == "rw.at":
        _check(client, table, parts_of_at(client, table, arguments)[1])


def parts_of_at(client: Client, table: CommandTable, arguments: Request) -> tuple[Level, Request]:
    """The level and the command of RW.AT, which may be an unknown one; raises Failure."""
    level = level_in(client, arguments[1])
    inner = arguments[2:]
    command = table.find(inner[0])
    on_keys = command and (command.keys[0] or command.find_keys or command.all_keys or command.keys_of(inner))
    if command is not None and (command.name == "rw.at" or not on_keys):
        raise CommandError(f"ERR RW.AT takes a command on keys, and {command.name.upper()} is none")
    return level, inner


def level_in(client: Client, text: bytes) -> Level:
    """A level that this cluster can provide once it has all its members; raises ImpossibleLevel, which names N."""
    if text in LEVELS:  # possible with any N
        return LEVELS[text]
    level = Level.parse(text)
    document = client.node.topology.document
    level.check(client.node.config.replicas if document is None else document.copies(client.node.bucket.rules.n))
    return level


def multi(call: Call) -> None:
    if not call.client.clients.multi:
        raise CommandError(SWITCHED_OFF)
    if call.client.queue is not None:
        raise CommandError("ERR MULTI calls can not be nested")
    call.client.queue = CommandQueue()
    call.reply(OK)


def discard(call: Call) -> None:
    if call.client.queue is None:
        raise CommandError("ERR DISCARD without MULTI")
    call.client.queue = call.client.watch = None
    call.reply(OK)


def watch(call: Call) -> None:
    if call.client.queue is not None:
        raise CommandError("ERR WATCH inside MULTI is not allowed")
    client, node = call.client, call.node
    keys = [check_key(call, key) for key in distinct(call.arguments[1:])]
    before = client.watch or Watch(node.bucket, {}, node.now.now_ms)
    if before.bucket is not node.bucket or (call.level.linearizable and len(keys) > 1):
        raise NoStep(NO_WATCH)
    if not is_one_group(node.bucket, {*keys, *before.fingerprints}):
        raise no_step(node.bucket, NO_WATCH)
    if not client.clients.multi:
        raise CommandError(SWITCHED_OFF)

    call.hold_back_others()
    view = PlanView.of(call)
    view.run(_note(view, keys, before))


def _note(view: PlanView, keys: list[bytes], before: Watch) -> Plan[Value]:
    result = yield from run_group(view, keys, [], writes=False, watched=dict.fromkeys(keys, b""))
    view.call.client.watch = before._replace(fingerprints=result.fingerprints | before.fingerprints)
    return DONE


def unwatch(call: Call) -> None:
    call.client.watch = None
    call.reply(OK)


def exec_(call: Call) -> None:
    client = call.client
    queue, client.queue = client.queue, None
    if queue is None:
        # Libraries that send a whole batch at once show this error rather than MULTI's.
        raise CommandError("ERR EXEC without MULTI" if client.clients.multi else EXEC_SWITCHED_OFF)
    watched, client.watch = client.watch, None
    if queue.failed:
        raise CommandError(ABORTED)
    batch, step = TransactionBatch(call, queue.commands), OneStep(call, watched)
    lines = (
        parts_of_at(client, call.table, line) if line[0].lower() == b"rw.at" else (client.level, line)
        for line in queue.commands
    )
    if not (all(step.add(*each) for each in lines) and step.run(batch.go_on_with)):
        if watched is not None:
            raise step.refusal(watched.bucket)
        batch.run_ready()


class TransactionBatch(ReplyBatch):
    """The reply slots of a batch. It runs each command as soon as connection/order.py allows it."""

    def __init__(self, call: Call, commands: list[Request]) -> None:
        super().__init__(call.client, len(commands), commands)
        self._call = call
        self._commands = commands
        self._next = 0
        self._order = TransactionOrder()
        self._unanswered = len(commands)
        self._room = REPLY_BYTES_MAX
        self._running = False
        self._resumes = False  # in a coming turn
        self._known: Mapping[int, Callable[[], bytes]] = {}
        call.hold_back_others()

    def go_on_with(self, known: Mapping[int, Callable[[], bytes]]) -> None:
        """The step has ended, with the replies to the commands at these positions."""
        self._known = known
        self.run_ready()

    def run_ready(self) -> None:
        """Runs commands until one has to wait."""
        if self._running or self._resumes:
            return
        self._running = True
        client, table = self.client, self._call.table
        last = self._next + UNDER_WAY_MAX
        while self._next < len(self._commands):
            if self._next == last:
                self._resumes = True
                client.in_next_turn(self._resume)
                break
            arguments = self._commands[self._next]
            command, line = table.innermost(arguments)
            assert command is not None, "or it would not have been queued"
            under_way = self._next - len(self._commands) + self._unanswered
            if under_way >= UNDER_WAY_MAX or not self._order.admits(command, line, self, not under_way):
                break
            self._next += 1
            try:
                if (known := self._known.get(self._next - 1)) is not None:
                    self.fill(self._next - 1, known())
                else:
                    table.run(client, arguments, client.level, self, self._next - 1, self._order)
            except Exception as mistake:
                client.crash(mistake)
                return  # `_running` stays set, so the rest of the batch is never run
        self._running = False
        if not self._unanswered:
            self._call.reply(b"*%d\r\n" % len(self.replies) + b"".join(self.replies))  # type: ignore[arg-type]

    def _resume(self) -> None:
        self._resumes = False
        self.run_ready()

    def fill(self, index: int, reply: bytes) -> None:
        self._room -= len(reply)
        if reply[:1] == b"-":
            self.client.clients.errors.note(reply, self._commands[index])
            if reply.startswith(REPEATS_BATCH) and len(self._commands) > 1:
                reply = REFUSED_ALONE + reply[1:]
        elif self._room < 0 and len(reply) > len(TOO_LONG):  # errors and short replies are kept: they tell outcomes
            command, _ = self._call.table.innermost(self._commands[index])
            reply = TOO_LONG if command is not None and command.only_reads else TOO_LONG_WRITTEN
        self.replies[index] = reply
        self._unanswered -= 1
        self.run_ready()
