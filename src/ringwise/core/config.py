"""The settings of a node's protocols, each with the reason for its value."""

from __future__ import annotations

from dataclasses import dataclass

WHOLE_BYTES = 32 * 1024 * 1024  # of a collection that is one record, and of the members in one command
WHOLE_BYTES_MAX = 60 * 1024 * 1024  # No configured limit raises WHOLE_BYTES above this, because of the size of a frame.
NO_LIMIT = 1 << 60


@dataclass(frozen=True, slots=True)
class NodeConfig:
    """The settings of a node's protocols. Times are in milliseconds, and sizes in bytes."""

    replicas: int = 3  # N, for the first topology document of a cluster
    default_level: str = ""  # empty: `quorum`, or `local_quorum` if there are several data centres
    request_timeout_ms: int = 1000  # a client rarely waits longer; after that, the outcome of a write is unknown
    flush_timeout_ms: int = 5_000  # flushes are rare, but several at once have to wait for one another
    hedge_ms: int = 30  # then a read asks one more owner: well past the usual p99, far below the deadline
    key_bytes_max: int = 16 * 1024
    value_bytes_max: int = 16 * 1024 * 1024
    # A write adds no sibling beyond this size, because a record travels in one frame.
    siblings_bytes_max: int = 60 * 1024 * 1024
    collection_bytes_max: int = 0  # 0: none is given (`collection_limit`)
    frame_bytes_max: int = 256 * 1024  # B3: a frame takes the event loop and the link about a millisecond
    # B3: other frames wait behind a large one. So a peer gets only so many bytes of them before it answers: some milliseconds of
    # its work, and enough to keep a link of 1 ms busy.
    frame_bytes_large: int = 64 * 1024
    window_bytes: int = 2 * 1024 * 1024
    queue_bytes_high: int = 1024 * 1024  # waiting for a peer: then the node does not read from clients that send much
    queue_bytes_max: int = 64 * 1024 * 1024  # waiting for a peer: then it gets no more requests
    max_clock_offset_ms: int = 60_000  # stamps further ahead are refused: one wrong clock must not hide all writes (V7)
    cold_queue_max: int = 100_000  # operations that wait for the disk; further ones are refused
    # A flush writes so much at once; at twice the size, writes are refused (S5).
    memtable_bytes: int = 256 * 1024 * 1024
    repair_interval_ms: int = 10_000  # between two rounds with all peers (R5); 0: rounds begin on request only
    repair_confirm_ms: int = 2_000  # a difference has to last so long: by then, a write under way has ended
    repair_keys_per_s: int = 20_000  # that repair exchanges: a quarter of the writes of a busy node
    collect_after_ms: int = 10_000  # from the deletion or expiry of a record to its collection (V8); 0: never
    collect_interval_ms: int = 10_000  # until a dead record that is still there is looked at again
    membership: str = "lan"  # a name in core/gossip/presets.py, for the speed of the network between members (R6)
    bootstrap_keys_per_s: int = 0  # A node copies at most so many keys a second (T4). 0 means no limit.
    # A node copies at most so many bytes a second, which leaves room on a link of 1 Gbit.
    bootstrap_bytes_per_s: int = 100 * 1024 * 1024
    # Between two steps of the moves of slots (T4), and up to twice as long. A step takes all nodes some milliseconds at the same
    # time. If it came more often, more than 1% of the requests would have to wait for it.
    step_pause_ms: int = 1_000
    members_expected: int = 1  # until so many have joined, writes are refused (T3)
    shares_ports: bool = False  # with the other members of its machine, so a rollout may ask any one of them (R16)
    expects_rack: bool = False  # The node was given an empty rack, which is most likely a mistake (T1).
    heal_after_s: int | None = None  # This node gives its cluster this delay of healing when it starts (T10).
    hints_max: int = 1_000_000  # each takes some 300 bytes of memory; further writes are left to repair (R4)
    # From all nodes together to an owner that is back: far less than it can take.
    hint_bytes_per_s: int = 32 * 1024 * 1024
    hint_bytes_in_flight_max: int = 512 * 1024  # to one owner
    hint_pause_ms: int = 1_000  # before writes that were not acknowledged are sent again
    forming_queue_max: int = 10_000  # operations that wait until the cluster has formed (T3)
    script_ms_max: int = 5_000  # of the processor

    def collection_limit(self, in_pages: bool) -> int:
        """Returns the most bytes that a collection may have. By default, only the disk limits one that is in pages (S10)."""
        if in_pages:
            return self.collection_bytes_max or NO_LIMIT
        return min(self.collection_bytes_max or WHOLE_BYTES, WHOLE_BYTES_MAX)

    @property
    def update_lag_ms(self) -> int:
        """Returns by how much an update, such as INCR, backdates the stamp of its result. A concurrent SET may be in transit
        for so long. That SET then has the later stamp, and is not overwritten (R11).
        """
        return min(self.request_timeout_ms, self.collect_after_ms // 2 or self.request_timeout_ms)

    @property
    def kept_dead_ms(self) -> int:
        """Returns for how long a tombstone is kept at least (V8), or 0 if tombstones are never removed."""
        return self.collect_after_ms and self.collect_after_ms - self.update_lag_ms
