"""The items of a part, in the messages of 0.6.0.

The coordinator sends a list of items, and adds to it. For another run, it takes back all of them.
Items that have run on its copies come with their time and their seed, so that they give the same replies here.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct, msgpack

from ringwise.core.events.publisher import Announcement
from ringwise.core.operations.group import Drafts
from ringwise.core.transactions.orders import OVER_LIMIT, REPLIES_BYTES_MAX, TOO_LONG, Item, ItemRunner

# These are kinds of a PartRequest. PLACE prepares the last part of a transaction, and stores it at once.
BEGIN, RUN, PREPARE, COMMIT, PLACE = 0, 1, 2, 3, 7


class Change(Struct, array_like=True, gc=False):
    sent_ms: int
    kept: int  # of the items so far: all or none
    items: list[Item]
    seed: int = 0  # if they have run before, at `sent_ms`
    defers: bool = False  # The owners need not compare its keys before the replies are told.


class News(Struct, array_like=True, gc=False):
    kept: int  # of the replies so far
    replies: list[bytes]


_CHANGE, NEWS = msgpack.Decoder(Change), msgpack.Decoder(News)


class PartCommands:
    view: ItemRunner  # of its last run

    def __init__(self, runner_for: Callable[[Drafts], ItemRunner]) -> None:
        self._runner_for, self.defers = runner_for, False
        self._items: list[tuple[Item, Change]] = []
        self._replies: list[bytes] = []  # of those that have run, and stay
        self._told: list[bytes] = []
        self._has_run_anew = False  # since it has told them
        self._start = 0, 0  # before the first item: the mark of the drafts, and the number of key events

    def change(self, packed: bytes) -> None:
        change = _CHANGE.decode(packed)
        self.defers, self._items[change.kept :] = change.defers, [(item, change) for item in change.items]
        del self._replies[change.kept :], self._told[change.kept :]

    def news(self) -> bytes:
        pairs = enumerate(zip(self._told, self._replies, strict=False)) if self._has_run_anew else ()
        kept = next((at for at, (told, reply) in pairs if told != reply), len(self._told))
        self._told[kept:], self._has_run_anew = self._replies[kept:], False
        return msgpack.encode(News(kept, self._replies[kept:]))

    @property
    def are_as_told(self) -> bool:
        return self._told == self._replies

    def run(self, drafts: Drafts, announcement: Announcement | None, is_anew: bool) -> None:
        if is_anew:
            self._replies, self._has_run_anew = [], True
            self.view = self._runner_for(drafts)
            if announcement is not None:
                self.view.announcement = announcement
                announcement.begin()
        elif not self._replies:  # the coordinator has taken its items back
            drafts.undo(self._start[0])
            if announcement is not None:
                del announcement.events[self._start[1] :]
        if not self._replies:
            self._start = drafts.mark(), len(announcement.events) if announcement else 0
            self._room = REPLIES_BYTES_MAX
        view = self.view
        for item, change in self._items[len(self._replies) :]:
            view.seed = change.seed and change.seed + len(self._replies)
            view.now_ms = change.sent_ms if change.seed else max(drafts.now_ms, change.sent_ms)
            view.wall_ms = change.sent_ms if change.seed else drafts.wall_ms
            reply = view.reply_to(item)
            self._replies.append(reply if len(reply) <= self._room else OVER_LIMIT + TOO_LONG.encode())
            self._room -= len(self._replies[-1])
