"""MULTI, EXEC, DISCARD and WATCH.

Commands on the keys of one group are one step (one_step.py). Others are a batch in order, with a step for each group (exec.py).
Clients send such batches because their libraries do by default (redis-py's `pipeline()`). Commands of other connections may come
between the steps. After WATCH, they are one step across their groups (execute/across.py).
A node can refuse MULTI as well (`--no-multi`).

As in Redis, a command that cannot even be queued (unknown, wrong number of arguments) makes EXEC refuse the whole batch.
"""

from __future__ import annotations

from ringwise.core.errors import Failure, OverLimit
from ringwise.core.operations.group import NoStep, no_step
from ringwise.server.access.screening import IN_MULTI, check, screen_transaction, selected_after
from ringwise.server.connection.clients import Client
from ringwise.server.connection.command_queue import CommandQueue, Watch
from ringwise.server.connection.reply_batch import ReplyBatch
from ringwise.server.errors import CommandError
from ringwise.server.execute.arguments import check_key, distinct
from ringwise.server.execute.call import Call, CommandTable, misfit, parts_of_at, subcommand_of
from ringwise.server.execute.groups import is_one_group, may_cross
from ringwise.server.execute.lines import Lines
from ringwise.server.execute.plan import PlanView
from ringwise.server.execute.steps import run_step
from ringwise.server.execute.used_groups import GROUPS_MAX
from ringwise.server.execute.view import DONE
from ringwise.server.transactions.exec import Transaction
from ringwise.wire.replies import OK, Value
from ringwise.wire.resp import Request

QUEUED = b"+QUEUED\r\n"
ABORTED = "EXECABORT Transaction discarded because of previous errors."
SWITCHED_OFF = "ERR MULTI is switched off on this node (rw.multi no): a batch on several keys is not isolated"
EXEC_SWITCHED_OFF = (
    "ERR EXEC without MULTI, which is switched off on this node (rw.multi no): what was sent between the two has run, command by "
    "command; with redis-py, call pipeline(transaction=False)"
)
NO_WATCH = "watched keys need the same bucket and the same {hashtag}"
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
        if command is None or not (command.is_on_keys and command.least <= len(arguments) <= command.most):
            _check(client, table, arguments)
        if client.is_screened:
            check(client, table, arguments, queue.node, IN_MULTI)
            queue.node = selected_after(queue.node, arguments)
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


def multi(call: Call) -> None:
    if not call.client.clients.multi:
        raise CommandError(SWITCHED_OFF)
    if call.client.queue is not None:
        raise CommandError("ERR MULTI calls can not be nested")
    call.client.queue = CommandQueue(call.node)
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
    if before.bucket is not node.bucket:
        raise NoStep(NO_WATCH)
    if not (may_cross(call.client) or is_one_group(node.bucket, {*keys, *before.fingerprints})):
        raise no_step(node.bucket, NO_WATCH)
    if not client.clients.multi:
        raise CommandError(SWITCHED_OFF)

    call.hold_back_others()
    PlanView.of(call).start(_note, keys, before)


def _note(view: PlanView, keys: list[bytes], before: Watch) -> Value:
    groups: dict[bytes, list[bytes]] = {}
    for key in keys:
        groups.setdefault(view.bucket.group_of(key), []).append(key)
    if len(groups) > GROUPS_MAX:
        raise OverLimit(f"a transaction may watch {GROUPS_MAX} groups of keys")
    fingerprints: dict[bytes, bytes] = {}
    for some in groups.values():
        fingerprints |= run_step(
            view, Lines([], some, view.call.level, False, watched=dict.fromkeys(some, b""))
        ).fingerprints
    view.call.client.watch = before._replace(fingerprints=fingerprints | before.fingerprints)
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
    if client.is_screened:
        screen_transaction(client, call.table, queue.commands)
    call.hold_back_others()
    Transaction(call, queue.commands).begin(watched)
