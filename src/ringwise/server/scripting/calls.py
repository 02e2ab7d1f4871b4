"""The commands that a script runs (`redis.call`), on the view of its step."""

from __future__ import annotations

from collections.abc import Callable

from ringwise.core.errors import Failure
from ringwise.server.access.rights import OF_NOBODY, Rights, rights_of
from ringwise.server.commands import pubsub
from ringwise.server.commands.admin import clock
from ringwise.server.commands.collections.pages import ScanOptions, cursor_of, matcher_of
from ringwise.server.commands.unsupported import NEVER, unknown_command
from ringwise.server.errors import CommandError, wrong_arity
from ringwise.server.execute.call import Command
from ringwise.server.execute.function import Function, function_of
from ringwise.server.execute.group_step import GroupView
from ringwise.server.execute.view import DONE
from ringwise.wire.replies import Simple, Value, encode, error
from ringwise.wire.resp import Request

UNKNOWN = error("ERR Unknown Redis command called from script")
WRONG_ARITY = error("ERR Wrong number of args calling Redis command from script")
NOT_ALLOWED = error("ERR This Redis command is not allowed from script")
READ_ONLY = error("ERR Write commands are not allowed from read-only scripts.")
NOT_A_COMMAND = error("ERR Invalid command passed to redis.acl_check_cmd()")
ONLY_RIGHTS = 0  # In the place of a protocol version, it asks whether the user may run the command, which does not run.
PENDING_BYTES_MIN = 4096  # smaller changes are not worth a check of Lua's memory


class ScriptCalls:
    """Runs the commands that one run of a script calls. `hold` is told how many bytes the script's pending changes and
    messages have, so that they count towards its memory limit.
    """

    def __init__(self, view: GroupView, may_write: bool, may_grow: bool, hold: Callable[[int], None]) -> None:
        """Prepares a run. Unless `may_grow`, the script's first write is refused if it could add data, as in Redis (S11)."""
        self._view = view
        self._may_write = may_write
        self._may_grow = may_grow
        self._hold = hold
        user = view.task.user
        self._rights = (rights_of(view.node.topology.document, user) or OF_NOBODY) if user else None
        self.has_written = False  # or has tried to

    def run(self, line: Request, protocol: int) -> bytes:
        """Runs one command line, and returns its reply or its error, encoded in this version of the protocol."""
        # hot path
        view = self._view
        command = view.table.find(line[0])
        if protocol == ONLY_RIGHTS:
            return self._is_allowed(command, line)
        if command is None:
            return error(unknown_command(line)) if line[0].lower().decode("latin-1") in NEVER else UNKNOWN
        if not command.accepts(len(line)) or (command.subcommands and not _fits_subcommand(command, line)):
            return WRONG_ARITY
        if self._rights is not None and (denial := self._denial(self._rights, line)):
            return denial
        function = command.handler if isinstance(command.handler, Function) else function_of(view.table, line)
        if function is None or command.is_script:
            reply = _without_keys(view, command.name, line, protocol)
        else:
            if "write" in command.flags:
                if not self._may_write:
                    return READ_ONLY
                if (
                    not (self._may_grow or self.has_written)
                    and "denyoom" in (view.table.innermost(line)[0] or command).flags
                ):
                    return error(view.bucket.no_room().reply())
                self.has_written = True
            reply = view.run(function, line, protocol)
        if view.pending_bytes > PENDING_BYTES_MIN:
            self._hold(view.pending_bytes)
        return reply

    def _is_allowed(self, command: Command | None, line: Request) -> bytes:
        if command is None:
            return NOT_A_COMMAND
        if not command.accepts(len(line)):
            return WRONG_ARITY
        return encode(int(self._rights is None or not self._denial(self._rights, line)), 2)

    def _denial(self, rights: Rights, line: Request) -> bytes:
        """Returns the encoded error if the user's rights forbid a command line, and otherwise b""."""
        command, line = self._view.table.innermost(line)
        denial = command and rights.denial(command, line, self._view.bucket.label)
        return error(f"ERR ACL failure in script: {denial.text(rights.name)}") if denial else b""


def _fits_subcommand(command: Command, line: Request) -> bool:
    subcommand = command.by_name.get(b"".join(line[1:2]).lower())
    return subcommand is None or subcommand.accepts(len(line))


def _without_keys(view: GroupView, name: str, line: Request, protocol: int) -> bytes:
    if name not in _WITHOUT_KEYS:
        return NOT_ALLOWED
    try:
        return encode(_WITHOUT_KEYS[name](view, line), protocol)
    except Failure as failure:
        return view.error_reply(failure)


def _ping(_view: GroupView, line: Request) -> Value:
    if len(line) > 2:
        raise CommandError(wrong_arity("ping"))
    return line[1] if len(line) == 2 else Simple("PONG")


def _publish(view: GroupView, line: Request) -> Value:
    channel, message, sharded = pubsub.checked(view.node.config, line)
    view.later.append(line)
    view.pending_bytes += len(channel) + len(message)
    return view.node.pubsub.receivers(channel, sharded)


def _time(view: GroupView, _line: Request) -> Value:
    """Answers TIME in a script. All calls during one run get the same time, as in Redis."""
    view.note_time()
    view.time = view.time or clock.time_of(view.node)
    return view.time


def _select(view: GroupView, line: Request) -> Value:
    if line[1].decode("latin-1") not in (view.bucket.label, str(view.bucket.number)):
        raise CommandError("ERR a script can use only the bucket in which it was started")
    return DONE


def _keys(view: GroupView, line: Request) -> Value:
    matches = matcher_of(line[1])
    keys = view.listed(line[1])
    return [key for key in keys if matches is None or matches(key)]


def _scan(view: GroupView, line: Request) -> Value:
    """Answers SCAN in a script. The first page has all matching keys, and any other cursor gives an empty page."""
    cursor = cursor_of(line[1])
    options = ScanOptions.of(view, line[2:])
    keys = [] if cursor else [*filter(matcher_of(options.match), view.listed(options.match))]
    if options.type:
        function = function_of(view.table, [b"TYPE"])
        wanted = f"+{options.type}\r\n".encode()
        keys = [key for key in keys if view.run(function, [b"TYPE", key], 2) == wanted]
    return [b"0", [*keys]]


_WITHOUT_KEYS: dict[str, Callable[[GroupView, Request], Value]] = {
    "ping": _ping,
    "echo": lambda _view, line: line[1],
    "time": _time,
    "wait": lambda _view, _line: 0,  # nothing is stored before the script ends
    "select": _select,
    "publish": _publish,
    "spublish": _publish,
    "keys": _keys,
    "scan": _scan,
    "dbsize": lambda view, _line: len(view.listed(b"*")),
    "randomkey": lambda view, _line: view.rng.choice(keys) if (keys := view.listed(b"*")) else None,
}
