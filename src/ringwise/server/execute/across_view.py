"""What the commands of a step across groups see at its coordinator (R17).

A *run* is one execution of the transaction's commands, which may have to be repeated. An *item* is a piece of work for the
participant of one group (used_groups.py). A command on one group is one item. A command on several groups runs here, and each of
its reads and operations is an item. The step waits for their replies, also within a script.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import partial
from itertools import chain, compress
from typing import Any, Concatenate, TypeAlias, cast

from msgspec import msgpack

from ringwise.core.consensus.intents import Placement
from ringwise.core.data.merging.outline import is_outline
from ringwise.core.errors import Busy, Failure, OverLimit
from ringwise.core.fibers import wait
from ringwise.core.operations import strings
from ringwise.core.operations.group import Aborted, OutOfReach
from ringwise.core.operations.large_copy import NOT_STAGED, Unstaged, place_staged
from ringwise.core.operations.table import OPERATIONS, name_of
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.core.slices import paced, paced_if_many
from ringwise.core.transactions.coordinator import Attempt
from ringwise.core.transactions.listings import Listing
from ringwise.core.transactions.orders import FINGERPRINT, LINE_2, LINE_3, OPERATION, QUERY, Item
from ringwise.server.commands.key_events import kinds_of_changes
from ringwise.server.errors import CommandError
from ringwise.server.execute.arguments import can_be
from ringwise.server.execute.call import CommandTable
from ringwise.server.execute.function import Function
from ringwise.server.execute.group_step import GroupView, Result, TooLong
from ringwise.server.execute.groups import is_one_group
from ringwise.server.execute.key_step import ARGUMENTS_MAX, reply_to
from ringwise.server.execute.long_replies import REPLY_BYTES_MAX
from ringwise.server.execute.participant_commands import NO_TASK, ItemView
from ringwise.server.execute.plan import PlanView
from ringwise.server.execute.used_groups import Rerun, Use, UsedGroups, value_in
from ringwise.server.execute.view import DONE, NO_RECORDS, View
from ringwise.wire.replies import Value
from ringwise.wire.resp import Request

# A line comes with its function, its keys if it is a command on one group, and whether it writes.
Planned: TypeAlias = tuple[Request, Function | None, Sequence[bytes], bool]


def planned(view: View, table: CommandTable, line: Request) -> Planned:
    # hot path
    command = table.innermost(line)[0]
    if command is None or not isinstance(function := command.handler, Function):
        return line, None, (), False
    keys = () if command.is_script or function.finds_keys(line) else command.keys_of(line)
    if not (len(keys) == 1 and can_be(view, keys[0])):
        keys = [key for key in keys if can_be(view, key)]
        keys = keys if is_one_group(view.bucket, keys) else ()
    return line, function, keys, "write" in command.flags


def _as_item(line: Request, protocol: int) -> Item:
    return LINE_2 if protocol == 2 else LINE_3, tuple(line)


class AcrossView(GroupView, kw_only=True):
    """The view of one run of a transaction across groups. A failure that ends the run is raised as Aborted."""

    attempt: Attempt
    used: UsedGroups
    listing_of: Callable[[bytes], Listing]  # returns the listing for a pattern
    placement: Placement | None = None
    _records: dict[bytes, bytes] = {}  # noqa: RUF012 - the records that the present command has read
    _found_before_time: set[bytes] | None = None
    on_cluster_port: bool = False  # Each script and MSETNX has to keep to one group then.
    _in_reach: set[bytes] | None = None  # Such a command may use one of these groups, or any one if there are none.
    may_flag: bool = False
    keys_to_flag: set[bytes] = set()  # noqa: RUF012 - each is the only key of a script that has a condition (V10)
    _only_key: bytes | None = None  # The present script has named and used no other one.
    _flagged: Sequence[bytes] = ()  # This has that key, once the script has had a condition on it.

    @staticmethod
    def of(view: PlanView, attempt: Attempt, used: UsedGroups, listing_of: Callable[[bytes], Listing]) -> AcrossView:
        copies = used.copies
        head = view.node, view.arguments, 2, view.bucket, copies.wall_ms, copies.now_ms, NO_RECORDS, view.call.table
        return AcrossView(*head, copies, [], NO_TASK, attempt=attempt, used=used, listing_of=listing_of)

    def prefetch(self, to_copy: Collection[bytes], likely: Collection[bytes]) -> None:
        if to_copy:
            _or_abort(self.used.prefetch, to_copy)
        if len(to_copy) != len(likely):
            _or_abort(self.used.prefetch, likely, False)

    def run_lines(self, lines: Sequence[Planned], watched: dict[bytes, bytes], protocol: int) -> Result:
        """Runs the lines of one step, unless a watched key has changed. The reply to a command that runs on another node stays
        empty until the run is prepared. Raises TooLong if the replies exceed their limit.
        """
        # hot path
        result = Result(self._fingerprints(watched) if watched else {}, [], [])
        room = REPLY_BYTES_MAX
        replies = result.replies
        used = self.used
        check = self.node.slices.check
        for line, function, keys, writes in lines if result.fingerprints == watched else ():
            check()
            self.later = []
            if not keys:
                self._in_reach = self._reach_of(function, line) if self.on_cluster_port else None
                replies.append(self._run_wide(function, line, protocol))
                room -= sum(map(len, chain.from_iterable(self.later)))
            elif isinstance(place := used.place_of(keys, writes), ItemView):
                replies.append(place.run(function, line, protocol))
            else:
                _or_abort(used.send_later, place, _as_item(line, protocol), replies)
            result.later.append(self.later)
            if (room := room - len(replies[-1])) < 0:
                raise TooLong(REPLY_BYTES_MAX)
        return result

    def _run_wide(self, function: Function | None, line: Request, protocol: int) -> bytes:
        """Runs a script, or a command on several groups, and returns its encoded reply."""
        keys = self.table.keys_of(line) if self.may_flag and self.table.is_script(line) else ()
        self._only_key = keys[0] if len(keys) == 1 else None
        self._flagged = ()
        reply = self.run(function, line, protocol)
        if self._only_key is not None:
            self.keys_to_flag.update(self._flagged)
        return reply

    def _note_call(self, function: Function, line: Request) -> None:
        """Notes a command that a script calls, to find out whether the script has to make its key linearizable. That is so if
        the script uses only one key, and runs a conditional command on it (V10).
        """
        if (keys := self.table.keys_of(line)) and {*keys} != {self._only_key}:
            self._only_key = None
        elif function.may_flag and not self._flagged:
            self._flagged = function.flagged_keys(self, keys)

    def _reach_of(self, function: Function | None, line: Request) -> set[bytes] | None:
        if self.table.is_script(line) or getattr(function, "crosses", False):
            return {*map(self.bucket.group_of, self.table.keys_of(line))}
        return None

    def _keep_to_one_group(self, keys: Sequence[bytes]) -> None:
        for name in map(self.bucket.group_of, keys):
            if self._in_reach and name not in self._in_reach:
                raise OutOfReach(self.bucket)
            self._in_reach = {name}

    def begin_script(self) -> AbstractContextManager[None]:
        """Resets the view's state for the next script. Returns a context manager that does nothing, because the whole
        transaction already holds the semaphore that limits running scripts.
        """
        self.time = None
        self.pending_bytes = 0
        return nullcontext()

    def note_time(self) -> None:
        if self._found_before_time is None:
            self._found_before_time = self.used.found_keys()

    @property
    def has_told_early_time(self) -> bool:
        """Returns whether a script may have got a TIME that is earlier than the last step on a key that the run writes (R11).
        That is so if the run had not fetched that key when TIME was first called.
        """
        return self._found_before_time is not None and not self._found_before_time.issuperset(self.used.written)

    def run(self, function: Function | None, line: Request, protocol: int) -> bytes:
        # hot path
        self.arguments = line
        self.protocol = protocol
        _, _, keys, writes = planned(self, self.table, line)
        if self._only_key is not None and function is not None:
            self._note_call(function, line)
        if self._in_reach is not None and not self.table.is_script(line):
            self._keep_to_one_group(self.table.keys_of(line))
        if not keys:
            self._records = {}
            if function is not None and function.is_read:
                self._fetch(self.table.keys_of(line), is_whole=not function.takes_outlines)
            return reply_to(self, function)
        if not isinstance(place := _or_abort(self.used.place_of, keys, writes), ItemView):
            return self.run_items([(keys, _as_item(line, protocol), writes)])[0]
        if writes:
            self.pending_bytes += sum(map(len, line))
        return place.run(function, line, protocol)

    def run_items(self, uses: Sequence[Use], on_copies: bool = True) -> list[bytes]:
        for _, (_, words), writes in uses:
            if writes:
                self.pending_bytes += sum([len(each) for each in words if isinstance(each, bytes)])
                on_copies &= len(words) <= ARGUMENTS_MAX  # a long one should not run twice
        return _or_abort(self.used.run, uses, on_copies)

    def listed(self, pattern: bytes) -> list[bytes]:
        """Returns the sorted keys that match a pattern, and perhaps others. Keys that have changed since the scan are checked
        with EXISTS. Raises OutOfReach for a script that has to keep to one group.
        """
        if self._in_reach is not None:
            raise OutOfReach(self.bucket)
        listing = _or_abort(self.listing_of, pattern)
        asked = sorted(doubted := self.used.written.keys() | listing.reported)
        exist = self.run_items([([key], (LINE_2, (b"EXISTS", key)), False) for key in paced(asked)])
        return sorted((listing.scanned - doubted).union(compress(asked, map(b":1\r\n".__eq__, exist))))

    def _fingerprints(self, keys: Collection[bytes]) -> dict[bytes, bytes]:
        replies = self.run_items([([key], (FINGERPRINT, (key,)), False) for key in keys])
        return dict(zip(keys, map(value_in, replies), strict=True))

    # -- a command on several groups

    def _fetch(self, keys: Sequence[bytes], is_whole: bool) -> None:
        known = self._records
        wanted = [
            key
            for key in dict.fromkeys(keys)
            if can_be(self, key) and (key not in known or (is_whole and is_outline(known[key])))
        ]
        known.update(_or_abort(self.used.read, wanted, is_whole))

    @property
    def last_read(self) -> dict[bytes, bytes]:
        """Returns the records, or outlines, that the last command on several groups has read."""
        return self._records

    def read(self, key: bytes) -> bytes:
        if key not in self._records:
            self.fetch_outlines([key])
        return self._records.get(key, b"")

    def fetch(self, keys: Sequence[bytes]) -> None:
        self._fetch(keys, is_whole=True)

    def fetch_outlines(self, keys: Sequence[bytes]) -> None:
        self._fetch(keys, is_whole=False)

    def ask_leaseholder(self, key: bytes, name: bytes, arguments: Sequence[bytes]) -> bytes:
        return value_in(self.run_items([([key], (QUERY, (key, name, *arguments)), False)])[0])

    def _operate[T](self, operation: Callable[..., T], given: Sequence[tuple[Any, ...]]) -> list[T]:
        """Applies an operation at the participants. Each tuple of `given` has a key and the operation's arguments."""
        replies = self.run_items(self._items_of(operation, given), operation is not place_staged)
        return [msgpack.decode(value_in(each)) for each in paced_if_many(replies)]

    def _items_of(self, operation: Callable[..., object], given: Sequence[tuple[Any, ...]]) -> list[Use]:
        if OPERATIONS.get(name := name_of(operation)) is not operation:
            raise OutOfReach(self.bucket)
        items: list[Use] = []
        kinds = kinds_of_changes(self.arguments)
        for key, *arguments in paced_if_many(given):
            self._records.pop(key, None)
            words = [int(each) if type(each) is bool else each for each in arguments]
            items.append(([key], (OPERATION, (key, name.encode(), kinds.get(key, "").encode(), *words)), True))
        return items

    def apply[**P, T](
        self, key: bytes, operation: Callable[Concatenate[WorkingCopy, P], T], /, *given: P.args, **named: P.kwargs
    ) -> T:
        assert not named, "another node gets the arguments by their positions"
        if name_of(operation) != name_of(place_staged):
            return self._operate(operation, [(key, *given)])[0]
        self.placement = Placement(cast("bytes", given[0]), key)
        with suppress(CommandError):
            if is_placed := self._operate(operation, [(key, *given)])[0]:
                return is_placed
        self.attempt.avoid(self.attempt.leaseholder_of(key))  # it lacks the copy
        raise Aborted(Busy(NOT_STAGED))

    def stage(self, unstaged: Unstaged) -> None:
        """Builds a large copy at the owners of its target, and waits until they have it.

        On the first try, the attempt releases its locks so that other steps can run meanwhile, and the transaction then runs
        again. If the source has changed by then, it is copied once more, and stays locked this time.
        """
        began_ms = self.node.now.now_ms
        if lets_go := unstaged.is_first and self.attempt.has_lock:
            self.attempt.end()
        wait(partial(unstaged.stage, self.attempt.level))
        if lets_go:
            raise Aborted(Rerun())
        self.used.until_ms += self.node.now.now_ms - began_ms

    def delete(self, keys: Sequence[bytes]) -> int:
        return sum(self._operate(strings.delete, [(key,) for key in keys]))

    def put(self, values: Mapping[bytes, bytes], expiry_ms: int = 0) -> Value:
        self.pending_bytes += sum(map(len, self.arguments))
        items = self._items_of(strings.set_, [(key, value, expiry_ms) for key, value in paced_if_many(values.items())])
        _or_abort(self.used.run_unheard, items)
        return DONE


def _or_abort[*Ts, T](work: Callable[[*Ts], T], *arguments: *Ts) -> T:
    """Calls `work`, and raises its Failure as Aborted, so that it does not become the reply to a single command."""
    try:
        return work(*arguments)
    except OverLimit:  # which no command catches
        raise
    except Failure as failure:
        raise Aborted(failure) from None
