"""What Redis's monitoring tools read: the counters of INFO, SLOWLOG and LATENCY."""

from __future__ import annotations

from collections import Counter
from itertools import accumulate, islice
from typing import Annotated, TypeAlias

from ringwise.server.access.denial_log import AUTH
from ringwise.server.access.rights import BUCKET, CHANNEL, COMMAND, KEY
from ringwise.server.connection.clients import Client
from ringwise.server.execute.call import Call
from ringwise.server.execute.parser import integer
from ringwise.server.execute.planned import planned
from ringwise.server.monitoring.slow_log import Entry
from ringwise.wire.refusals import REASONS, field_of
from ringwise.wire.replies import OK, ReplyMap, Value

Sections = dict[str, dict[str, object]]
_DENIALS = {AUTH: "auth", COMMAND: "cmd", KEY: "key", CHANNEL: "channel", BUCKET: "db"}
_SHOWN = 10  # entries of the slow log


def counters(call: Call) -> dict[str, Counter[str]]:
    """Returns copies of the node's counters since its start."""
    clients = call.client.clients
    rejected: Counter[str] = Counter()
    for refused in clients.errors.refusals.values():
        for name, count in refused.items():
            rejected[name.partition("|")[0]] += count
    return {
        "stats": Counter(
            total_connections_received=clients.connections_total,
            total_commands_processed=clients.commands_total,
            total_net_input_bytes=clients.received_bytes,
            total_net_output_bytes=clients.sent_bytes,
            rejected_connections=clients.connections_refused,
            expired_keys=call.node.maintenance.tombstones.expired,
            keyspace_hits=clients.plain_hits + clients.hits,
            keyspace_misses=clients.plain_misses + clients.misses,
            total_error_replies=clients.errors.by_code.total(),
            **{f"acl_access_denied_{name}": clients.denials.by_reason[reason] for reason, name in _DENIALS.items()},
        ),
        "calls": clients.commands_by_name(),
        "usec": clients.durations.microseconds.copy(),
        "rejected": rejected,
        "failed": clients.errors.failed.copy(),
        **{field_of(reason): refused.copy() for reason, refused in clients.errors.refusals.items()},
        "errors": clients.errors.by_code.copy(),
    }


def sections(call: Call) -> Sections:
    """Returns the sections stats, commandstats and errorstats, counted from the last CONFIG RESETSTAT."""
    counted = counters(call)
    for name, before in call.client.clients.counted_from.items():
        counted[name].subtract(before)
    calls, usec, rejected, failed = (counted[name] for name in ("calls", "usec", "rejected", "failed"))
    refused = {
        field: ",".join(f"{name}={count}" for name, count in counted[field].most_common() if count)
        for field in map(field_of, REASONS)
    }
    return {
        "stats": {**counted["stats"], **refused},
        "commandstats": {
            f"cmdstat_{name}": f"calls={calls[name]},usec={usec[name]},usec_per_call={usec[name] / max(1, calls[name]):.2f},"
            f"rejected_calls={rejected[name]},failed_calls={failed[name]}"
            for name in sorted(calls + rejected + failed)
            if name != "unknown"
        },
        "errorstats": {f"errorstat_{code}": f"count={count}" for code, count in sorted((+counted["errors"]).items())},
    }


def reset(call: Call) -> None:
    call.client.clients.reset_statistics(counters(call))
    call.reply(OK)


_Count: TypeAlias = Annotated[int, integer("ERR count should be greater than or equal to -1", -1)]


def _slow_commands(client: Client) -> list[Entry]:
    return client.clients.slow_log.shown(client.login.is_admin, client.login.visible_user)


@planned
def slowlog_get(call: Call, _name: bytes, count: _Count = _SHOWN) -> Value:
    return [
        [each.id, each.time_s, each.duration_us, [*each.arguments], each.sender.address, each.sender.name]
        for each in islice(_slow_commands(call.client), count if count >= 0 else None)
    ]


def slowlog_len(call: Call) -> None:
    call.answer(len(_slow_commands(call.client)))


def slowlog_reset(call: Call) -> None:
    call.client.clients.slow_log.clear(call.client.login.is_admin)
    call.reply(OK)


def latency_histogram(call: Call) -> None:
    """Answers LATENCY HISTOGRAM: for each command and each bound in microseconds, how many calls took no longer."""
    wanted = {name.decode("ascii", "replace").lower() for name in call.arguments[2:]}
    reply: ReplyMap = {}
    for name, buckets in sorted(call.client.clients.durations.buckets.items()):
        if name in wanted or not wanted:
            bounds = sorted(buckets)
            counts = dict(zip(bounds, accumulate(map(buckets.__getitem__, bounds)), strict=True))
            reply[name] = {"calls": buckets.total(), "histogram_usec": counts}  # type: ignore[dict-item]  # numbers as keys
    call.answer(reply)
