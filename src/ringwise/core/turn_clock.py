"""The time of the present turn. `begin` sets it, and everything in the core reads it here instead of asking the system.

A wall clock may jump: an operator, NTP or the host of a virtual machine sets it. A jump backwards does no harm, because the
stamps of a key never go back. But if a node believed a jump forwards, all its values might expire, and other nodes would refuse
its stamps (V7). So it ignores a jump that is longer than `jump_max_ms`, and counts on from the time before. It believes the new
time when

- the stamp of another member agrees with it, or the clocks of a majority do,
- the node is started again, or
- the jump only takes back an earlier jump backwards.

If a majority of the members says that this clock is wrong, the node uses their time (core/peers/clock_skew.py).

A node that is short of processor time has not read the answers that wait for it, and its peers are often as slow as itself. So
it multiplies its timeouts by `slowness` (B3), as Lifeguard does for probes. A silent peer changes no timeout. But a peer that
says that it is at long work, and slow, gets as much time for its answers as it allows itself (`timeout_factor`).
After a pause that is too long for that, it first reads what has come, before it takes a further peer for down.
"""

from __future__ import annotations

from math import inf

DELAY_MS_USUAL = 20.0  # of the timers: a long turn, and a slice of background work
DELAY_MS_PER_TIMEOUT = 250.0  # so much recent delay adds one timeout: an update takes four turns on two nodes
DELAY_HALF_LIFE_MS = 3_000.0  # of the time in which the node runs
SLOWNESS_MAX = 10.0  # clients get an answer in the end, and what waits for one is limited
SLOW_FROM = 1.2  # while a slow node waits for answers, it runs its timers often, to see how slow it is
SLEEP_MS_MAX = 100.0  # between two runs of the timers, so that a node can tell a pause from idleness
# After a pause, this is enough time to read the answers that wait, and to get those to the frames that were not sent.
RESUMING_MS = 250.0
RETRANSMISSION_MS = 500.0  # TCP sends a lost packet again within this time, and doubles it for each further try.
RETRANSMISSION_MS_MAX = 120_000.0  # It never waits for longer between two tries.
CLOSE_MS = 100.0  # If no packet is lost, the close of a client follows its data within this time.


class TurnClock:
    """The time of the present turn, and what the node knows of its own slowness and of clock skew.

    `wall_ms` counts from 1970, for stamps and expiry. `now_ms` is monotonic, for deadlines.
    """

    __slots__ = (
        "_earlier_closes_ms",
        "_gap",
        "_greatest_offset_ms",
        "_majority_offset_ms",
        "_offset_ms",
        "_pause_began_ms",
        "_peer_slowness",
        "_ran_ms",
        "_resumed_ms",
        "_slept_ms",
        "_was_paused",
        "closes_until_ms",
        "is_corrected",
        "jump_max_ms",
        "jumped",
        "lead_ms",
        "machine_ms",
        "now_ms",
        "old_input_until_ms",
        "pause_ended_ms",
        "skew_ms",
        "sleep_ms_max",
        "slow_clocks",
        "slowness",
        "uncertainty_ms",
        "wall_ms",
    )

    def __init__(self, jump_max_ms: int = 30_000, sleep_ms_max: float = SLEEP_MS_MAX) -> None:
        self.wall_ms = 0
        self.now_ms = 0.0
        self.slowness = 1.0
        self._peer_slowness = 1.0, -inf  # This is the slowness of a peer at long work, and until when it counts.
        self.sleep_ms_max = sleep_ms_max
        self._ran_ms = 0.0  # the last run of the timers
        self._slept_ms = 0.0  # by choice, at most, since then
        self._gap = 0.0, 0.0  # the last two runs with a pause between them
        self._was_paused = False
        self._resumed_ms = -inf
        self.pause_ended_ms = -inf  # Clients may have given up what they sent before this time (R22).
        self.old_input_until_ms = -inf  # Such requests may arrive until this time.
        self.closes_until_ms = -inf  # By this time, the closes that clients have sent during the pause have arrived.
        self._pause_began_ms = self._earlier_closes_ms = -inf
        self.machine_ms = 0  # the time by the machine's clock
        self.jump_max_ms = jump_max_ms
        self.jumped = False  # a jump is being ignored
        self.uncertainty_ms = 0  # how far the clock of another member is from this one, at most
        self.lead_ms = 0  # how far stamps may be ahead, also by a fast clock that is no longer used
        # Slow clocks of the past: how far each is behind, and the wall-clock time until which it may have computed ends of locks.
        self.slow_clocks: list[tuple[int, int]] = []
        self.is_corrected = False  # the node uses the time of the others
        self.skew_ms = 0  # how far the machine's clock is ahead of theirs, if that is too far to take writes
        # Wall-clock time minus monotonic time:
        self._offset_ms: float | None = None  # when the machine's clock was last believed
        self._greatest_offset_ms = -inf  # of all that were believed
        self._majority_offset_ms = 0.0  # by the clocks of the others, while this one is wrong

    def begin(self, machine_ms: int, now_ms: float) -> float:
        """Sets the times of a new turn from the machine's wall clock and the monotonic clock. Returns their difference."""
        # hot path
        self.machine_ms = machine_ms
        self.now_ms = now_ms
        offset_ms = machine_ms - now_ms
        if self.is_corrected:
            self.wall_ms = int(self._majority_offset_ms + now_ms)
            return offset_ms
        if offset_ms > self._greatest_offset_ms:
            if self._offset_ms is not None and offset_ms > self._greatest_offset_ms + self.jump_max_ms:
                self.jumped = True
                self.wall_ms = int(self._offset_ms + now_ms)
                return offset_ms
            self._greatest_offset_ms = offset_ms
        self.jumped = False
        self._offset_ms = offset_ms
        self.wall_ms = machine_ms
        return offset_ms

    def was_paused_since(self, since_ms: float, for_ms: float) -> bool:
        """Returns whether the node's timers have stood still for more than `for_ms` at a stretch since `since_ms`.

        It looks only at the latest recorded pause, and at the time since the timers last ran.
        """
        return any(end - max(start, since_ms) > for_ms for start, end in (self._gap, (self._ran_ms, self.now_ms)))

    def note_delay(self, delay_ms: float) -> None:
        """Notes that the timers run `delay_ms` after they were due, and updates the node's `slowness` from that."""
        if self.now_ms - self._ran_ms > 2 * self.sleep_ms_max:
            self._gap = self._ran_ms, self.now_ms
        since_ms = min(self.now_ms - self._ran_ms, max(DELAY_MS_USUAL, self._slept_ms))
        self._ran_ms = self.now_ms
        before = (self.slowness - 1) * 0.5 ** (max(0.0, since_ms) / DELAY_HALF_LIFE_MS)
        self.slowness = min(SLOWNESS_MAX, 1 + before + max(0.0, delay_ms - DELAY_MS_USUAL) / DELAY_MS_PER_TIMEOUT)
        if self._was_paused or delay_ms >= (SLOWNESS_MAX - 1) * DELAY_MS_PER_TIMEOUT:
            self._was_paused = False
            self._resumed_ms = self.now_ms

    def note_slow_peer(self, slowness: float, timeout_ms: float) -> None:
        """Prolongs this node's timeouts by the factor `slowness`, which a busy peer has reported.

        The effect lasts for `slowness` times `timeout_ms`.
        """
        slowness = min(SLOWNESS_MAX, slowness)
        earlier, until_ms = self._peer_slowness
        if slowness >= earlier or until_ms <= self.now_ms + slowness * timeout_ms:
            self._peer_slowness = slowness, self.now_ms + slowness * timeout_ms

    @property
    def timeout_factor(self) -> float:
        """Returns the factor by which the waits for other nodes are prolonged."""
        slowness, until_ms = self._peer_slowness
        return slowness if slowness > self.slowness and self.now_ms < until_ms else self.slowness

    def choose_sleep_ms(self, *, awaits_answers: bool) -> float:
        """Returns how long the event loop may sleep. A slow node that awaits answers does not sleep, so that it measures its
        slowness closely. Otherwise it does, because many busy nodes on one machine would keep each other slow.
        """
        self._slept_ms = 0.0 if awaits_answers and self.slowness > SLOW_FROM else self.sleep_ms_max
        return self._slept_ms

    def note_pause(self) -> None:
        """Notes a long pause of the process, so that `is_resuming` is true after the next run of the timers, even if that is
        on time.
        """
        self._was_paused = True

    def note_standstill(self, ended_ms: float, length_ms: float) -> None:
        """Notes that the process was paused for longer than a request timeout, until `ended_ms` (R22).

        If its machine was frozen, it has lost the packets by which clients sent requests or closed their connections. TCP
        doubles its waits, so it resends them within the length of the pause.
        """
        self._pause_began_ms = ended_ms - length_ms
        self.pause_ended_ms = ended_ms
        resent_ms = min(length_ms + RETRANSMISSION_MS, RETRANSMISSION_MS_MAX)
        self._earlier_closes_ms = self.closes_until_ms
        self.closes_until_ms = max(self.closes_until_ms, ended_ms + resent_ms)
        self.old_input_until_ms = max(self.old_input_until_ms, self.closes_until_ms + RETRANSMISSION_MS)

    def note_arrival(self, arrived_ms: float) -> None:
        """Notes that the operating system has received a datagram at `arrived_ms`.

        If that was well within the last pause, the machine was not frozen, and has not missed that a client closed its
        connection.
        """
        if self._pause_began_ms + 2 * self.sleep_ms_max < arrived_ms < self.pause_ended_ms - CLOSE_MS:
            self.closes_until_ms = max(self._earlier_closes_ms, self.pause_ended_ms + CLOSE_MS)

    @property
    def is_resuming(self) -> bool:
        """Returns whether this node has just come out of a pause, so that the silence of a peer may be due to that pause (R6)."""
        return self.now_ms < self._resumed_ms + RESUMING_MS

    @property
    def certain_ms(self) -> int:
        """Returns the latest wall-clock time that the clocks of all members have reached."""
        return self.wall_ms - self.uncertainty_ms

    @property
    def slowest_ms(self) -> int:
        """Returns this node's wall-clock time minus the greatest lag that a member's clock has, or had before it was
        corrected.
        """
        return self.wall_ms - (self.lag_ms(0) if self.slow_clocks else self.uncertainty_ms)

    def lag_ms(self, written_ms: int) -> int:
        """Returns by how many milliseconds a member's clock may have been behind at `written_ms`, even if it was corrected
        since.
        """
        return max([self.uncertainty_ms, *(lag_ms for lag_ms, until_ms in self.slow_clocks if written_ms <= until_ms)])

    def correct(self, right_ms: float, skew_ms: int) -> None:
        """Makes the node use the time of the other members instead of its machine's clock. `right_ms` is their time minus
        this node's monotonic time. Unless `skew_ms` is 0, the node also refuses writes, and names that skew.
        """
        self._majority_offset_ms = right_ms
        self.is_corrected = True
        self.skew_ms = skew_ms
        self.jumped = False
        self.begin(self.machine_ms, self.now_ms)

    def right(self) -> None:
        """Makes the node go by its machine's clock again, which has turned out to be right."""
        self.is_corrected = False
        self.skew_ms = 0
        self._offset_ms = None
        self._greatest_offset_ms = -inf
        self.begin(self.machine_ms, self.now_ms)

    def confirm(self, wall_ms: int, offset_max_ms: int) -> bool:
        """Accepts an ignored jump of the machine's clock if a member's time, `wall_ms`, confirms it. Returns whether it has.

        The two clocks have to agree within `offset_max_ms`.
        """
        if not self.jumped or abs(self.machine_ms - wall_ms) > offset_max_ms:
            return False
        self._offset_ms = None
        self.begin(self.machine_ms, self.now_ms)
        return True
