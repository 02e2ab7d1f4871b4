"""The metrics of a node, for `GET /metrics`.

They are read from the counters of the node when Prometheus asks, so requests pay nothing for them. Names follow Prometheus's
conventions: base units, and `_total` for counters. Each value of a label is a time series. So no label has values that users
choose, except for buckets, a few hot keys and refused commands. docs/reference/metrics.md is generated from the texts.
"""

from __future__ import annotations

import platform
import resource
import shutil
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple, TypeAlias

from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from ringwise import __version__
from ringwise.core.backup_age import is_in_future
from ringwise.core.cluster.document import NUMBERED_BUCKETS
from ringwise.core.data.record import alarms
from ringwise.core.errors import Failure
from ringwise.core.gossip.packets import State
from ringwise.core.local.counts import Counts
from ringwise.core.node import Node
from ringwise.runtime import log
from ringwise.runtime.histogram import Histogram
from ringwise.runtime.http import HttpServer
from ringwise.runtime.memory import resident_bytes
from ringwise.runtime.server import ClientServer
from ringwise.runtime.turn import Turn
from ringwise.server.access.denial_log import AUTH
from ringwise.server.access.rights import REASONS
from ringwise.server.commands.admin.members import moves_made
from ringwise.server.commands.admin.replace import under_replicated
from ringwise.server.commands.table import TABLE
from ringwise.server.jobs import LastBackups
from ringwise.server.monitoring.hot_keys import NAMED_MAX
from ringwise.server.monitoring.statistics import OTHER
from ringwise.storage.engines.engines import Engines
from ringwise.storage.store import Store

TEXTS = {
    "ringwise_build_info": "Always 1; the labels say which version runs.",
    "ringwise_node_info": "Always 1; the labels say which node this is, and of which cluster.",
    "ringwise_ready": "1 if the node is ready for requests, as GET /ready says, else 0.",
    "ringwise_quorum": (
        "1 if the node is ready and reaches a majority of the copies of every key, as GET /quorum says, else 0."
    ),
    "ringwise_condition": (
        "1 for each fault that needs an operator; `ringwise status` says what to do. A severe fault makes the node "
        "refuse requests."
    ),
    "ringwise_commands_total": (
        "Redis commands that the node has run, by family, such as `string` or `hash`. Commands that the node does "
        "not know count as `unknown`."
    ),
    "ringwise_command_duration_seconds": (
        "How long Redis commands took, from reading to answering. The node times only one command in 16, and "
        "assumes the same time for the other 15."
    ),
    "ringwise_hottest_key_share_ratio": (
        "The share of the recent commands that used the busiest key, from 0 to 1. `ringwise hot` names the key."
    ),
    "ringwise_hot_key_share_ratio": (
        "The share of the commands that each hot key gets, for up to five keys. A key is hot if it gets at least 5% "
        "of the commands and at least 100 commands a second. Keys are percent-encoded."
    ),
    "ringwise_bucket_requests_total": (
        "Requests of this node's clients, by bucket. A Redis command counts once, and an HTTP request once for "
        "each of its keys."
    ),
    "ringwise_bucket_keys": (
        "Keys of which this node has a copy, by bucket. With three copies of each key, the sum over all nodes is "
        "three times the number of keys."
    ),
    "ringwise_bucket_bytes": "Size of the records of which this node has a copy, by bucket and before compression.",
    "ringwise_bucket_quota_bytes": (
        "The size limit of each bucket that has a quota. Only one copy of each key counts towards the limit."
    ),
    "ringwise_bucket_full": "1 while a bucket with a quota refuses writes that add data, else 0.",
    "ringwise_denials_total": "Logins and Redis commands that were denied, by reason: auth, command, key, channel or bucket.",
    "ringwise_tracked_keys": "Keys that clients of this node may have cached with CLIENT TRACKING.",
    "ringwise_tracking_restarts_total": "Times that clients with CLIENT TRACKING were told to drop their caches.",
    "ringwise_errors_total": "Error replies to Redis commands, by the first word of the error.",
    "ringwise_refused_commands_total": (
        "Commands that were refused because Ringwise does not support them, by name. Names that Redis does not know "
        "either get at most 64 labels; further ones count as `other`."
    ),
    "ringwise_http_requests_total": "HTTP requests that were answered, by status.",
    "ringwise_http_request_duration_seconds": (
        "How long HTTP requests took, from the arrival of the headers to the last byte of the answer."
    ),
    "ringwise_connections": "Open client connections, by protocol.",
    "ringwise_connections_max": (
        "The most client connections that the node accepts at a time, by protocol (redis or http)."
    ),
    "ringwise_admission_places": (
        "How many connections and HTTP requests may run commands at the same time. Further ones wait. At most half "
        "of this number may run commands of the same name, such as EXEC."
    ),
    "ringwise_admission_waiting": (
        "Connections and HTTP requests that wait for their turn, because the node is overloaded."
    ),
    "ringwise_admission_dropped_total": (
        "Connections and HTTP requests that were dropped under overload, because their clients had left during a long "
        "wait."
    ),
    "ringwise_connections_accepted_total": "Connections of Redis clients that were accepted.",
    "ringwise_turn_duration_seconds": (
        "How long each iteration of the event loop took. Requests that arrive meanwhile wait for its end."
    ),
    "ringwise_event_loop_lag_seconds": (
        "How late a timer of 10 ms fired, which is how long a request waits before the node reads it."
    ),
    "ringwise_members": (
        "Members of the cluster, this node included, by the state in which this node sees them, such as alive, "
        "suspect or dead."
    ),
    "ringwise_members_reachable": "Members that this node can send requests to, itself included.",
    "ringwise_topology_epoch": (
        "The version number of this node's list of members, buckets and slot owners. It is the same on all nodes, "
        "except for a moment after a change."
    ),
    "ringwise_gossip_health_score": (
        "How much this node suspects that it is slow itself, rather than its peers (the Lifeguard score). 0 is healthy."
    ),
    "ringwise_gossip_suspicions_total": "Times that a member was suspected to be down, because it did not answer.",
    "ringwise_gossip_deaths_total": "Times that a member was declared dead.",
    "ringwise_slot_moves_left": (
        "Moves of slots to other members that have yet to finish, for example after a node has joined."
    ),
    "ringwise_slot_moves_done": (
        "Moves of slots to other members that have finished since the current change of members, such as a join, began."
    ),
    "ringwise_under_replicated_slots": (
        "Slots that have fewer complete and reachable copies than configured, for example because a node is down."
    ),
    "ringwise_hints": "Hints that the node keeps. A hint records that another member has missed a write of a key.",
    "ringwise_hints_max": (
        "The most records of writes that other members have missed (hints) that the node may keep. --hints-max "
        "sets this limit."
    ),
    "ringwise_hints_kept_total": "Hints that the node has recorded, each for a write that another member has missed.",
    "ringwise_hints_handed_over_total": (
        "Missed writes (hints) that the node has delivered to the members that missed them."
    ),
    "ringwise_hints_sent_bytes_total": "Bytes that the node has sent to deliver missed writes (hinted handoff).",
    "ringwise_hints_dropped_total": (
        "Records of missed writes (hints) that were dropped because of --hints-max. The background repair delivers "
        "these writes instead."
    ),
    "ringwise_unreserved_turns_total": (
        "Batches of read-modify-write commands, such as INCR, that ran without a lock on a majority of their keys' "
        "copies. Another node may have changed the same keys at the same time."
    ),
    "ringwise_reservations_ended_early_total": (
        "A node reserves a key while it runs a read-modify-write command such as INCR. This metric counts the "
        "reservations that ended before their holder had released them."
    ),
    "ringwise_fallback_writes_total": (
        "Writes whose quorum included a node that stood in for an unreachable owner of the key."
    ),
    "ringwise_fallback_reads_total": (
        "Reads whose quorum included a node that stood in for an unreachable owner of the key."
    ),
    "ringwise_reads_past_transactions_total": (
        "Reads that may have missed the changes of an unfinished transaction, because the node could not reach a "
        "majority of the copies to learn its outcome."
    ),
    "ringwise_repair_rounds_total": (
        "Rounds of the background repair. In each round, the node compares its data with that of every other member."
    ),
    "ringwise_repair_unanswered_total": (
        "Times that the repair could not finish comparing this node's data with that of another member."
    ),
    "ringwise_repair_differing_keys_total": (
        "Keys whose copies on two nodes differed when the repair first compared them. This includes keys that "
        "were being written at that moment."
    ),
    "ringwise_repair_keys_total": "Keys that repair has updated, on this node (received) or on others (sent).",
    "ringwise_tombstones": "Deleted and expired records that wait to be removed.",
    "ringwise_tombstones_behind_seconds": (
        "How many seconds the removal of deleted and expired records is behind its schedule."
    ),
    "ringwise_tombstones_collected_total": "Deleted and expired records that were removed.",
    "ringwise_tombstone_rounds_failed_total": "Failed attempts to remove deleted and expired records (tombstones).",
    "ringwise_bootstrap_active": "1 while the node copies the data of slots that it is to own, else 0.",
    "ringwise_bootstrap_progress_ratio": (
        "How much of the data of its new slots the node has copied, from 0 to 1. It is 1 when there is nothing to copy."
    ),
    "ringwise_bootstrap_keys_received_total": (
        "Keys that the node has copied from other members to fill its new slots."
    ),
    "ringwise_bootstrap_received_bytes_total": (
        "Bytes that the node has copied from other members to fill its new slots."
    ),
    "ringwise_relayed_writes_total": (
        "Writes that the node has sent to one node of another data centre, which passes them on to the owners there."
    ),
    "ringwise_relayed_writes_repeated_total": (
        "A write reaches another data centre through one node there, which passes it on to the owners. This "
        "metric counts the times that the write then had to be sent again, directly to an owner."
    ),
    "ringwise_merges_total": "Values that the merge functions of buckets have made from conflicting writes.",
    "ringwise_merges_failed_total": "Calls of merge functions that failed.",
    "ringwise_dot_collisions_total": (
        "Times that two different writes had the same identifier (dot), which must never happen."
    ),
    "ringwise_memory_bytes": "Estimated memory by use: the memtable, cached records, cached blocks, and memory buckets.",
    "ringwise_evicted_keys_total": "Keys that this node has evicted from buckets with the engine `memory`.",
    "ringwise_compaction_backlog_bytes": (
        "An estimate of the bytes that the pending compactions of RocksDB have to rewrite."
    ),
    "ringwise_scrub_ended_timestamp_seconds": (
        "When the node last finished checking all its records for damage (the scrub), or 0 if it never has."
    ),
    "ringwise_backup_timestamp_seconds": (
        "When the last backup that included this node began, or 0 if that time is unknown or in the future. The kind "
        "`good` counts only backups that have all acknowledged writes. The kind `complete` also requires that no "
        "member is missing. For the whole cluster, take the maximum over all nodes."
    ),
    "ringwise_scrub_progress_ratio": (
        "The progress of the node's check of all its records for damage (the scrub), from 0 to 1. It is 0 between two "
        "checks."
    ),
    "ringwise_slots_without_tree": (
        "Slots for which the node has yet to rebuild its key counts and its hash trees (Merkle trees). The "
        "background repair needs these trees, so it waits until they are rebuilt."
    ),
    "ringwise_flush_pressure_ratio": (
        "How full the memory for recent writes (the memtable) is. At 1 it is due to be written to disk, and above 2 "
        "the node refuses writes."
    ),
    "ringwise_disk_bytes": (
        "Size of the files in the data directory, by kind: the commit log (log) or the stored data (tables)."
    ),
    "ringwise_disk_free_bytes": "Free space of the file system with the data directory, if it reports a size.",
    "ringwise_disk_reserve_bytes": (
        "Free space that the members on this file system need for flushes and compactions. With less, the disk counts as full."
    ),
    "ringwise_growth_refused": "1 while this node refuses writes that add data because disks are full, else 0.",
    "ringwise_disk_size_bytes": "Size of the file system with the data directory, if it reports one.",
    "ringwise_log_lines_dropped_total": "Log lines that were dropped because the reader of stderr had stalled or ended.",
    "process_cpu_seconds_total": "Processor time of the process, user and system.",
    "process_start_time_seconds": "When the node was started, in seconds since 1970.",
    "process_max_fds": "How many files and connections the process may have open.",
    "process_open_fds": "Open files and connections.",
    "process_resident_memory_bytes": "The resident memory (RSS) of the node's process.",
}

_OPEN_FILES = Path("/proc/self/fd")


def _codes(error: type[Failure] = Failure) -> set[str]:
    return {error.code}.union(*map(_codes, error.__subclasses__()))


# These counters exist from the start, with 0, because Prometheus does not see the first growth of a new one.
_NO_ERRORS = dict.fromkeys(sorted(_codes()), 0)
_NO_COMMANDS = dict.fromkeys(sorted({command.group for command in TABLE.commands.values()} | {"unknown"}), 0)


class By(NamedTuple):
    """The samples of a metric that has labels: the names of the labels, and a number for each combination of their values."""

    labels: tuple[str, ...]
    values: Mapping[str, float] | Mapping[tuple[str, str], float] | Mapping[tuple[str, str, str], float]


Value: TypeAlias = float | By


@dataclass(eq=False)
class NodeMetrics(Collector):
    """The metrics of one node and its process."""

    node: Node
    store: Store
    engine: Engines
    turn: Turn
    server: ClientServer
    http: HttpServer
    data_dir: Path

    def collect(self) -> Iterator[Metric]:
        for values in (self._requests(), self._buckets(), self._membership(), self._replication(), self._resources()):
            for name, value in values.items():
                yield _family(name, value)
        yield _histogram("ringwise_http_request_duration_seconds", self.http.durations)
        yield _histogram("ringwise_turn_duration_seconds", self.turn.durations)
        yield _histogram("ringwise_event_loop_lag_seconds", self.turn.lags)
        yield _histogram("ringwise_command_duration_seconds", self.server.durations, "kind")

    def _requests(self) -> dict[str, Value]:
        node = self.node
        clients = self.server.clients
        http = self.http
        document = node.topology.document
        cluster = document.cluster.hex() if document is not None else ""
        conditions = {(each.name, "severe" if each.severe else "warning"): 1 for each in node.conditions.all()}
        families: Counter[str] = Counter()
        for name, count in clients.commands_by_name().items():
            families[TABLE.commands[name].group if name in TABLE.commands else "unknown"] += count
        hottest = clients.hot_keys.most_used(NAMED_MAX, node.now.wall_ms)
        admission = clients.admission_at(node)
        return {
            "ringwise_build_info": By(("version", "python_version"), {(__version__, platform.python_version()): 1}),
            "ringwise_node_info": By(("node", "cluster"), {(node.name, cluster): 1}),
            "ringwise_ready": http.app.why_not_ready() is None,
            "ringwise_quorum": node.services.readiness.why_no_quorum() is None,
            "ringwise_condition": By(("name", "severity"), conditions),
            "ringwise_commands_total": By(("family",), _NO_COMMANDS | families),
            "ringwise_hottest_key_share_ratio": max((each.share for each in hottest), default=0.0),
            "ringwise_hot_key_share_ratio": By(
                ("bucket", "key", "kind"), {each.use.labels: each.share for each in hottest if each.is_named}
            ),
            "ringwise_errors_total": By(("code",), _NO_ERRORS | clients.errors.by_code),
            "ringwise_refused_commands_total": By(("command",), {OTHER: 0} | clients.errors.refused),
            "ringwise_http_requests_total": By(
                ("status",), {str(status): count for status, count in http.answers.items()}
            ),
            "ringwise_connections": By(("protocol",), {"redis": len(clients.sessions), "http": len(http.connections)}),
            "ringwise_connections_max": By(
                ("protocol",), {"redis": clients.connections_max, "http": http.limits.connections_max}
            ),
            "ringwise_admission_places": admission.permits,
            "ringwise_admission_waiting": len(admission.waiting),
            "ringwise_admission_dropped_total": admission.dropped_total,
            "ringwise_connections_accepted_total": clients.connections_total,
            "ringwise_denials_total": By(("reason",), dict.fromkeys((AUTH, *REASONS), 0) | clients.denials.by_reason),
            "ringwise_tracked_keys": len(node.tracking.entries),
            "ringwise_tracking_restarts_total": node.tracking.restarts,
        }

    def _buckets(self) -> dict[str, Value]:
        """Returns the metrics by bucket. The counts leave out the buckets 1 to 15 while these are unused."""
        counts = {each: self.store.counts(each.prefix, b"") or Counts() for each in self.node.buckets}
        used = [
            each
            for each in counts
            if each.number not in range(1, NUMBERED_BUCKETS) or each.requests or counts[each].records
        ]
        limited = [each for each in counts if each.rules.quota_mb]
        values: dict[str, dict[str, float]] = {
            "ringwise_bucket_requests_total": {each.label: each.requests for each in used},
            "ringwise_bucket_keys": {each.label: counts[each].keys for each in used},
            "ringwise_bucket_bytes": {each.label: counts[each].size_bytes for each in used},
            "ringwise_bucket_quota_bytes": {each.label: each.rules.quota_mb << 20 for each in limited},
            "ringwise_bucket_full": {each.label: each.is_full for each in limited},
        }
        return {name: By(("bucket",), by_bucket) for name, by_bucket in values.items()}

    def _membership(self) -> dict[str, Value]:
        node = self.node
        members = node.topology.members
        states = Counter(node.liveness.state(member) for member in members)
        gossip = node.liveness.counters()
        return {
            "ringwise_members": By(("state",), {state.name.lower(): states[state] for state in State}),
            "ringwise_members_reachable": sum(node.is_up(member) for member in members),
            "ringwise_topology_epoch": node.topology.epoch,
            "ringwise_gossip_health_score": gossip["health"],
            "ringwise_gossip_suspicions_total": gossip["suspicions"],
            "ringwise_gossip_deaths_total": gossip["deaths"],
        }

    def _replication(self) -> dict[str, Value]:
        node = self.node
        document = self.node.topology.document
        hints = node.hints
        repair = node.maintenance.repair.tally
        bootstrap = node.maintenance.bootstrap
        tombstones = node.maintenance.tombstones
        return {
            "ringwise_slot_moves_left": document.moves_left() if document is not None else 0,
            "ringwise_slot_moves_done": moves_made(document) if document is not None else 0,
            "ringwise_under_replicated_slots": under_replicated(node),
            "ringwise_hints": hints.waiting,
            "ringwise_hints_max": node.config.hints_max,
            "ringwise_hints_kept_total": hints.kept,
            "ringwise_hints_handed_over_total": hints.handed_over,
            "ringwise_hints_sent_bytes_total": hints.bytes,
            "ringwise_hints_dropped_total": hints.dropped,
            "ringwise_unreserved_turns_total": node.steps.leases.without_majority,
            "ringwise_reservations_ended_early_total": node.replication.granter.ended_early,
            "ringwise_fallback_writes_total": node.replication.fallbacks.writes,
            "ringwise_fallback_reads_total": node.replication.fallbacks.reads,
            "ringwise_reads_past_transactions_total": node.reads.pending.passed,
            "ringwise_repair_rounds_total": repair.rounds,
            "ringwise_repair_unanswered_total": repair.unanswered,
            "ringwise_repair_differing_keys_total": repair.differing,
            "ringwise_repair_keys_total": By(("direction",), {"received": repair.received, "sent": repair.sent}),
            "ringwise_tombstones": tombstones.waiting,
            "ringwise_tombstones_behind_seconds": tombstones.behind_ms / 1000,
            "ringwise_tombstones_collected_total": tombstones.collected,
            "ringwise_tombstone_rounds_failed_total": tombstones.failed,
            "ringwise_bootstrap_active": bootstrap.active,
            "ringwise_bootstrap_progress_ratio": bootstrap.share if bootstrap.active else 1,
            "ringwise_bootstrap_keys_received_total": bootstrap.received,
            "ringwise_bootstrap_received_bytes_total": bootstrap.received_bytes,
            "ringwise_relayed_writes_total": node.writes.quorum.relays.relayed,
            "ringwise_relayed_writes_repeated_total": node.writes.quorum.relays.repeated,
            "ringwise_merges_total": node.merging.merged,
            "ringwise_merges_failed_total": node.merging.failed,
            "ringwise_dot_collisions_total": alarms["dot_collision"],
        }

    def _resources(self) -> dict[str, Value]:
        store = self.store
        engine = self.engine
        backlog = self.store.backlog
        memory = {
            "memtable": store.memtable_bytes,
            "record_cache": store.cache_bytes,
            "block_cache": engine.lsm.cache_bytes,
            "memory_buckets": sum(bucket.size_bytes for bucket in store.memory.buckets.values()),
        }
        disk = shutil.disk_usage(self.data_dir)
        jobs = self.server.clients.jobs
        backups = jobs.last_backups if jobs is not None else LastBackups()
        backup_times = {
            kind: 0.0 if is_in_future(began_ms, self.node.now.wall_ms) else began_ms / 1000
            for kind, began_ms in (("good", backups.good_ms), ("complete", backups.complete_ms))
        }
        values: dict[str, Value] = {
            "ringwise_memory_bytes": By(("use",), memory),
            "ringwise_evicted_keys_total": self.node.eviction.evicted,
            "ringwise_compaction_backlog_bytes": backlog.compaction_bytes,
            "ringwise_scrub_ended_timestamp_seconds": backlog.scrubbed_ms / 1000,
            "ringwise_backup_timestamp_seconds": By(("kind",), backup_times),
            "ringwise_scrub_progress_ratio": backlog.scrub_share,
            "ringwise_slots_without_tree": backlog.unknown.count(1, 0, self.node.topology.slots),
            "ringwise_flush_pressure_ratio": store.pressure,
            "ringwise_disk_bytes": By(("kind",), {"log": store.log_bytes, "tables": engine.table_bytes}),
            "ringwise_disk_reserve_bytes": self.node.keyspace.disks.space.reserve_bytes,
            "ringwise_growth_refused": any(bucket.lacks_disk for bucket in self.node.quotas.full),
            "ringwise_log_lines_dropped_total": log.dropped_lines(),
            # These have the names that all Prometheus client libraries use. The collector of Python's library would list each
            # open file, and so hold the event loop for 15 ms if there are 10,000 connections.
            "process_cpu_seconds_total": time.process_time(),
            "process_start_time_seconds": self.node.shared.started_ms / 1000,
            "process_max_fds": resource.getrlimit(resource.RLIMIT_NOFILE)[0],
        }
        if disk.total:  # Otherwise the size is unknown, and zeros would raise the alerts on full disks.
            values["ringwise_disk_free_bytes"] = disk.free
            values["ringwise_disk_size_bytes"] = disk.total
        with suppress(OSError):  # These are left out on other systems than Linux, and while no descriptor is free.
            # Before Linux 6.2, the size of this directory is 0, and each file has to be listed.
            values["process_open_fds"] = _OPEN_FILES.stat().st_size or sum(1 for _ in _OPEN_FILES.iterdir())
            values["process_resident_memory_bytes"] = resident_bytes()
        return values


def _family(name: str, value: Value) -> Metric:
    labels, values = value if isinstance(value, By) else ((), {(): value})
    family_type = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
    family = family_type(name, TEXTS[name], labels=labels)
    for key, number in values.items():
        family.add_metric([key] if isinstance(key, str) else key, float(number))
    return family


def _histogram(name: str, durations: Histogram | Mapping[str, Histogram], *labels: str) -> Metric:
    family = HistogramMetricFamily(name, TEXTS[name], labels=labels)
    for key, histogram in {"": durations}.items() if isinstance(durations, Histogram) else durations.items():
        family.add_metric([key] if labels else [], histogram.buckets(), histogram.sum_s)
    return family
