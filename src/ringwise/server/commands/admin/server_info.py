"""Commands on the server itself: COMMAND, CONFIG, INFO, DEBUG and others."""

from __future__ import annotations

import platform
from collections import deque
from collections.abc import Callable, Hashable
from fnmatch import fnmatchcase
from functools import cache, partial
from itertools import islice
from struct import calcsize
from typing import Annotated
from urllib.parse import quote

from ringwise import __version__
from ringwise.core.backup_age import is_in_future
from ringwise.core.cluster.copies import label_of
from ringwise.core.cluster.document import NUMBERED_BUCKETS
from ringwise.core.data.record import alarms
from ringwise.core.data.types.or_stream import is_for_group
from ringwise.core.errors import Failure
from ringwise.core.events.setting import normalized, with_key_events
from ringwise.core.fibers import wait
from ringwise.core.local.interface import Backlog
from ringwise.core.pubsub.subscriptions import CHANNEL, PATTERN, SHARD_CHANNEL
from ringwise.core.tombstones.backlog import Waiting
from ringwise.server.access.categories import CATEGORIES
from ringwise.server.commands.admin import statistics
from ringwise.server.commands.admin.members import moves_made
from ringwise.server.commands.admin.replace import under_replicated
from ringwise.server.commands.connection.connection import REDIS_VERSION
from ringwise.server.commands.pubsub import count_in_use
from ringwise.server.connection.idleness import IDLE_TIMEOUT_S_MAX, KEEPALIVE_S_MAX
from ringwise.server.errors import SYNTAX, CommandError, printable, wrong_arity
from ringwise.server.execute.arguments import integer_of
from ringwise.server.execute.call import Call, Command
from ringwise.server.execute.parser import ONCE, Options
from ringwise.server.execute.planned import planned
from ringwise.server.execute.view import DONE
from ringwise.server.jobs import LastBackups
from ringwise.server.monitoring.hot_keys import NAMED_MAX
from ringwise.server.node_interface import Node, default_level, members_up
from ringwise.wire.replies import OK, ReplyMap, Simple, Value, Verbatim


@planned
def save(call: Call) -> Value:
    """Flushes all writes so far to this node's storage engines, and answers when they are stored."""
    if (error := wait(call.client.clients.save)) is not None:
        raise Failure(f"this node cannot flush: {' '.join(str(error).split())}")
    return DONE


def command_count(call: Call) -> None:
    call.answer(len(call.table.commands))


def _named(call: Call) -> list[Command | None]:
    """Returns the commands that the arguments name, with None for an unknown one, or all commands if they name none."""
    names = call.arguments[2:]
    return [call.table.find(name) for name in names] if names else list(call.table.commands.values())


def command_info(call: Call) -> None:
    call.answer([None if each is None else _info(each) for each in _named(call)])


def command_docs(call: Call) -> None:
    call.answer({each.name: _docs(each) for each in _named(call) if each is not None})


class _ListOptions(Options):
    filterby: Annotated[tuple[bytes, bytes], lambda _call, word: word.lower(), ONCE] = (b"pattern", b"*")


@planned
def command_list(call: Call, _name: bytes, options: _ListOptions) -> Value:
    commands = call.table.commands
    pattern = options.filterby[1].decode("utf-8", "replace")
    match options.filterby[0]:
        case b"module":
            return []
        case b"aclcat":
            return [each.name for each in commands.values() if pattern in (each.group, *each.categories)]
        case b"pattern":
            return [name for name in commands if fnmatchcase(name, pattern)]
    raise CommandError(SYNTAX)


def command_getkeys(call: Call) -> None:
    inner = call.arguments[2:]
    each = call.table.find(inner[0])
    if each is None:
        raise CommandError("ERR Invalid command specified")
    if not each.accepts(len(inner)):
        raise CommandError("ERR Invalid number of arguments specified for command")
    keys = each.keys_of(inner)
    if not keys:
        raise CommandError("ERR The command has no key arguments")
    call.answer(list(keys))


# Redis's command tips: how cluster clients spread a command over nodes and combine the replies. FLUSHDB has none, since any one
# node flushes the whole cluster.
_SUM = ["request_policy:multi_shard", "response_policy:agg_sum"]
TIPS = {
    "dbsize": ["request_policy:all_shards", "response_policy:agg_sum"],
    "del": _SUM,
    "exists": _SUM,
    "keys": ["request_policy:all_shards"],
    "mget": ["request_policy:multi_shard"],
    "mset": ["request_policy:multi_shard", "response_policy:all_succeeded"],
    "ping": ["request_policy:all_shards", "response_policy:all_succeeded"],
    "randomkey": ["request_policy:all_shards", "response_policy:special"],
    "scan": ["request_policy:special", "response_policy:special"],
    "touch": _SUM,
    "unlink": _SUM,
    "wait": ["request_policy:all_shards", "response_policy:agg_min"],
}


def _info(each: Command) -> Value:
    first, last, step = each.keys
    flags: list[Value] = [Simple(flag) for flag in each.flags.split()]
    categories: list[Value] = [Simple(f"@{category}") for category in CATEGORIES if category in each.categories]
    subcommands: list[Value] = [_info(subcommand) for subcommand in each.subcommands]
    tips: list[Value] = list(TIPS.get(each.full_name, []))
    return [each.full_name, each.arity, flags, first, last, step, categories, tips, [], subcommands]


def _docs(each: Command) -> Value:
    docs: ReplyMap = {"summary": each.summary, "since": "0.1.0", "group": each.group}
    if each.subcommands:
        docs["subcommands"] = {sub.full_name: _docs(sub) for sub in each.subcommands}
    return docs


# Redis's names of the sync modes (S3).
APPENDFSYNC = {"periodic": "everysec", "batch": "always", "off": "no"}
KEY_EVENTS = "notify-keyspace-events"
_RANGES = {
    "slowlog-log-slower-than": (-1, 2**63 - 1),
    "slowlog-max-len": (0, 1024),
    "acllog-max-len": (0, 1024),
    "tracking-table-max-keys": (1, 1_000_000),
    "timeout": (0, IDLE_TIMEOUT_S_MAX),
    "tcp-keepalive": (0, KEEPALIVE_S_MAX),
}
# These settings follow from an option of `ringwise serve`.
_OPTIONS = {
    "appendfsync": "--sync",
    "cluster-enabled": "--hide-cluster",
    "cluster-node-timeout": "--membership",
    "port": "--port",
    "proto-max-bulk-len": "--value-bytes-max",
    "rw.collection-bytes-max": "--collection-bytes-max",
    "rw.default-level": "--level",
    "rw.key-bytes-max": "--key-bytes-max",
    "rw.replicas": "--replicas",
    "rw.request-timeout-ms": "--membership",
    "rw.script-ms-max": "--script-ms-max",
    "rw.value-bytes-max": "--value-bytes-max",
}


# With these, a program tunes how Redis lays small collections out in memory. They are accepted, and change nothing.
ENCODING_SETTINGS = {
    **{
        f"{kind}-max-{form}-{limit}": value
        for form in ("listpack", "ziplist")
        for kind in ("hash", "zset")
        for limit, value in (("entries", "128"), ("value", "64"))
    },
    "list-max-listpack-size": "-2",
    "list-max-ziplist-size": "-2",
    "list-compress-depth": "0",
    "set-max-intset-entries": "512",
    "set-max-listpack-entries": "128",
    "set-max-listpack-value": "64",
    "hll-sparse-max-bytes": "3000",
    "stream-node-max-entries": "100",
    "stream-node-max-bytes": "4096",
}


def config_get(call: Call) -> None:
    patterns = [pattern.decode("utf-8", "replace").lower() for pattern in call.arguments[2:]]
    settings = _settings(call)
    call.answer({name: value for name, value in settings.items() if any(fnmatchcase(name, each) for each in patterns)})


@planned
def config_set(call: Call, _name: bytes, *pairs: bytes) -> Value:
    """Changes all settings or none. Most are fixed at the start, and may only be set to the value that they have."""
    if len(pairs) % 2:
        raise CommandError(wrong_arity("config|set"))
    settings = _settings(call)
    changes: dict[str, str] = {}
    for name_, value_ in zip(pairs[::2], pairs[1::2], strict=True):
        name = name_.decode("utf-8", "replace").lower()
        value = value_.decode("utf-8", "replace")
        if name not in settings:
            raise CommandError(f"ERR Unknown option or number of arguments for CONFIG SET - '{printable(name_)}'")
        failed = f"ERR CONFIG SET failed (possibly related to argument '{name}') - "
        if name in changes:
            raise CommandError(failed + "duplicate parameter")
        if name == "rw.multi":
            value = value.lower()
            if value not in ("yes", "no"):
                raise CommandError(failed + "argument must be 'yes' or 'no'")
        elif name == KEY_EVENTS:
            if (setting := normalized(value)) is None:
                raise CommandError(failed + "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")
            value = setting
        elif name in ("timeout", "tcp-keepalive") and value != settings[name] and not call.client.login.is_admin:
            raise CommandError(failed + "it needs the admin password, because it applies to the connections of admins")
        elif name in _RANGES:
            least, most = _RANGES[name]
            integer_of(value_, f"{failed}argument must be between {least} and {most} inclusive", least, most)
        elif name in ENCODING_SETTINGS:
            if not (value.removeprefix("-").isdecimal() and len(value) < 20):
                raise CommandError(failed + "argument couldn't be parsed into an integer")
        elif value != settings[name]:
            raise CommandError(failed + _why_fixed(name))
        changes[name] = value
    if changes.get(KEY_EVENTS, settings[KEY_EVENTS]) != settings[KEY_EVENTS]:
        call.hold_back_others()
        wait(partial(call.node.topology_requests.change_buckets, partial(with_key_events, setting=changes[KEY_EVENTS])))
    call.client.clients.encodings.update({name: value for name, value in changes.items() if name in ENCODING_SETTINGS})
    if "rw.multi" in changes:
        call.client.clients.switch_multi(changes["rw.multi"] == "yes")
    slow_log = call.client.clients.slow_log
    slow_log.slower_than_us = int(changes.get("slowlog-log-slower-than", slow_log.slower_than_us))
    if length := changes.get("slowlog-max-len"):
        slow_log.entries = deque(islice(slow_log.entries, int(length)), int(length))
    denials = call.client.clients.denials
    if length := changes.get("acllog-max-len"):
        denials.entries = deque(islice(denials.entries, int(length)), int(length))
    if count := changes.get("tracking-table-max-keys"):
        call.node.tracking.items_max = int(count)
    if seconds := changes.get("timeout"):
        call.client.clients.idleness.set_timeout(int(seconds))
    if seconds := changes.get("tcp-keepalive"):
        call.client.clients.idleness.set_keepalive(int(seconds))
    return DONE


def _why_fixed(name: str) -> str:
    if name in _OPTIONS:
        return f"it is set when the node starts, by the option {_OPTIONS[name]} of ringwise serve"
    if name == "maxclients":
        return "it is set when the node starts, by the limit of open files (ulimit -n)"
    return "it has only this one value in Ringwise"


def config_rewrite(_call: Call) -> None:
    raise CommandError(
        "ERR CONFIG REWRITE is not served: a node never writes its settings file; edit the file of --config"
    )


def lolwut(call: Call) -> None:
    """Answers LOLWUT with the version and a drawing of the ring, which has a circle for each member, up to twelve."""
    if len(call.arguments) > 1 and call.arguments[1].upper() == b"VERSION" and len(call.arguments) > 2:
        integer_of(call.arguments[2])
    count = len(call.node.topology.members)
    places = [(0, 7), (0, 11), (1, 14), (3, 15), (5, 14), (6, 11), (6, 7), (6, 3), (5, 0), (3, -1), (1, 0), (0, 3)]
    rows = [[" "] * 17 for _ in range(7)]
    for number, (row, column) in enumerate(places):
        is_member = number * count // len(places) != (number - 1) * count // len(places) or count >= len(places)
        rows[row][column + 1] = "o" if is_member else "."
    drawn = "\n".join("".join(row).rstrip() for row in rows)
    call.answer(Verbatim(f"{drawn}\n\nEvery place on the ring is the first. Ringwise ver. {__version__}\n"))


SLEEP_S_MAX = 60.0  # longer than any test waits


def debug_sleep(call: Call) -> None:
    """Answers DEBUG SLEEP with OK after the given number of seconds. Only this connection waits."""
    if not call.client.clients.debug:
        raise CommandError("ERR DEBUG is served only by nodes that were started with --debug-commands")
    try:
        seconds = float(call.arguments[2])
    except ValueError:
        raise CommandError("ERR value is not a valid float") from None
    if not 0 <= seconds <= SLEEP_S_MAX:
        raise CommandError(f"ERR DEBUG SLEEP allows 0 to {SLEEP_S_MAX:.0f} seconds")
    call.hold_back_others()
    call.node.after(seconds * 1000, lambda: call.reply(OK))


def _settings(call: Call) -> dict[str, str]:
    config = call.node.config
    document = call.node.topology.document
    return {
        "save": "",
        "appendonly": "yes",
        "appendfsync": APPENDFSYNC[call.client.clients.sync],
        "maxmemory": "0",
        "maxmemory-policy": "noeviction",
        "databases": str(NUMBERED_BUCKETS),
        "timeout": str(call.client.clients.idleness.timeout_s),
        "tcp-keepalive": str(call.client.clients.idleness.keepalive_s),
        "maxclients": str(call.client.clients.connections_max),
        "cluster-enabled": "yes" if call.client.sees_cluster else "no",
        "cluster-node-timeout": str(config.request_timeout_ms),
        "proto-max-bulk-len": str(config.value_bytes_max),
        "port": str(call.client.clients.port),
        KEY_EVENTS: document.key_events if document is not None else "",
        "slowlog-log-slower-than": str(call.client.clients.slow_log.slower_than_us),
        "slowlog-max-len": str(call.client.clients.slow_log.entries.maxlen),
        "acllog-max-len": str(call.client.clients.denials.entries.maxlen),
        "tracking-table-max-keys": str(call.node.tracking.items_max),
        "lazyfree-lazy-user-del": "no",
        **ENCODING_SETTINGS,
        **call.client.clients.encodings,
        "rw.default-level": default_level(call.node).name,
        "rw.replicas": str(document.copies(document.replicas) if document is not None else config.replicas),
        "rw.request-timeout-ms": str(config.request_timeout_ms),
        "rw.key-bytes-max": str(config.key_bytes_max),
        "rw.value-bytes-max": str(config.value_bytes_max),
        "rw.collection-bytes-max": str(config.collection_limit(call.node.bucket.has_pages)),
        "rw.script-ms-max": str(config.script_ms_max),
        "rw.multi": "yes" if call.client.clients.multi else "no",
    }


KEYSPACE_MS = 100.0  # how long INFO waits for a new estimate of the keys


def info(call: Call) -> None:
    """Answers INFO with the requested sections. A bare INFO that is the first of its connection may get a cached reply."""
    is_greeting = call.client.profile.note_info() and len(call.arguments) == 1
    if is_greeting and (text := call.client.clients.info_cache.get(_variant(call), call.node.now.now_ms)):
        call.answer(Verbatim(text))
        return
    names = {name.decode("utf-8", "replace").lower() for name in call.arguments[1:]}
    names = names or {"default"}
    if not names & {"all", "default", "everything", "keyspace"}:
        _answer_info(call, is_greeting, names)
        return
    answered = False

    def answer() -> None:
        nonlocal answered
        if not answered:
            answered = True
            call.client.transport.guarded(partial(_answer_info, call, is_greeting))(names)

    call.node.keyspace.key_counts.update(answer)
    if not answered:  # with a silent owner, INFO answers with the previous count
        call.node.after(KEYSPACE_MS, answer)


def _variant(call: Call) -> Hashable:
    """Returns the cache key for a reply to INFO: the epoch, and everything that makes the reply differ between clients."""
    client = call.client
    buckets = None if client.login.rights.buckets is None else tuple(client.login.rights.buckets)
    return (
        call.node.topology.epoch,
        buckets,
        client.mode,
        client.profile.on_cluster_port,
        _offers_cluster_mode(call),
    )


def _answer_info(call: Call, is_greeting: bool, names: set[str]) -> None:
    """Answers with these sections, and caches the reply to a bare INFO that is the first of its connection."""
    sections = _sections(call)
    if names & {"all", "everything"}:
        names = set(sections)
    elif "default" in names:
        names = names | sections.keys() - {"commandstats"}
    parts = [
        f"# {name.capitalize()}\r\n" + "".join(f"{field}:{value}\r\n" for field, value in fields().items())
        for name, fields in sections.items()
        if name in names
    ]
    text = "\r\n".join(parts)
    if is_greeting:
        call.client.clients.info_cache.put(_variant(call), text, call.node.now.now_ms)
    call.answer(Verbatim(text))


def _join_waits(node: Node) -> dict[str, str]:
    """Returns the INFO fields that say why new nodes cannot join yet. A member gives a reason for each data centre with
    waiting nodes (T7). A node that is still outside gives the cluster's last refusal.
    """
    document = node.topology.document
    refused = node.paxos.refused
    if document is None:
        return {} if refused is None else {"join_refused": refused.reason}
    reasons = node.paxos.applicants.reasons(document, node.now.now_ms)
    return {f"join_waits_{label_of(name)}": reason for name, reason in reasons.items()}


def _bytes(name: str, size: int) -> dict[str, object]:
    """Returns two fields of INFO for a size: `name` with the bytes, and `name_human` with a text such as "1.50M", as in Redis."""
    human = float(size)
    unit = "B"
    for larger in "KMGTP":
        if human < 1024:
            break
        human = human / 1024
        unit = larger
    return {name: size, f"{name}_human": f"{human:.2f}{unit}" if unit != "B" else f"{size}B"}


def _keyspace(call: Call) -> dict[str, object]:
    """Returns the keyspace section of INFO, with the cluster's number of keys in each numbered bucket. On the cluster port,
    each node reports an equal share, because those clients add up the replies of all nodes.
    """
    document = call.node.topology.document
    buckets = call.node.keyspace.key_counts.buckets
    members = call.node.topology.members
    sharers = sorted({*members, call.node.id}) if call.client.profile.on_cluster_port else [call.node.id]

    def share(count: int) -> int:
        return (count + sharers.index(call.node.id)) // len(sharers)  # The shares of all nodes add up to the count.

    return {
        f"db{rules.label}": f"keys={share(counted.keys)},expires={share(counted.expires)},avg_ttl={counted.ttl_ms}"
        for rules in (document.all_buckets() if document is not None else ())
        if rules.is_numbered
        and call.client.login.rights.uses_bucket(rules.label)
        and (counted := buckets.get(rules.number))
        and share(counted.keys)  # Redis lists no empty database, and Datadog's check divides by this number.
    }


def _backlog(backlog: Backlog, slots: int, wall_ms: int) -> dict[str, object]:
    return {
        "compaction_bytes": backlog.compaction_bytes,
        **({"scrubbed_s_ago": max(0, wall_ms - backlog.scrubbed_ms) // 1000} if backlog.scrubbed_ms else {}),
        "scrub_percent": int(100 * backlog.scrub_share),
        "slots_without_summary": backlog.unknown.count(1, 0, slots),
    }


def _backups(call: Call) -> dict[str, object]:
    jobs = call.client.clients.jobs
    wall_ms = call.node.now.wall_ms
    last = jobs.last_backups if jobs is not None else LastBackups()
    times = {"good_backup_s_ago": last.good_ms, "complete_backup_s_ago": last.complete_ms}
    fields: dict[str, object] = {}
    for name, began_ms in times.items():
        if is_in_future(began_ms, wall_ms):
            fields["future_backup_s_ahead"] = (began_ms - wall_ms) // 1000
        elif began_ms:
            fields[name] = max(0, wall_ms - began_ms) // 1000
    return fields


def _hot_keys(call: Call) -> dict[str, object]:
    hottest = call.client.clients.hot_keys.most_used(NAMED_MAX, call.node.now.wall_ms, call.client.login.rights.buckets)
    fields: dict[str, object] = {"hottest_key_percent": f"{100 * hottest[0].share:.1f}" if hottest else "0.0"}
    for rank, hot in enumerate(hottest):
        if hot.is_named:
            bucket, key, kind = hot.use.labels
            fields[f"hot_key{rank}"] = f"bucket={bucket},key={key},kind={kind},percent={100 * hot.share:.1f}"
    return fields


def _blocking_keys(call: Call) -> dict[str, int]:
    """Returns two fields of INFO: how many keys blocked clients wait for, and how many of these would end a wait by being
    deleted, as for XREADGROUP.
    """
    awaited = {
        (each.node.bucket.number, key, is_for_group(role))
        for each in call.client.clients.sessions.values()
        if each.replies.blocked is not None and each.replies.is_blocked
        for key, role in zip(each.replies.blocked.keys, each.replies.blocked.roles(), strict=True)
    }
    return {
        "total_blocking_keys": len({each[:2] for each in awaited}),
        "total_blocking_keys_on_nokey": sum(each[2] for each in awaited),
    }


def _offers_cluster_mode(call: Call) -> bool:
    """Returns whether INFO reports cluster_enabled. On the ordinary port, the client must still be in its first bucket: a tool
    that detects cluster mode connects anew without its SELECT, and would then show the keys of another bucket.
    """
    client = call.client
    return client.profile.on_cluster_port or (
        client.sees_cluster and call.node.bucket.label == client.login.rights.first_bucket
    )


def _sections(call: Call) -> dict[str, Callable[[], dict[str, object]]]:
    """Returns a function for each section of INFO, so that a client pays only for those that it names. A field keeps its type,
    because InfluxDB drops a whole point otherwise. So a number that is not known is left out.
    """
    node = call.node
    clients = call.client.clients
    topology = node.topology
    up_s = max(0, node.now.wall_ms - clients.started_ms) // 1000
    members = topology.members.values()
    usage = cache(clients.usage)
    counted = cache(partial(statistics.sections, call))
    return {
        "server": lambda: {
            "redis_version": REDIS_VERSION,
            "redis_mode": call.client.mode,
            "ringwise_version": __version__,
            "process_id": clients.process_id,
            "run_id": node.id.hex().ljust(40, "0"),
            "os": " ".join((platform.system(), platform.release(), platform.machine())),
            "arch_bits": 8 * calcsize("P"),
            "server_time_usec": node.now.wall_ms * 1000,
            "datacenter": label_of(topology.datacenter),
            "tcp_port": clients.port,
            "uptime_in_seconds": up_s,
            "uptime_in_days": up_s // 86400,
        },
        "clients": lambda: {
            "connected_clients": len(clients.sessions),
            "maxclients": clients.connections_max,
            "blocked_clients": sum(each.replies.is_blocked for each in clients.sessions.values()),
            "tracking_clients": len(node.tracking.trackers),
            **_blocking_keys(call),
        },
        "memory": lambda: {
            **_bytes("used_memory", usage().memory_bytes),
            **_bytes("used_memory_rss", usage().memory_bytes),  # Python's allocations are not counted separately
            **_bytes("used_memory_peak", usage().memory_peak_bytes),
            **_bytes("total_system_memory", usage().machine_bytes),
            "number_of_cached_scripts": len(node.scripts),
            **_bytes("maxmemory", 0),
            "maxmemory_policy": "noeviction",
            **{
                f"bucket_{rules.label}": f"keys={keys},bytes={size},max_bytes={rules.max_mb << 20}"
                for rules, keys, size in usage().memory_buckets
                if call.client.login.rights.uses_bucket(rules.label)
            },
        },
        "persistence": lambda: {
            "loading": 0,
            "rdb_bgsave_in_progress": 0,
            "aof_enabled": 1,
            "aof_rewrite_in_progress": 0,
            "disk_bytes": usage().disk_bytes,
        },
        "stats": lambda: {
            "evicted_keys": usage().evicted_keys,
            "pubsub_channels": count_in_use(call, CHANNEL),
            "pubsub_patterns": count_in_use(call, PATTERN),
            "pubsubshard_channels": count_in_use(call, SHARD_CHANNEL),
            "pubsub_messages_dropped": node.pubsub.dropped,
            "client_output_buffer_limit_disconnections": clients.slow_subscribers,
            "tracking_total_keys": len(node.tracking.entries),
            "tracking_total_items": node.tracking.items,
            "tracking_total_prefixes": len(node.tracking.prefixes),
            "tracking_restarts": node.tracking.restarts,
            "instantaneous_ops_per_sec": round(clients.throughput.commands_per_s),
            "instantaneous_input_kbps": f"{clients.throughput.received_bytes_per_s / 1024:.2f}",
            "instantaneous_output_kbps": f"{clients.throughput.sent_bytes_per_s / 1024:.2f}",
            **counted()["stats"],
        },
        "replication": lambda: {"role": "master", "connected_slaves": 0},
        "cpu": lambda: {"used_cpu_sys": f"{usage().system_s:.6f}", "used_cpu_user": f"{usage().user_s:.6f}"},
        "commandstats": lambda: counted()["commandstats"],
        "errorstats": lambda: counted()["errorstats"],
        "cluster": lambda: {"cluster_enabled": int(_offers_cluster_mode(call))},
        "keyspace": lambda: _keyspace(call),
        "ringwise": lambda: {
            "node": node.name,
            "node_id": node.id.hex(),
            "cluster_id": topology.document.cluster.hex() if topology.document is not None else "",
            "epoch": topology.epoch,
            "formed": int(topology.formed),
            "members": len(topology.members),
            "members_up": len(members_up(node)),
            "cut_off": int(bool(clients.cut_off)),  # by RW.DEV PARTITION
            "cut_off_direction": clients.cut_off,
            "dev_directory": quote(clients.dev_directory, errors="surrogateescape"),
            "peer_messages_received": node.received_messages,
            "default_level": default_level(node).name,
            **_hot_keys(call),
            **{
                f"durations_{kind}": ",".join(f"{bound}={count:.0f}" for bound, count in buckets)
                for kind, buckets in usage().durations.items()
            },
            "stored_keys": node.keyspace.key_counts.stored,
            "hints_waiting": node.hints.waiting,
            "late_writes_waiting": len(node.shared.late_writes.keys),
            "hints_kept": node.hints.kept,
            "hints_handed_over": node.hints.handed_over,
            "hints_sent_again": node.hints.sent_again,
            "hints_dropped": node.hints.dropped,
            "hints_unreadable": node.hints.loader.unreadable,
            "hints_bytes": node.hints.bytes,
            "relayed_writes": node.writes.quorum.relays.relayed,
            "relayed_writes_repeated": node.writes.quorum.relays.repeated,
            "unreserved_turns": node.steps.leases.without_majority,
            "transactions_repeated": node.transactions.repeated,
            "transactions_in_parts": clients.transactions_in_parts,
            "reservations_ended_early": node.replication.granter.ended_early,
            "stand_in_writes": node.replication.fallbacks.writes,
            "stand_in_reads": node.replication.fallbacks.reads,
            "reads_past_transactions": node.reads.pending.passed,
            **{f"hints_for_{member.hex()}": count for member, count in node.hints.waiting_for().items()},
            "named_buckets": sum(not each.is_numbered for each in topology.document.buckets)
            if topology.document
            else 0,
            "merges": node.merging.merged,
            "merges_failed": node.merging.failed,
            "under_replicated_slots": under_replicated(node),
            "lost_members": ",".join(topology.name_of(each) for each in topology.document.lost)
            if topology.document
            else "",
            **_join_waits(node),
            "slot_moves_left": topology.document.moves_left() if topology.document else 0,
            "slot_moves_done": moves_made(topology.document) if topology.document else 0,
            "filling_members": ",".join(topology.name_of(each) for each in sorted(topology.bootstrapping)),
            "filling": int(node.maintenance.bootstrap.active),
            "fill_percent": int(100 * node.maintenance.bootstrap.share),
            "fill_received": node.maintenance.bootstrap.received,
            "fill_received_bytes": node.maintenance.bootstrap.received_bytes,
            "fill_unreadable": node.maintenance.bootstrap.unreadable,
            "slots_dropped": node.maintenance.surplus_copies.dropped_slots,
            "reap_waiting": node.maintenance.tombstones.waiting,
            "reap_waiting_per_minute": node.maintenance.tombstones.backlog.per_minute.records,
            "reap_value_bytes": (node.maintenance.tombstones.backlog.present or Waiting()).value_bytes,
            "reap_value_bytes_per_minute": node.maintenance.tombstones.backlog.per_minute.value_bytes,
            "reclaimed_bytes": node.maintenance.reclaimer.reclaimed_bytes,
            "reclaim_rounds_failed": node.maintenance.reclaimer.failed,
            "reap_waits_for": ",".join(topology.name_of(each) for each in node.maintenance.tombstones.waits_for),
            "reap_behind_s": node.maintenance.tombstones.behind_ms // 1000,
            **_backlog(node.store.backlog, topology.slots, node.now.wall_ms),
            **_backups(call),
            "reap_rounds": node.maintenance.tombstones.rounds,
            "reap_failed": node.maintenance.tombstones.failed,
            "reaped": node.maintenance.tombstones.collected,
            "dot_collisions": alarms["dot_collision"],
            "repair_ready": node.maintenance.repair.ready,
            **{f"condition_{each.name}": each.text for each in node.conditions.all()},
            **{f"note_{name}": text for name, text in node.conditions.notes.items()},
            **{f"gossip_{name}": value for name, value in node.liveness.counters().items()},
            **{f"repair_{name}": value for name, value in node.maintenance.repair.tally.as_dict().items()},
            **{f"member_{member.id.hex()}": member.name for member in members},
            **{f"address_{member.id.hex()}": f"{member.public_host}:{member.port}" for member in members},
            **{f"state_{member.id.hex()}": node.liveness.state(member.id).name.lower() for member in members},
            **{f"incarnation_{member.id.hex()}": node.liveness.incarnation(member.id) for member in members},
        },
    }
