# Generated from ../asynchronous/catalog.py by scripts/generate_blocking_client.py: change that file.
"""Turns the words of any Redis command into a request, by what the nodes say about that command."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Any

from ringwise.client import redis_commands
from ringwise.client.blocking.handles import Run
from ringwise.client.commands import Command
from ringwise.client.errors import InvalidRequest
from ringwise.client.key_hashing import stored_key
from ringwise.client.redis_commands import Line, Traits


class Catalog:
    """The commands that a client has used. A node is asked once about each. Deadlines are monotonic seconds."""

    def __init__(self, run: Run, hash_keys: bool) -> None:
        self._run = run
        self._hash_keys = hash_keys
        self._known: dict[bytes, Traits] = {}

    def command(self, line: Line, level: str | None, deadline: float, wait: float = 0.0) -> Command[Any]:
        """Returns the request for a line that may block for `wait` seconds. Raises RingwiseError if no node can be asked."""
        traits = self._traits(line, deadline)
        if self._hash_keys:
            positions = set(self._key_positions(line, traits, deadline))
            line = [stored_key(word) if at in positions else word for at, word in enumerate(line)]
        return redis_commands.command(line, traits, level, wait)

    def _traits(self, line: Line, deadline: float) -> Traits:
        name = line[0].lower()
        if name not in self._known:
            traits = self._run(redis_commands.traits(name), deadline - time.monotonic())
            if traits is None:  # It is sent all the same, since the node's refusal gives the reason.
                return Traits()
            self._known[name] = traits
        return self._known[name].of_line(line)

    def _key_positions(self, line: Line, traits: Traits, deadline: float) -> Sequence[int]:
        """Returns the positions of the line's keys. It may leave out keys that are stored as they are."""
        if not traits.has_movable_keys:
            return range(len(line))[traits.keys]
        changed = [at for at, word in enumerate(line) if stored_key(word) != word]
        if not changed:
            return []
        try:
            return self._run(redis_commands.keys_among(line, changed), deadline - time.monotonic())
        except InvalidRequest as error:
            if str(error) != redis_commands.NO_KEYS:
                raise
            return []
