"""The end of a turn: its writes are logged, and only then acknowledged and sent ("stored before sent").

    batches of operations are closed ─▶ one append to the commit log
                                        └─▶ this node's own acknowledgements, and its answers to peers
                                             └─▶ one write for each link, then one for each client with replies (node.py)

That work has *phases*. A protocol asks for its phase when it has something for it, and no other phase runs. An answer may start
new operations, which belong to this turn, too: the second half of an update, a shadowed write (V5), or a command that has waited.

Invariant: the first phase that is asked for runs next. So when one behind LOG begins, the log has all that was stored.
"""

from __future__ import annotations

from collections.abc import Callable

TOPOLOGY_REQUESTS = 1 << 0
EARLIER_ACKNOWLEDGEMENTS = 1 << 1  # whose sync has ended
BARRIER_REQUESTS = 1 << 2
LOST_RECORDS = 1 << 3
LOADED_KEYS = 1 << 4  # replies about keys that this turn has loaded
FORWARDS = 1 << 5
READ_REPAIRS = 1 << 6
BATCHES = 1 << 7  # of writes, and then of reads
BARRIER_REPLIES = 1 << 8
LEASES = 1 << 9  # behind the writes, so that the checksums of the owners include them
GRANTS = 1 << 10  # to requests that have waited
UNNEEDED_COPIES = 1 << 11  # no open batch has written such a copy again
LOG = 1 << 12
ACKNOWLEDGEMENTS = 1 << 13
VOTES = 1 << 14  # behind the acknowledgements of the writes that came with them
GATHERED = 1 << 15  # work that has waited for the rest of its turn, and not for the disk
SYNCED_ANSWERS = 1 << 16
STEP_QUESTIONS = 1 << 17  # behind this node's own votes, for which its accepts wait
FORWARD_REPLIES = 1 << 18
WAITERS = 1 << 19
EVICTION = 1 << 20
QUIESCENCE = 1 << 21
TOMBSTONES = 1 << 22
KEY_EVENTS = 1 << 23
MESSAGES = 1 << 24
LOCKS = 1 << 25  # The steps for which a lock waits have ended before.

ALL = 2 * LOCKS - 1
WITHIN_A_TURN = WAITERS - 1  # a long turn runs these from time to time


class TurnEnd:
    """Runs the phases that protocols have added to `asked`. A set of phases is an integer, because hot paths add to it."""

    __slots__ = ("_calls", "_gathered", "asked", "next")

    def __init__(self) -> None:
        self.asked = 0
        self.next = 0  # for the next turn, which may bring the sync or the answer that they wait for
        self._calls: dict[int, Callable[[], None]] = {GATHERED: self._run_gathered}
        self._gathered: list[Callable[[], None]] = []

    def later(self, work: Callable[[], None]) -> None:
        """Calls `work` at the end of this turn, so that it can serve all that the turn brings."""
        self._gathered.append(work)
        self.asked |= GATHERED

    def _run_gathered(self) -> None:
        gathered = self._gathered
        self._gathered = []
        for work in gathered:
            work()

    def on(self, phase: int, call: Callable[[], None]) -> None:
        assert phase not in self._calls, "a phase belongs to one protocol"
        self._calls[phase] = call

    def run(self, phases: int = ALL) -> None:
        """Runs those of `phases` that are asked for, until none is left. A running phase may ask for further ones."""
        # hot path
        if self.next:
            self.asked = self.asked | self.next
            self.next = 0
        while asked := self.asked & phases:
            first = asked & -asked
            self.asked ^= first
            self._calls[first]()
