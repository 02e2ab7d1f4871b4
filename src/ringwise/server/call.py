"""A command: its row in the table (server/commands/table.py), and a call of it, which knows the place of its reply."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace

from ringwise.core.consistency import Level
from ringwise.core.data.versions import has_no_expiry, visible_version
from ringwise.core.errors import Failure, ValueTooLong
from ringwise.core.sink import Sink
from ringwise.server.admin_only import GUARDED, NOT_ADMIN, needs_admin
from ringwise.server.clients import Client
from ringwise.server.errors import CommandError, wrong_arity
from ringwise.server.reply_batch import ReplyBatch
from ringwise.server.unsupported import unknown_command, unknown_subcommand
from ringwise.wire.replies import Simple, Value, encode
from ringwise.wire.resp import DEFAULT_LIMITS, Oversized, Request


class Call(Sink):
    """One command that came on a connection, and the sink of its step."""

    __slots__ = ("arguments", "batch", "client", "command", "index", "level", "node", "table", "updating")

    def __init__(
        self,
        client: Client,
        table: CommandTable,
        command: Command,
        arguments: Request,
        level: Level,
        batch: ReplyBatch,
        index: int,
    ) -> None:
        self.client = client
        self.command = command
        self.node = client.node
        self.table = table
        self.arguments = arguments
        self.level = level
        self.batch = batch
        self.index = index
        self.updating: list[bytes] = []  # keys of a multi-phase operation, until it is answered (B2)

    def begin_update(self, keys: list[bytes]) -> None:
        """B2: later commands of this connection on these keys wait until this one is answered."""
        self.updating = [*self.updating, *keys] if self.updating else keys
        self.client.updating.update(keys)

    def hold_back_others(self) -> None:
        """B2: all later commands of this connection wait until this one is answered."""
        self.begin_update([b""])  # which is no key

    def answer(self, value: Value) -> None:
        self.reply(encode(value, self.client.protocol))

    def reply(self, encoded: bytes) -> None:
        if self.updating:
            self.client.updating.difference_update(self.updating)
        self.batch.fill(self.index, encoded)

    def fail(self, failure: Failure) -> None:
        if self.updating:
            self.client.updating.difference_update(self.updating)
        self.batch.failed(self.index, failure)

    def replied(self, index: int, reply: bytes) -> None:
        self.reply(reply)

    def updated(self, index: int, before: bytes, after: bytes) -> None:
        """Of a DEL of one key."""
        try:
            exists = before if has_no_expiry(before) else visible_version(before, self.node.now.wall_ms)
        except Exception as mistake:
            self.client.crash(mistake)
        else:
            self.reply(b":1\r\n" if exists else b":0\r\n")

    def failed(self, index: int, error: Failure) -> None:
        self.fail(error)


Handler = Callable[[Call], None]


@dataclass(frozen=True, slots=True)
class Command:
    """One row of the command table."""

    name: str
    arity: int  # number of arguments, the name included; -n: at least n
    flags: str
    keys: tuple[int, int, int]  # position of the first key, of the last (-1: the last argument), and step
    handler: Handler
    group: str
    summary: str
    all_keys: bool = False  # concerns the whole keyspace, though it names no key
    barrier: bool = False  # waits until everything before it on the connection is answered
    # For keys at varying positions:
    find_keys: Callable[[Request], list[bytes]] | None = None
    subcommands: tuple[Command, ...] = field(default=())

    def accepts(self, count: int) -> bool:
        """Whether the command can have so many arguments."""
        return count == self.arity if self.arity >= 0 else count >= -self.arity

    def keys_of(self, arguments: Request) -> list[bytes]:
        if self.find_keys is not None:
            return self.find_keys(arguments)
        if self.subcommands:
            name = arguments[1].lower() if len(arguments) > 1 else b""
            return next((each.keys_of(arguments) for each in self.subcommands if each.name.encode() == name), [])
        first, last, step = self.keys
        if not first:
            return []
        return arguments[first : len(arguments) + last + 1 if last < 0 else last + 1 : step]


def _guarded(command: Command) -> Command:
    def handler(call: Call) -> None:
        if not call.client.is_admin and needs_admin(command.name, call.arguments):
            raise CommandError(NOT_ADMIN)
        command.handler(call)

    return replace(command, handler=handler)


class CommandTable:
    """Commands by name, in any letter case."""

    def __init__(self, commands: Iterable[Command]) -> None:
        self.commands = {each.name: _guarded(each) if each.name in GUARDED else each for each in commands}
        # Both usual spellings need one look-up.
        self._by_bytes = {name.encode(): command for name, command in self.commands.items()}
        self._by_bytes |= {name.upper().encode(): command for name, command in self.commands.items()}
        self._writes = {name for name, each in self._by_bytes.items() if "write" in each.flags and each.name != "rw.at"}

    def find(self, name: bytes) -> Command | None:
        return self._by_bytes.get(name) or self._by_bytes.get(name.lower())

    def run(self, client: Client, arguments: Request, level: Level, batch: ReplyBatch, index: int) -> None:
        """Runs any command, and answers with its error if it fails at once."""
        command, count = self._by_bytes.get(arguments[0]) or self.find(arguments[0]), len(arguments)
        client.clients.calls["unknown" if command is None else command.name] += 1
        if command is None or (count != command.arity and not command.accepts(count)):
            batch.failed(index, misfit(client, command, arguments))
            return
        call = Call(client, self, command, arguments, level, batch, index)
        try:
            command.handler(call)
        except Failure as failure:
            call.fail(failure)

    def keys_of(self, arguments: Request) -> list[bytes]:
        """The keys that a command line names; none if the command is unknown or the line makes no sense."""
        command = self.find(arguments[0])
        return command.keys_of(arguments) if command is not None else []

    def only_reads(self, arguments: Request) -> bool:
        """Whether a command line reads keys, and changes none."""
        if arguments[0] in self._writes:
            return False
        command = self.find(arguments[0])
        if command is not None and command.name == "rw.at" and len(arguments) > 2:
            command = self.find(arguments[2])
        return command is not None and "readonly" in command.flags

    def is_script(self, arguments: Request) -> bool:
        """Whether a command line runs a script, which may publish and use keys that it does not name, or is about scripts."""
        name = arguments[2] if len(arguments) > 2 and arguments[0].lower() == b"rw.at" else arguments[0]
        command = self.find(name)
        return command is not None and command.group == "scripting"

    def is_barrier(self, arguments: Sequence[bytes]) -> bool:
        """Whether a command line waits until everything before it on the connection is answered."""
        command = self.find(arguments[0])
        if command is None or len(arguments) < 2:
            return command is not None and command.barrier
        if command.name == "rw.at":
            inner = arguments[2:]  # another RW.AT in it is refused
            return bool(inner) and inner[0].lower() != b"rw.at" and self.is_barrier(inner)
        name = arguments[1].lower()
        return command.barrier or any(each.barrier for each in command.subcommands if each.name.encode() == name)


def misfit(client: Client, command: Command | None, arguments: Request) -> Failure:
    """The error for an unknown command, one that was too large to read, or a wrong number of arguments."""
    if command is None:
        if not isinstance(arguments, Oversized):
            return CommandError(unknown_command(arguments))
        if arguments.argument_bytes:
            return ValueTooLong(arguments.argument_bytes, client.node.config.value_bytes_max)
        limit = DEFAULT_LIMITS.request_bytes_max
        return CommandError(f"ERR a request has at most {limit} bytes; send it in several")
    if command.name == "exec":  # ends the batch that is being queued; other commands spoil it
        client.queue = client.watch = None
        return CommandError("EXECABORT Transaction discarded because of: " + wrong_arity("exec").removeprefix("ERR "))
    if client.queue is not None:
        client.queue.failed = True
    return CommandError(wrong_arity(command.name))


def with_subcommands(name: str, subcommands: tuple[Command, ...]) -> Handler:
    """A handler that passes the call on to the subcommand that its second argument names."""
    table = CommandTable(subcommands)

    def run(call: Call) -> None:
        subcommand_of(name, table, call.arguments).handler(call)

    return run


def subcommand_of(name: str, table: CommandTable, arguments: Request) -> Command:
    """The subcommand that a command line names; raises CommandError if there is none, or its number of arguments is wrong."""
    if arguments[1].lower() == b"help" and len(arguments) == 2:
        return _help(name, table)
    subcommand = table.find(arguments[1])
    if subcommand is None:
        raise CommandError(unknown_subcommand(name, arguments[1]))
    if not subcommand.accepts(len(arguments)):
        raise CommandError(wrong_arity(f"{name}|{subcommand.name}"))
    return subcommand


def _help(name: str, table: CommandTable) -> Command:
    """HELP, as Redis lays it out: a line for each subcommand, and its summary, indented."""
    lines = [f"{name.upper()} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"]
    for subcommand in table.commands.values():
        lines += [subcommand.name.upper(), f"    {subcommand.summary}."]
    lines += ["HELP", "    Print this help."]
    text = [Simple(line) for line in lines]
    return Command(
        "help", 2, "loading stale", (0, 0, 0), lambda call: call.answer(list(text)), "server", "Print this help"
    )
