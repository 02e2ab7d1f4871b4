"""Reads what a run of a group's steps (group_run.py) has only guessed: keys that differ or are cold, and the list of keys."""

from __future__ import annotations

from functools import partial

from ringwise.core.coordinator.keyspace.scan import Page
from ringwise.core.coordinator.updates.group_run import GroupRun
from ringwise.core.coordinator.updates.held_keys import HeldKeys
from ringwise.core.coordinator.updates.hold import Hold
from ringwise.core.coordinator.updates.used_key import Group, UsedKey
from ringwise.core.errors import Failure, Refused
from ringwise.core.replica.shared_state import SharedState
from ringwise.core.slices import PACED_AT_ONCE

LISTED_MAX, PAGE_NAMES = 10_000, 250  # keys of a bucket that a step can list, deleted ones included


class GroupFetch:
    """One round. Each key, the list and the round itself end with one call of the group's `ended` or `failed`."""

    def __init__(self, group: Group, run: GroupRun, held: HeldKeys, shared: SharedState, hold: Hold) -> None:
        self._group, self._run, self._held, self._shared, self._hold = group, run, held, shared, hold

    def read(self, unsure: list[UsedKey], start: int = 0) -> None:
        for held in unsure[start : (end := start + PACED_AT_ONCE)]:
            if held.is_sure:
                self._shared.loader.load(held.slot, held.rkey, self._group.ended, self._group.failed)
            else:
                self._held.ask_owners(held, again=held.is_read or self._asks_all_first(held))
        if end < len(unsure):
            self._shared.long_steps.in_later_turn(self._hold.slot, partial(self.read, unsure, end))
            return
        if self._run.wants_list:
            self._list([], 0, 0)
        self._group.ended()

    def _asks_all_first(self, held: UsedKey) -> bool:
        """S7: a read of fewer owners would spread an old copy, whose successor the others have evicted."""
        if not (held.bucket.evicts and self._hold.is_exact and held.all_answered is None) or held.level.synced:
            return False
        topology = self._shared.topology
        owners = topology.owners[held.slot]
        is_settled = not topology.sets[topology.owner_set[held.slot]].moves
        return is_settled and topology.distant.isdisjoint(owners) and all(map(self._shared.peers.is_up, owners))

    def _list(self, keys: list[bytes], cursor: int, count: int) -> None:
        done = partial(self._add_page, keys, count + PAGE_NAMES)
        self._held.scan(cursor, PAGE_NAMES, self._hold.level, done, self._run.bucket)

    def _add_page(self, keys: list[bytes], count: int, page: Page | Failure) -> None:
        if isinstance(page, Page):
            keys += [key for key, _ in page.found]
            if page.cursor and count <= LISTED_MAX:
                self._list(keys, page.cursor, count)
                return
            too_many = Refused(f"a script can list at most {LISTED_MAX} keys; send SCAN outside the script")
            self._run.listed = too_many if page.cursor else keys
        else:
            self._run.listed = page
        self._run.is_outdated = True
        self._group.ended()
