"""`watch`: reads a key again and again, and yields the states that differ.

A state is compared only with the one before it, and is never dropped for being older. A client cannot tell a stale node from
a restore, or from an older sibling that has outlived a newer one, so it could miss the final state. The consistency level
decides whether reads go back.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncGenerator

from ringwise.client.asynchronous.handles import AsyncRun
from ringwise.client.backends.asynchronous import sleep
from ringwise.client.commands import Command, Text
from ringwise.client.errors import RingwiseError, waiting_may_help
from ringwise.client.results import UNREAD, Reply

_logger = logging.getLogger("ringwise.client")


async def states(
    run: AsyncRun, key: Text, read: Command[Reply | None], interval: float, timeout: float | None
) -> AsyncGenerator[Reply | None]:
    """Yields the first result of `read`, and each later one that differs. It pauses for `interval` seconds between reads."""
    last: object = UNREAD
    is_failing = False
    while True:
        try:
            reply = await run(read, timeout)
        except RingwiseError as error:
            if not waiting_may_help(error):
                raise
            if not is_failing:
                _logger.warning("the watch of %r cannot read its key, and keeps trying: %s", key, error)
            is_failing = True
        else:
            is_failing = False
            if (identity := _identity(reply)) != last:
                last = identity
                yield reply
        await sleep(interval)


def _identity(reply: Reply | None) -> object:
    """Each write changes the context. The expiry of a sibling or of a hash's field does not, so versions and values count."""
    return None if reply is None else (reply.context, [(each.version, each.value) for each in reply.siblings])
