"""The command table: every command that is served. Dispatch, COMMAND and docs/reference/commands.md use it."""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from functools import partial
from typing import Any

from ringwise.core.data.types import combinations
from ringwise.core.data.types.or_map import LIST, SORTED
from ringwise.core.data.types.sorted_set import LEX, RANK, SCORE
from ringwise.core.pubsub.subscriptions import PATTERN, SHARD_CHANNEL
from ringwise.server.commands import functions, pubsub, scripts
from ringwise.server.commands.admin import (
    acl,
    backup,
    buckets,
    clock,
    cluster,
    hot,
    members,
    monitor,
    repair,
    replace,
    ring,
    sentinel,
    server_info,
    statistics,
)
from ringwise.server.commands.admin.audit import audited
from ringwise.server.commands.collections import (
    field_expiry,
    geo,
    hashes,
    lists,
    pops,
    sets,
    sort,
    sorted_combined,
    sorted_ranges,
    sorted_sets,
)
from ringwise.server.commands.collections.option_keys import source_and_target
from ringwise.server.commands.connection import clients, connection, tracking, wait
from ringwise.server.commands.keys import (
    copy,
    dump,
    expiry,
    explain,
    key_info,
    keyspace,
    listing,
    load,
    serialized,
    versions,
)
from ringwise.server.commands.redis_commands import GROUPS
from ringwise.server.commands.streams import stream_groups, stream_info, stream_keys, stream_reads, streams
from ringwise.server.commands.strings import bits, counters, hyperloglog, lcs, mget, string_parts, strings
from ringwise.server.execute import group_step
from ringwise.server.execute.arguments import EX, EXAT, PX, PXAT
from ringwise.server.execute.call import Command, CommandTable, Handler, run_subcommand
from ringwise.server.execute.participant_commands import ItemView
from ringwise.server.execute.view import DONE
from ringwise.server.transactions import exec, multi, watch
from ringwise.wire.replies import Value

Positions = tuple[int, int, int]
NO_KEYS = (0, 0, 0)
ONE_KEY = (1, 1, 1)
ALL_KEYS = (1, -1, 1)
PAIRS = (1, -1, 2)
ALL_BUT_LAST = (1, -2, 1)

# Flags of commands that never ask the cluster.
FREE = "loading stale fast"
ABOUT = "loading stale"
SUBSCRIBES = "pubsub noscript loading stale"
PUBLISHES = "pubsub loading stale fast"
OF_USERS = "admin noscript loading stale"
HANDSHAKE = "noscript loading stale fast no_auth"


def _row(name: str, arity: int, flags: str, keys: Positions, handler: Handler, summary: str, **more: Any) -> Command:
    """Returns a row. A command that uses all keys, or may block, waits for the earlier commands of its connection."""
    more = {"group": GROUPS.get(name, "ringwise"), "barrier": "all_keys" in more or "blocking" in flags, **more}
    command = audited(Command(name, arity, flags, keys, handler, summary=summary, **more))
    return cluster.unless_hidden(command) if name == "cluster" else command


def _family(name: str, flags: str, rows: Sequence[Command], summary: str, alone: Handler | None = None) -> Command:
    """Returns the row of a command with subcommands. `alone` handles a line that names none, which is otherwise an error."""
    rows = tuple(dataclasses.replace(each, group=GROUPS.get(name, "ringwise"), parent=name) for each in rows)
    handler = run_subcommand if alone is None else lambda call: (run_subcommand if call.arguments[1:] else alone)(call)
    return _row(name, -2 if alone is None else -1, flags, NO_KEYS, handler, summary, subcommands=rows)


def _answers(reply: Value) -> Handler:
    return lambda call: call.answer(reply)


# fmt: off
ACL = (
    _row("cat", -2, ABOUT, NO_KEYS, acl.cat, "Lists the categories, or the commands of one: [category]"),
    _row("deluser", -3, OF_USERS, NO_KEYS, acl.deluser, "Removes users, and closes their connections on all nodes"),
    _row("dryrun", -4, OF_USERS, NO_KEYS, acl.dryrun, "Says whether a user may run a command: user command [argument …]"),
    _row("genpass", -2, ABOUT, NO_KEYS, acl.genpass, "Returns a random password: [bits]"),
    _row("getuser", 3, OF_USERS, NO_KEYS, acl.getuser, "Describes a user"),
    _row("list", 2, OF_USERS, NO_KEYS, acl.list_, "Returns the rules of all users"),
    _row("load", -2, OF_USERS, NO_KEYS, acl.load,
         "Creates or changes all users of an ACL file at once. PRUNE also removes the users that the file lacks. "
         "Arguments: text-of-the-file [PRUNE]"),
    _row("log", -2, OF_USERS, NO_KEYS, acl.log, "Returns what this node has denied last: [count | RESET]"),
    _row("setuser", -3, OF_USERS, NO_KEYS, acl.setuser,
         "Creates or changes a user on all nodes. The rule db=name,… confines the user to the named buckets"),
    _row("users", 2, OF_USERS, NO_KEYS, acl.users, "Returns the names of all users"),
    _row("whoami", 2, ABOUT, NO_KEYS, acl.whoami, "Returns the user of this connection"),
)
CLIENT = (
    _row("id", 2, FREE, NO_KEYS, connection.client_id, "Returns the number of this connection"),
    _row("getname", 2, FREE, NO_KEYS, connection.client_getname, "Returns the name of this connection"),
    _row("setname", 3, FREE, NO_KEYS, connection.client_setname, "Names this connection"),
    _row("setinfo", 4, FREE, NO_KEYS, connection.client_setinfo, "Stores the name of the client's library"),
    _row("info", 2, FREE, NO_KEYS, connection.client_info, "Describes this connection in one line"),
    _row("list", -2, ABOUT, NO_KEYS, clients.client_list,
         "Lists the connections to this node, and the named ones of the others: … [SCOPE NODE | CLUSTER]"),
    _row("no-evict", 3, ABOUT, NO_KEYS, connection.client_switch, "Accepted. No client is evicted"),
    _row("no-touch", 3, ABOUT, NO_KEYS, connection.client_switch, "Accepted. Reads change nothing"),
    _row("kill", -3, "admin noscript", NO_KEYS, clients.client_kill,
         "Closes connections to this node, or one of any node by its id or address: … [SCOPE NODE | CLUSTER]"),
    _row("unblock", -3, "admin noscript", NO_KEYS, clients.client_unblock,
         "Ends the wait of a client of any node: id [TIMEOUT | ERROR]"),
    _row("tracking", -3, "noscript loading stale", NO_KEYS, tracking.tracking,
         "Asks for invalidations of a cache: ON | OFF [REDIRECT id] [BCAST] [PREFIX p …] [OPTIN | OPTOUT] [NOLOOP]"),
    _row("caching", 3, ABOUT, NO_KEYS, tracking.caching, "Says whether the keys of the next command are tracked: YES | NO"),
    _row("trackinginfo", 2, ABOUT, NO_KEYS, tracking.info, "Returns the options of CLIENT TRACKING"),
    _row("getredir", 2, ABOUT, NO_KEYS, tracking.getredir, "Returns the connection that gets the invalidations of this one"),
    _row("reply", 3, ABOUT, NO_KEYS, connection.client_reply,
         "Turns the replies to this connection OFF or ON, or with SKIP drops the next reply"),
    _row("unpause", 2, ABOUT, NO_KEYS, _answers(DONE), "Accepted. No client is paused"),
)
COMMAND = (
    _row("count", 2, ABOUT, NO_KEYS, server_info.command_count, "Returns the number of commands"),
    _row("docs", -2, ABOUT, NO_KEYS, server_info.command_docs, "Says what commands do"),
    _row("getkeys", -3, ABOUT, NO_KEYS, server_info.command_getkeys, "Returns the keys in a command line"),
    _row("info", -2, ABOUT, NO_KEYS, server_info.command_info, "Returns the arity, flags and keys of commands"),
    _row("list", -2, ABOUT, NO_KEYS, server_info.command_list, "Returns the names of all commands"),
)
CONFIG = (
    _row("get", -3, "admin loading stale", NO_KEYS, server_info.config_get, "Returns the settings that match a pattern"),
    _row("resetstat", 2, "admin loading stale", NO_KEYS, statistics.reset, "Resets the counters of INFO"),
    _row("rewrite", 2, "admin loading stale", NO_KEYS, server_info.config_rewrite,
         "Refused: it would write the settings file, which a node only reads (`ringwise serve --config`)"),
    _row("set", -4, "admin loading stale", NO_KEYS, server_info.config_set,
         "Changes notify-keyspace-events for the whole cluster. Changes rw.multi, slowlog-*, acllog-max-len and "
         "tracking-table-max-keys only on this node, until it restarts"),
)
FUNCTION = (
    _row("load", -3, "write noscript", NO_KEYS, functions.load, "Stores a library of functions on all nodes: [REPLACE] code"),
    _row("delete", 3, "write noscript", NO_KEYS, functions.delete, "Deletes a library"),
    _row("flush", -2, "write noscript", NO_KEYS, functions.flush, "Deletes all libraries"),
    _row("list", -2, "noscript", NO_KEYS, functions.list_, "Lists the libraries: [LIBRARYNAME pattern] [WITHCODE]"),
    _row("kill", 2, ABOUT, NO_KEYS, scripts.script_kill, "Does what SCRIPT KILL does"),
)
SCRIPT = (
    _row("load", 3, ABOUT, NO_KEYS, scripts.script_load, "Gives a script to all nodes, and returns its SHA-1"),
    _row("exists", -3, ABOUT, NO_KEYS, scripts.script_exists, "Says which scripts the cluster has"),
    _row("flush", -2, ABOUT, NO_KEYS, scripts.script_flush, "Lets all nodes forget their scripts"),
    _row("kill", 2, ABOUT, NO_KEYS, scripts.script_kill,
         "Always answers NOTBUSY. A script ends by itself when it reaches its time limit, --script-ms-max"),
)
PUBSUB = (
    _row("channels", -2, "pubsub loading stale", NO_KEYS, pubsub.channels,
         "Returns the channels that have subscribers on any node: [pattern]"),
    _row("numpat", 2, "pubsub loading stale", NO_KEYS, pubsub.numpat, "Returns how many patterns have subscribers"),
    _row("numsub", -2, "pubsub loading stale", NO_KEYS, pubsub.numsub, "Returns the number of subscribers of each channel"),
    _row("shardchannels", -2, "pubsub loading stale", NO_KEYS, partial(pubsub.channels, kind=SHARD_CHANNEL),
         "Does what CHANNELS does, for shard channels"),
    _row("shardnumsub", -2, "pubsub loading stale", NO_KEYS, partial(pubsub.numsub, kind=SHARD_CHANNEL),
         "Does what NUMSUB does, for shard channels"),
)
SENTINEL = (
    _row("ckquorum", 3, ABOUT, NO_KEYS, sentinel.check_quorum, "Fails if this node knows no ready node"),
    _row("get-master-addr-by-name", 3, ABOUT, NO_KEYS, sentinel.master_address,
         "Returns the address of a ready node, for the name ringwise or mymaster"),
    _row("master", 3, ABOUT, NO_KEYS, sentinel.master, "Describes that node"),
    _row("masters", 2, ABOUT, NO_KEYS, sentinel.masters, "Describes that node under both names"),
    _row("myid", 2, ABOUT, NO_KEYS, cluster.my_id, "Returns the id of this node"),
    _row("replicas", 3, ABOUT, NO_KEYS, sentinel.replicas, "Describes another ready node, for reads"),
    _row("sentinels", 3, ABOUT, NO_KEYS, sentinel.sentinels, "Lists the other members in this data centre"),
    _row("slaves", 3, ABOUT, NO_KEYS, sentinel.replicas, "Does what REPLICAS does"),
)
DEBUG = (
    _row("sleep", 3, "admin", NO_KEYS, server_info.debug_sleep,
         "Answers after the given number of seconds. The node must run with --debug-commands"),
)
SLOWLOG = (
    _row("get", -2, "admin loading stale", NO_KEYS, statistics.slowlog_get,
         "Returns the last slow commands of this node's clients. Each entry also names the nodes that answered "
         "late. Arguments: [count]"),
    _row("len", 2, "admin loading stale", NO_KEYS, statistics.slowlog_len, "Returns the number of entries"),
    _row("reset", 2, "admin loading stale", NO_KEYS, statistics.slowlog_reset, "Removes all entries"),
)
LATENCY = (
    _row("histogram", -2, "admin loading stale", NO_KEYS, statistics.latency_histogram,
         "Returns estimates of how long commands took, because the node times only one command in 16. Arguments: "
         "[command …]"),
    _row("history", 3, "admin loading stale", NO_KEYS, _answers([]), "Returns nothing, because the latency monitor is off"),
    _row("latest", 2, "admin loading stale", NO_KEYS, _answers([]), "Returns nothing, because the latency monitor is off"),
    _row("reset", -2, "admin loading stale", NO_KEYS, _answers(0), "Returns 0, because the latency monitor is off"),
)
MEMORY = (
    _row("usage", -3, "readonly", (2, 2, 1), key_info.memory_usage, "Returns the size of one copy of a key, in bytes"),
)
OBJECT = (
    _row("encoding", 3, "readonly", (2, 2, 1), key_info.object_encoding,
         "Returns raw for every key, because Ringwise does not have the encodings of Redis"),
    _row("freq", 3, "readonly", (2, 2, 1), key_info.object_freq,
         "Refused: it needs the number of all accesses to a key, but each node with a copy sees only some of the "
         "accesses"),
    _row("idletime", 3, "readonly", (2, 2, 1), key_info.object_idletime,
         "Refused: it needs the time of the last access to a key, but each node with a copy sees only some of the "
         "accesses"),
    _row("refcount", 3, "readonly", (2, 2, 1), key_info.object_refcount, "Returns 1, because keys share no values"),
)
CLUSTER = (
    _row("count-failure-reports", 3, "admin stale", NO_KEYS, cluster.count_failure_reports,
         "Returns 1 if this node sees the member as down"),
    _row("countkeysinslot", 3, "readonly", NO_KEYS, keyspace.count_keys_in_slot, "Returns the number of keys in a slot",
         all_keys=True),
    _row("getkeysinslot", 4, "readonly", NO_KEYS, keyspace.keys_in_slot, "Returns the names of keys in a slot: slot count",
         all_keys=True),
    _row("info", 2, "stale", NO_KEYS, cluster.info, "Returns the state of the cluster as this node sees it"),
    _row("keyslot", 3, "stale", NO_KEYS, cluster.keyslot, "Returns the slot of a key"),
    _row("links", 2, "stale", NO_KEYS, cluster.links, "Lists the connections of this node to other members"),
    _row("myid", 2, "stale", NO_KEYS, cluster.my_id, "Returns the id of this node"),
    _row("myshardid", 2, "stale", NO_KEYS, cluster.my_id, "Does what MYID does, because slots share no fixed group of owners"),
    _row("nodes", 2, "stale", NO_KEYS, cluster.nodes, "Lists all members, one in each line"),
    _row("replicas", 3, "admin stale", NO_KEYS, cluster.replicas,
         "Returns an empty list, because Ringwise has no primaries that other nodes follow"),
    _row("shards", 2, ABOUT, NO_KEYS, cluster.shards, "Returns groups of slots with the same owners"),
    _row("slots", 2, ABOUT, NO_KEYS, cluster.slots, "Returns ranges of slots with their owners, a live one first"),
    _row("slaves", 3, "admin stale", NO_KEYS, cluster.replicas, "Does what REPLICAS does"),
)
XGROUP = (
    _row("create", -5, "write denyoom", (2, 2, 1), stream_groups.create,
         "Creates a group that has read up to an id: key group id | $ [MKSTREAM] [ENTRIESREAD n]"),
    _row("createconsumer", 5, "write denyoom", (2, 2, 1), stream_groups.create_consumer, "Adds a consumer: key group consumer"),
    _row("delconsumer", 5, "write", (2, 2, 1), stream_groups.delete_consumer,
         "Removes a consumer, and returns how many entries were pending for it"),
    _row("destroy", 4, "write", (2, 2, 1), stream_groups.destroy, "Removes a group"),
    _row("setid", -5, "write", (2, 2, 1), stream_groups.set_id, "Moves a group: key group id | $ [ENTRIESREAD n]"),
)
XINFO = (
    _row("consumers", 4, "readonly", (2, 2, 1), stream_info.consumers, "Lists the consumers of a group"),
    _row("groups", 3, "readonly", (2, 2, 1), stream_info.groups, "Lists the groups of a stream"),
    _row("stream", -3, "readonly", (2, 2, 1), stream_info.stream_info, "Describes a stream: key [FULL [COUNT n]]"),
)


def _inner_keys(arguments: list[bytes]) -> list[bytes]:
    """Returns the keys of the command inside an RW.AT line. A nested RW.AT is refused later, so it has no keys."""
    inner = arguments[2:]
    return TABLE.keys_of(inner) if inner and inner[0].lower() != b"rw.at" else []


def _counted_keys(at: int, arguments: list[bytes], stores: bool = False) -> list[bytes]:
    """Returns the keys of a line that has their count at index `at`. With `stores`, the destination at index 1 comes first."""
    count = int(arguments[at]) if len(arguments) > at and arguments[at].isdigit() and len(arguments[at]) < 20 else 0
    keys = arguments[at + 1 : at + 1 + count] if at + count < len(arguments) else []  # else the command is refused
    return arguments[1 : 1 + stores] + keys


_SOURCES = partial(_counted_keys, 1)
_STORED = partial(_counted_keys, 2, stores=True)
_OF_SCRIPT = _AFTER_TIMEOUT = partial(_counted_keys, 2)

TABLE = CommandTable((
    # name, arity, flags, keys, handler, summary
    _family("acl", "noscript", ACL, "Commands about users and their rights"),
    _row("append", 3, "write denyoom fast", ONE_KEY, string_parts.append, "Appends to a value, and returns its new length"),
    _row("asking", 1, FREE, NO_KEYS, _answers(DONE), "Accepted. No node answers with ASK"),
    _row("auth", -2, HANDSHAKE, NO_KEYS, connection.auth, "Logs in: [user] password"),
    _row("bitcount", -2, "readonly", ONE_KEY, bits.bitcount, "Counts the bits that are 1: key [first last [BYTE | BIT]]"),
    _row("bitfield", -2, "write denyoom", ONE_KEY, bits.bitfield,
         "Reads and changes numbers of 1 to 64 bits in a value: key [GET type offset] [OVERFLOW WRAP | SAT | FAIL] "
         "[SET type offset n] [INCRBY type offset n] …"),
    _row("bitfield_ro", -2, "readonly fast", ONE_KEY, bits.bitfield_ro,
         "Does what BITFIELD does, with GET alone"),
    _row("bitop", -4, "write denyoom", (2, -1, 1), bits.bitop,
         "Combines values bit by bit, and stores the result: AND | OR | XOR | NOT destination key …"),
    _row("bitpos", -3, "readonly", ONE_KEY, bits.bitpos, "Finds the first 0 or 1: key bit [first [last [BYTE | BIT]]]"),
    _row("blmove", 6, "write denyoom blocking", (1, 2, 1), pops.blocking_move,
         "Does what LMOVE does, and waits while the source is empty: source destination from to timeout"),
    _row("blmpop", -5, "write blocking movablekeys", NO_KEYS, pops.blocking_mpop.variant(kind=LIST),
         "Does what LMPOP does, and waits while all lists are empty: timeout numkeys …", find_keys=_AFTER_TIMEOUT),
    _row("blpop", -3, "write blocking", ALL_BUT_LAST, pops.blocking_pop.variant(kind=LIST, first=True),
         "Waits until one of the lists has an element, and removes the first: key [key …] timeout"),
    _row("brpop", -3, "write blocking", ALL_BUT_LAST, pops.blocking_pop.variant(kind=LIST, first=False),
         "Does what BLPOP does, with the last element"),
    _row("brpoplpush", 4, "write denyoom blocking", (1, 2, 1), pops.brpoplpush, "Does what BLMOVE … RIGHT LEFT does"),
    _row("bzmpop", -5, "write blocking movablekeys", NO_KEYS, pops.blocking_mpop.variant(kind=SORTED),
         "Does what ZMPOP does, and waits while all sets are empty: timeout numkeys …", find_keys=_AFTER_TIMEOUT),
    _row("bzpopmax", -3, "write blocking fast", ALL_BUT_LAST, pops.blocking_pop.variant(kind=SORTED, first=False),
         "Waits until one of the sets has a member, and removes that with the highest score: key [key …] timeout"),
    _row("bzpopmin", -3, "write blocking fast", ALL_BUT_LAST, pops.blocking_pop.variant(kind=SORTED, first=True),
         "Does what BZPOPMAX does, with the lowest score"),
    _family("client", "", CLIENT, "Commands about connections"),
    _family("cluster", "", CLUSTER, "Commands about the cluster"),
    _family("command", ABOUT, COMMAND, "Commands about commands", alone=server_info.command_info),
    _family("config", "", CONFIG, "Commands about settings"),
    _row("copy", -3, "write denyoom", (1, 2, 1), copy.copy,
         "Copies the value of a key to another key: source destination [DB n] [REPLACE]"),
    _row("dbsize", 1, "readonly", NO_KEYS, listing.dbsize, "Returns the number of keys", all_keys=True),
    _family("debug", "admin", DEBUG, "Commands for tests of clients"),
    _row("decr", 2, "write denyoom fast", ONE_KEY, counters.decr, "Subtracts 1 from a number"),
    _row("decrby", 3, "write denyoom fast", ONE_KEY, counters.decrby, "Subtracts from a number"),
    _row("del", -2, "write", ALL_KEYS, strings.delete, "Deletes keys, and returns how many existed"),
    _row("delex", -2, "write fast", ONE_KEY, strings.delex,
         "Deletes a key. With IFEQ, it does so only if the key has the given value, and with IFNE only if the key "
         "has another value. Arguments: key [IFEQ value | IFNE value]", group="string"),
    _row("delifeq", 3, "write fast", ONE_KEY, strings.delifeq,
         "Deletes a key if it has the given value. Arguments: key value", group="string"),
    _row("discard", 1, FREE, NO_KEYS, multi.discard, "Drops the commands since MULTI"),
    _row("dump", 2, "readonly", ONE_KEY, serialized.dump, "Returns the value of a key in the format of Redis."),
    _row("echo", 2, FREE, NO_KEYS, connection.echo, "Returns the argument"),
    _row("eval", -3, "write movablekeys noscript", NO_KEYS, scripts.eval_,
         "Runs a Lua script atomically: script numkeys [key ...] [argument ...]", find_keys=_OF_SCRIPT,
         script_flags=scripts.flags_of_eval),
    _row("eval_ro", -3, "readonly movablekeys noscript", NO_KEYS, scripts.eval_.variant(read_only=True),
         "Does what EVAL does, and refuses writes", find_keys=_OF_SCRIPT),
    _row("evalsha", -3, "write movablekeys noscript", NO_KEYS, scripts.evalsha,
         "Does what EVAL does, with the SHA-1 of a script that a node has", find_keys=_OF_SCRIPT,
         script_flags=scripts.flags_of_evalsha),
    _row("evalsha_ro", -3, "readonly movablekeys noscript", NO_KEYS, scripts.evalsha.variant(read_only=True),
         "Does what EVALSHA does, and refuses writes", find_keys=_OF_SCRIPT),
    _row("exec", 1, ABOUT, NO_KEYS, exec.exec_,
         "Runs the commands since MULTI as one transaction, or refuses them. Where availability is chosen, it may "
         "split them into pieces that can fail separately"),
    _row("exists", -2, "readonly fast", ALL_KEYS, strings.exists, "Returns how many of the keys exist"),
    _row("expire", -3, "write fast", ONE_KEY, expiry.expire, "Sets the time to live in seconds: key seconds [NX | XX | GT | LT]"),
    _row("expireat", -3, "write fast", ONE_KEY, expiry.expire.variant(unit=EXAT), "Sets the expiry as a Unix time in seconds"),
    _row("expiretime", 2, "readonly fast", ONE_KEY, expiry.ttl.variant(unit=EXAT),
         "Returns the expiry as a Unix time in seconds"),
    _row("fcall", -3, "write movablekeys noscript", NO_KEYS, scripts.fcall,
         "Runs a function of a library atomically: function numkeys [key ...] [argument ...]", find_keys=_OF_SCRIPT,
         script_flags=scripts.flags_of_fcall),
    _row("fcall_ro", -3, "readonly movablekeys noscript", NO_KEYS, scripts.fcall.variant(read_only=True),
         "Does what FCALL does, for a function with the flag no-writes", find_keys=_OF_SCRIPT),
    _family("function", "noscript", FUNCTION, "Commands about libraries of functions"),
    _row("flushall", -1, "write", NO_KEYS, buckets.flushall, "Empties all buckets, on every node", barrier=True),
    _row("flushdb", -1, "write", NO_KEYS, buckets.flushdb,
         "Empties the selected bucket, on every node. The options ASYNC and SYNC make no difference", barrier=True),
    _row("geoadd", -5, "write denyoom", ONE_KEY, geo.geoadd,
         "Puts members of a sorted set at places: key [NX | XX] [CH] longitude latitude member …"),
    _row("geodist", -4, "readonly", ONE_KEY, geo.geodist, "Returns the distance between two members"),
    _row("geohash", -2, "readonly", ONE_KEY, geo.geohash, "Returns the geohashes of members"),
    _row("geopos", -2, "readonly", ONE_KEY, geo.geopos, "Returns the longitudes and latitudes of members"),
    _row("georadius", -6, "write denyoom movablekeys", NO_KEYS, geo.georadius,
         "Returns or stores the members in a circle around a place", find_keys=source_and_target),
    _row("georadius_ro", -6, "readonly", ONE_KEY, geo.georadius_ro, "Does what GEORADIUS does without STORE"),
    _row("georadiusbymember", -5, "write denyoom movablekeys", NO_KEYS, geo.georadiusbymember,
         "Returns or stores the members in a circle around a member", find_keys=source_and_target),
    _row("georadiusbymember_ro", -5, "readonly", ONE_KEY, geo.georadiusbymember_ro,
         "Does what GEORADIUSBYMEMBER does without STORE"),
    _row("geosearch", -7, "readonly", ONE_KEY, geo.geosearch, "Returns the members in a circle or a box"),
    _row("geosearchstore", -8, "write denyoom", (1, 2, 1), geo.geosearchstore,
         "Stores the result of GEOSEARCH on the second key under the first key"),
    _row("get", 2, "readonly fast", ONE_KEY, strings.get, "Returns the newest value of a key"),
    _row("getbit", 3, "readonly fast", ONE_KEY, bits.getbit, "Returns one bit of a value"),
    _row("getdel", 2, "write fast", ONE_KEY, strings.getdel, "Returns the value of a key, and deletes the key"),
    _row("getex", -2, "write fast", ONE_KEY, expiry.getex,
         "Returns the value of a key, and changes its expiry: key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]"),
    _row("getrange", 4, "readonly", ONE_KEY, string_parts.getrange, "Returns a part of a value: key first-byte last-byte"),
    _row("getset", 3, "write denyoom fast", ONE_KEY, strings.getset, "Sets a value, and returns the old one"),
    _row("hdel", -3, "write fast", ONE_KEY, hashes.hdel, "Removes fields, and returns how many existed"),
    _row("hexists", 3, "readonly fast", ONE_KEY, hashes.hexists, "Returns 1 if the field exists"),
    _row("hget", 3, "readonly fast", ONE_KEY, hashes.hget, "Returns the value of a field"),
    _row("hgetall", 2, "readonly", ONE_KEY, hashes.hgetall, "Returns all fields and values"),
    _row("hincrby", 4, "write denyoom fast", ONE_KEY, hashes.hincrby, "Adds to the number in a field"),
    _row("hincrbyfloat", 4, "write denyoom fast", ONE_KEY, hashes.hincrbyfloat, "Adds a decimal number to a field"),
    _row("hkeys", 2, "readonly", ONE_KEY, hashes.hkeys, "Returns all fields"),
    _row("hlen", 2, "readonly fast", ONE_KEY, hashes.hlen, "Returns the number of fields"),
    _row("hmget", -3, "readonly fast", ONE_KEY, hashes.hmget, "Returns the values of several fields"),
    _row("hmset", -4, "write denyoom fast", ONE_KEY, hashes.hset.variant(reply=DONE), "Does what HSET does, and returns OK"),
    _row("hrandfield", -2, "readonly", ONE_KEY, hashes.hrandfield, "Returns random fields: key [count [WITHVALUES]]"),
    _row("hscan", -3, "readonly", ONE_KEY, hashes.hscan,
         "Returns a page of fields and values: key cursor [MATCH pattern] [COUNT n]"),
    _row("hset", -4, "write denyoom fast", ONE_KEY, hashes.hset, "Sets fields, and returns how many are new"),
    _row("hsetnx", 4, "write denyoom fast", ONE_KEY, hashes.hsetnx, "Sets a field if it does not exist"),
    _row("hstrlen", 3, "readonly fast", ONE_KEY, hashes.hstrlen, "Returns the length of the value of a field"),
    _row("hvals", 2, "readonly", ONE_KEY, hashes.hvals, "Returns all values, in the order of their fields"),
    _row("hexpire", -6, "write fast", ONE_KEY, field_expiry.hexpire,
         "Lets fields expire after some seconds: key seconds [NX | XX | GT | LT] FIELDS n field …"),
    _row("hpexpire", -6, "write fast", ONE_KEY, field_expiry.hexpire.variant(unit=PX),
         "Does what HEXPIRE does, in milliseconds"),
    _row("hexpireat", -6, "write fast", ONE_KEY, field_expiry.hexpire.variant(unit=EXAT),
         "Lets fields expire at a Unix time in seconds"),
    _row("hpexpireat", -6, "write fast", ONE_KEY, field_expiry.hexpire.variant(unit=PXAT),
         "Lets fields expire at a Unix time in milliseconds"),
    _row("hpersist", -5, "write fast", ONE_KEY, field_expiry.hpersist,
         "Removes the expiries of fields: key FIELDS n field …"),
    _row("httl", -5, "readonly fast", ONE_KEY, field_expiry.httl,
         "Returns the seconds until fields expire: key FIELDS n field …"),
    _row("hpttl", -5, "readonly fast", ONE_KEY, field_expiry.httl.variant(unit=PX),
         "Returns the milliseconds until fields expire"),
    _row("hexpiretime", -5, "readonly fast", ONE_KEY, field_expiry.httl.variant(unit=EXAT),
         "Returns when fields expire, as Unix times in seconds"),
    _row("hpexpiretime", -5, "readonly fast", ONE_KEY, field_expiry.httl.variant(unit=PXAT),
         "Returns when fields expire, as Unix times in milliseconds"),
    _row("hgetdel", -5, "write fast", ONE_KEY, field_expiry.hgetdel,
         "Removes fields, and returns their values: key FIELDS n field …"),
    _row("hgetex", -5, "write fast", ONE_KEY, field_expiry.hgetex,
         "Returns values, and changes their expiry: key [EX | PX | EXAT | PXAT time | PERSIST] FIELDS n field …"),
    _row("hsetex", -6, "write denyoom fast", ONE_KEY, field_expiry.hsetex,
         "Sets fields with an expiry: key [FNX | FXX] [EX | PX | EXAT | PXAT time | KEEPTTL] FIELDS n field value …"),
    _row("hello", -1, HANDSHAKE, NO_KEYS, connection.hello, "Chooses the version of the protocol", barrier=True),
    _row("incr", 2, "write denyoom fast", ONE_KEY, counters.incr, "Adds 1 to a number"),
    _row("incrby", 3, "write denyoom fast", ONE_KEY, counters.incrby, "Adds to a number"),
    _row("incrbyfloat", 3, "write denyoom fast", ONE_KEY, counters.incrbyfloat, "Adds a decimal number to a number"),
    _row("info", -1, ABOUT, NO_KEYS, server_info.info, "Returns figures about this node"),
    _row("keys", 2, "readonly", NO_KEYS, listing.keys, "Returns the keys that match a pattern, at most a million", all_keys=True),
    _row("lcs", -3, "readonly", (1, 2, 1), lcs.lcs,
         "Returns the longest common subsequence of two values, which may have at most 4,096 bytes together. "
         "Arguments: key key [LEN | IDX …]"),
    _row("lindex", 3, "readonly", ONE_KEY, lists.lindex, "Returns the element with an index"),
    _row("linsert", 5, "write denyoom", ONE_KEY, lists.linsert, "Inserts an element: key BEFORE | AFTER pivot element"),
    _row("llen", 2, "readonly fast", ONE_KEY, lists.llen, "Returns the number of elements"),
    _row("lmove", 5, "write denyoom", (1, 2, 1), pops.move,
         "Moves an element to another list, and returns it: source destination LEFT | RIGHT LEFT | RIGHT"),
    _row("lmpop", -4, "write movablekeys", NO_KEYS, pops.mpop.variant(kind=LIST),
         "Removes elements from the first list that has some: numkeys key … LEFT | RIGHT [COUNT n]", find_keys=_SOURCES),
    _row("lpop", -2, "write fast", ONE_KEY, lists.pop, "Removes the first elements, and returns them: key [count]"),
    _row("lpos", -3, "readonly", ONE_KEY, lists.lpos, "Finds an element: key element [RANK n] [COUNT n] [MAXLEN n]"),
    _row("lpush", -3, "write denyoom fast", ONE_KEY, lists.push.variant(left=True),
         "Adds elements at the front, and returns the length"),
    _row("lpushx", -3, "write denyoom fast", ONE_KEY, lists.push.variant(left=True, creates=False),
         "Does what LPUSH does, if the list exists"),
    _row("lrange", 4, "readonly", ONE_KEY, lists.lrange, "Returns the elements from start to stop"),
    _row("lrem", 4, "write", ONE_KEY, lists.lrem, "Removes equal elements, and returns how many: key count element"),
    _row("lset", 4, "write denyoom", ONE_KEY, lists.lset, "Replaces the element with an index"),
    _row("ltrim", 4, "write", ONE_KEY, lists.ltrim, "Keeps only the elements from start to stop"),
    _family("latency", "", LATENCY, "Commands about the durations of commands"),
    _family("memory", "readonly", MEMORY, "Commands about memory"),
    _row("lolwut", -1, "readonly fast", NO_KEYS, server_info.lolwut, "Draws the ring"),
    _row("mget", -2, "readonly fast", ALL_KEYS, mget.mget, "Returns the newest values of several keys"),
    _row("monitor", 1, "admin noscript loading stale", NO_KEYS, monitor.monitor,
         "Shows the commands of this node's clients as they arrive", barrier=True),
    _row("move", 3, "write fast", ONE_KEY, copy.move,
         "Is refused by default; use COPY with DB, and then DEL. Where availability is chosen, it copies a key to "
         "another bucket, and then deletes the original"),
    _row("mset", -3, "write denyoom", PAIRS, strings.mset, "Sets several keys"),
    _row("msetnx", -3, "write denyoom", PAIRS, strings.set_all_new,
         "Sets several keys, if none of them exists"),
    _row("multi", 1, FREE, NO_KEYS, multi.multi,
         "Begins a batch: the node keeps the commands that follow, and runs them in order at EXEC"),
    _family("object", "readonly", OBJECT, "Commands about a value"),
    _row("persist", 2, "write fast", ONE_KEY, expiry.persist, "Removes the expiry of a key"),
    _row("pexpire", -3, "write fast", ONE_KEY, expiry.expire.variant(unit=PX), "Sets the time to live in milliseconds"),
    _row("pexpireat", -3, "write fast", ONE_KEY, expiry.expire.variant(unit=PXAT),
         "Sets the expiry as a Unix time in milliseconds"),
    _row("pexpiretime", 2, "readonly fast", ONE_KEY, expiry.ttl.variant(unit=PXAT),
         "Returns the expiry as a Unix time in milliseconds"),
    _row("pfadd", -2, "write denyoom fast", ONE_KEY, hyperloglog.pfadd,
         "Adds elements to a HyperLogLog, and returns 1 if the count may have changed"),
    _row("pfcount", -2, "readonly", ALL_KEYS, hyperloglog.pfcount,
         "Estimates how many different elements were added to the keys"),
    _row("pfmerge", -2, "write denyoom", ALL_KEYS, hyperloglog.pfmerge, "Adds the elements of the other keys to the first key"),
    _row("ping", -1, FREE, NO_KEYS, connection.ping, "Returns PONG, or the argument"),
    _row("psetex", 4, "write denyoom", ONE_KEY, strings.setex.variant(unit=PX),
         "Sets a value with a time to live in milliseconds"),
    _row("psubscribe", -2, SUBSCRIBES, NO_KEYS, partial(pubsub.subscribe, kind=PATTERN),
         "Subscribes to the channels that match patterns"),
    _row("pttl", 2, "readonly fast", ONE_KEY, expiry.ttl.variant(unit=PX), "Returns the time to live in milliseconds"),
    _row("publish", 3, PUBLISHES, NO_KEYS, pubsub.publish,
         "Sends a message to the subscribers of a channel on all nodes, and returns their number", barrier=True),
    _family("pubsub", "", PUBSUB, "Commands about subscriptions"),
    _row("punsubscribe", -1, SUBSCRIBES, NO_KEYS, partial(pubsub.unsubscribe, kind=PATTERN),
         "Ends subscriptions to these patterns, or to all"),
    _row("quit", -1, HANDSHAKE, NO_KEYS, connection.quit_, "Closes the connection"),
    _row("randomkey", 1, "readonly", NO_KEYS, keyspace.randomkey, "Returns a random key", all_keys=True),
    _row("readonly", 1, FREE, NO_KEYS, partial(connection.readonly, reads_replicas=True),
         "Every owner serves reads without MOVED"),
    _row("readwrite", 1, FREE, NO_KEYS, partial(connection.readonly, reads_replicas=False), "Ends READONLY"),
    _row("rename", 3, "write", (1, 2, 1), copy.rename,
         "Renames a key atomically. Where availability is chosen, it may first copy the key and then delete the old "
         "name"),
    _row("renamenx", 3, "write fast", (1, 2, 1), copy.rename_new,
         "Does what RENAME does, unless the destination exists"),
    _row("reset", 1, HANDSHAKE, NO_KEYS, connection.reset, "Makes this connection as good as new", barrier=True),
    _row("restore", -4, "write denyoom", ONE_KEY, serialized.restore, "Creates a key from a reply of DUMP."),
    _row("role", 1, FREE, NO_KEYS, sentinel.role,
         "Returns master. It returns slave only to a client that has just asked for a replica with SENTINEL REPLICAS"),
    _row("rpop", -2, "write fast", ONE_KEY, lists.pop.variant(left=False),
         "Removes the last elements, and returns them: key [count]"),
    _row("rpoplpush", 3, "write denyoom", (1, 2, 1), pops.rpoplpush, "Does what LMOVE … RIGHT LEFT does"),
    _row("rpush", -3, "write denyoom fast", ONE_KEY, lists.push, "Adds elements at the end, and returns the length"),
    _row("rpushx", -3, "write denyoom fast", ONE_KEY, lists.push.variant(creates=False),
         "Does what RPUSH does, if the list exists"),
    _row("rw.at", -3, "write movablekeys", NO_KEYS, connection.rw_at,
         "Runs one command at a consistency level: level command [argument …]", find_keys=_inner_keys),
    _row("rw.backup", -2, "admin", NO_KEYS, backup.rw_backup,
         "Runs a phase of `ringwise backup`: TOPOLOGY [format] | HOLD name layout | PAUSE name | "
         "PREPARE name directory | STAGE name | RESUME name | READ name file offset | FINISH name | DISCARD name | "
         "SAVED COMPLETE/PARTIAL age_ms"),
    _row("rw.bucket", -2, "admin", NO_KEYS, buckets.rw_bucket,
         "Manages buckets: LIST | USAGE | SHOW name | CREATE name … | SET name [N n] [R r] [W w] [POLICY p] [TTL s] "
         "[CACHE_MS ms] [ENGINE e] [MAX_MB n] [EVICTION e] [LOG on/off] [HOME datacenter] [CONDITIONS agreed/ordered] "
         "[QUOTA_MB n] [ATOMIC yes/no] [GROUPED yes/no] | DROP name"),
    _row("rw.cas", -4, "write denyoom fast", ONE_KEY, versions.rw_cas,
         "Sets a key if it has this version (RW.GET tells it), and returns the new version: key version value [EX s | PX ms]"),
    _row("rw.compact", 1, "admin", NO_KEYS, backup.rw_compact,
         "Begins to give back unused disk space of this node, and returns the id of the job"),
    _row("rw.consistency", -1, "fast", NO_KEYS, connection.rw_consistency,
         "Shows or sets the consistency level of this connection"),
    _row("rw.del", -2, "write", ONE_KEY, versions.rw_del, "Deletes the versions that the context names: key [CONTEXT c]"),
    _row("rw.dev", -2, "admin", NO_KEYS, connection.rw_dev,
         "Cuts this node off from the others: PARTITION [BOTH | IN | OUT] | HEAL. Only for nodes of ringwise dev"),
    _row("rw.dump", -2, "readonly", ONE_KEY, dump.rw_dump,
         "Returns the context of a key, and the type, value and expiry of each sibling, for `ringwise export`: key [cursor]"),
    _row("rw.dumpcopy", -2, "readonly noscript", ONE_KEY, dump.rw_dumpcopy,
         "As RW.DUMP, but reads a linearizable key at the given level, even if no majority can agree on it"),
    _row("rw.explain", 2, "readonly", ONE_KEY, explain.rw_explain,
         "Shows the copy of each owner, how the copies compare, and what a read returns"),
    _row("rw.get", 2, "readonly fast", ONE_KEY, versions.rw_get, "Returns all siblings of a key, and their context"),
    _row("rw.hot", -1, ABOUT, NO_KEYS, hot.rw_hot,
         "Shows the keys that the clients of this node have used most in the last seconds: [count]"),
    _row("rw.incr", 7, "write denyoom", ONE_KEY, counters.rw_incr,
         "Adds to a number. If the same command is sent again, it adds nothing: key amount SESSION name SEQ n. "
         "The client numbers the increments of a session from 1 on"),
    _row("rw.job", 2, "admin", NO_KEYS, backup.rw_job,
         "Shows the progress or the result of a backup, a verification or a compaction: id"),
    _row("rw.load", -6, "write denyoom noscript", ONE_KEY, load.rw_load,
         "Replaces a key unless it has changed since the context, which may be empty, for `ringwise import`: "
         "key context type expiry member … | key context ENTRIES expiry position element … | "
         "key context STRING sessions value mime flags expiry …"),
    _row("rw.members", -1, ABOUT, NO_KEYS, members.rw_members,
         "Returns host:port of every member (grouped with DATACENTERS), or changes the members: "
         "STATUS | PLAN [ADD n] [LEAVE name] [WEIGHT name w] | PLAN REGROUP | REGROUP | "
         "LEAVE name | REMOVE name | LEAVE-MACHINE name | REMOVE-MACHINE name | "
         "REMOVE-DATACENTERS names [FORCE] [DROP bucket …] | RECOVER name … | "
         "WEIGHT name w | RACK rack name … | PACE keys | HEAL seconds | ABORT"),
    _row("rw.merge", -3, "write denyoom noscript", ONE_KEY, load.rw_merge,
         "Merges a part of a saved value into a key, for `ringwise restore --bucket --merge`: key piece …"),
    _row("rw.pfload", 3, "write denyoom", ONE_KEY, hyperloglog.rw_pfload,
         "Does what PFMERGE does, with a HyperLogLog as GET shows it: key value"),
    _row("rw.place", 5, "write noscript", (1, 2, 1), load.rw_place,
         "As RW.LOAD, with the collection of another key, which it deletes: source key context expiry | "
         "list-of-arguments key context STRING"),
    _row("rw.put", -3, "write denyoom", ONE_KEY, versions.rw_put,
         "Replaces the versions that the context names: key value [CONTEXT c [IFCURRENT]] [TYPE mime] [FLAGS n] [EX s | PX"
         " ms | PXAT ms]"),
    _row("rw.repair", -1, "admin", NO_KEYS, repair.rw_repair,
         "Compares the copies of this node with those of its peers, and repairs both: [SLOT n | STATUS]"),
    _row("rw.replace", -1, "admin", NO_KEYS, replace.rw_replace,
         "Declares the data of a member or machine lost, so that empty nodes take its place: [NAME | MACHINE name | STATUS]"),
    _row("rw.restore", -3, "admin", NO_KEYS, backup.rw_restore,
         "Runs a phase of `ringwise restore`: BEGIN name buckets | NOTES name | ROWS name stream position size bytes | "
         "COMMIT name stream position note | FORGET name | VERIFY name | "
         "END name [users] | BUCKET name source target"),
    _row("rw.undo", -2, "admin", NO_KEYS, backup.rw_undo,
         "Runs a phase of `ringwise undo`: LIST | TOPOLOGY epoch | STAGE [name] flush | RESTORE order | "
         "PROGRESS flush id | STOP flush | FINISH flush | ERASE"),
    _row("rw.xdump", 2, "readonly", ONE_KEY, dump.rw_xdump, "Returns a stream with its groups, for `ringwise export`"),
    _row("rw.xload", -3, "write denyoom", ONE_KEY, dump.rw_xload, "Adds what RW.XDUMP has returned, for `ringwise import`"),
    _row("sadd", -3, "write denyoom fast", ONE_KEY, sets.sadd, "Adds members, and returns how many are new"),
    _row("scard", 2, "readonly fast", ONE_KEY, sets.scard, "Returns the number of members"),
    _row("scan", -2, "readonly", NO_KEYS, listing.scan, "Returns a page of keys: cursor [MATCH pattern] [COUNT n] [TYPE t]",
         all_keys=True),
    _row("rw.ring", -1, ABOUT, NO_KEYS, ring.rw_ring, "Shows how many slots each member owns, or the owners of a slot: [SLOT n]"),
    _family("script", "noscript", SCRIPT, "Commands about scripts"),
    _row("sdiff", -2, "readonly", ALL_KEYS, sets.combine.variant(how=combinations.difference),
         "Returns the members of the first set that are in no other"),
    _row("sdiffstore", -3, "write denyoom", ALL_KEYS, sets.store.variant(how=combinations.difference),
         "Stores the result of SDIFF under the first key"),
    _row("select", 2, FREE, NO_KEYS, buckets.select, "Selects a bucket: 0 to 15, or a name"),
    _family("sentinel", "noscript", SENTINEL, "Commands with which clients of Redis Sentinel find a node"),
    _row("set", -3, "write denyoom", ONE_KEY, strings.set_,
         "Sets a value: key value [NX | XX | IFEQ value | IFNE value] [GET] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]"),
    _row("setbit", 4, "write denyoom", ONE_KEY, bits.setbit,
         "Sets one bit, and returns the old one. The whole value is written again"),
    _row("setex", 4, "write denyoom", ONE_KEY, strings.setex.variant(unit=EX), "Sets a value with a time to live in seconds"),
    _row("setnx", 3, "write denyoom fast", ONE_KEY, strings.set_new, "Sets a value if the key does not exist"),
    _row("setrange", 4, "write denyoom", ONE_KEY, string_parts.setrange,
         "Overwrites a part of a value, and returns the new length"),
    _row("sinter", -2, "readonly", ALL_KEYS, sets.combine.variant(how=combinations.intersection),
         "Returns the members that are in all sets"),
    _row("sintercard", -3, "readonly movablekeys", NO_KEYS, sets.sintercard,
         "Returns how many members are in all sets: numkeys key … [LIMIT n]", find_keys=_SOURCES),
    _row("sinterstore", -3, "write denyoom", ALL_KEYS, sets.store.variant(how=combinations.intersection),
         "Stores the result of SINTER under the first key"),
    _row("sismember", 3, "readonly fast", ONE_KEY, sets.sismember, "Returns 1 if the member is in the set"),
    _family("slowlog", "", SLOWLOG, "Commands about slow commands"),
    _row("smembers", 2, "readonly", ONE_KEY, sets.smembers, "Returns all members"),
    _row("smismember", -3, "readonly fast", ONE_KEY, sets.smismember, "Returns 1 for each member that is in the set"),
    _row("smove", 4, "write fast", (1, 2, 1), sets.smove, "Moves a member from one set to another"),
    _row("sort", -2, "write denyoom movablekeys", NO_KEYS, sort.sort,
         "Sorts a list, a set or a sorted set: key [BY pattern] [LIMIT offset count] [GET pattern …] [DESC] [ALPHA] [STORE key]",
         find_keys=source_and_target, barrier=True),
    _row("sort_ro", -2, "readonly movablekeys", NO_KEYS, sort.sort, "Does what SORT does without STORE",
         find_keys=lambda line: line[1:2], barrier=True),
    _row("spop", -2, "write fast", ONE_KEY, sets.spop, "Removes random members, and returns them: key [count]"),
    _row("spublish", 3, PUBLISHES, NO_KEYS, pubsub.publish, "Does what PUBLISH does, for a shard channel", barrier=True),
    _row("srandmember", -2, "readonly", ONE_KEY, sets.srandmember, "Returns random members: key [count]"),
    _row("srem", -3, "write fast", ONE_KEY, sets.srem, "Removes members, and returns how many existed"),
    _row("sscan", -3, "readonly", ONE_KEY, sets.sscan, "Returns a page of members: key cursor [MATCH pattern] [COUNT n]"),
    _row("ssubscribe", -2, SUBSCRIBES, NO_KEYS, partial(pubsub.subscribe, kind=SHARD_CHANNEL),
         "Subscribes to shard channels. Any node serves all of them"),
    _row("strlen", 2, "readonly fast", ONE_KEY, string_parts.strlen, "Returns the length of a value"),
    _row("subscribe", -2, SUBSCRIBES, NO_KEYS, pubsub.subscribe, "Subscribes to channels"),
    _row("substr", 4, "readonly", ONE_KEY, string_parts.getrange, "Does what GETRANGE does"),
    _row("sunion", -2, "readonly", ALL_KEYS, sets.combine.variant(how=combinations.union),
         "Returns the members that are in any of the sets"),
    _row("sunionstore", -3, "write denyoom", ALL_KEYS, sets.store.variant(how=combinations.union),
         "Stores the result of SUNION under the first key"),
    _row("sunsubscribe", -1, SUBSCRIBES, NO_KEYS, partial(pubsub.unsubscribe, kind=SHARD_CHANNEL),
         "Ends subscriptions to these shard channels, or to all"),
    _row("save", 1, "admin", NO_KEYS, server_info.save,
         "Writes this node's recent writes from memory to the files of its storage engines. Other clients do not wait"),
    _row("time", 1, FREE, NO_KEYS, clock.time_, "Returns the time: seconds, microseconds"),
    _row("touch", -2, "readonly fast", ALL_KEYS, strings.exists, "Returns how many of the keys exist"),
    _row("ttl", 2, "readonly fast", ONE_KEY, expiry.ttl.variant(unit=EX), "Returns the time to live in seconds"),
    _row("type", 2, "readonly fast", ONE_KEY, key_info.type_, "Returns string, set, hash, zset, list, stream or none"),
    _row("unlink", -2, "write fast", ALL_KEYS, strings.delete, "Does what DEL does"),
    _row("unsubscribe", -1, SUBSCRIBES, NO_KEYS, pubsub.unsubscribe, "Ends subscriptions to these channels, or to all"),
    _row("unwatch", 1, FREE, NO_KEYS, watch.unwatch, "Ends WATCH"),
    _row("wait", 3, "noscript", NO_KEYS, wait.wait, "Returns how many other replicas have the writes of this connection",
         barrier=True),
    _row("watch", -2, FREE, ALL_KEYS, watch.watch, "Lets the next EXEC do nothing if one of these keys has changed"),
    _row("xack", -4, "write fast", ONE_KEY, stream_groups.xack, "Acknowledges pending entries: key group id [id …]"),
    _row("xadd", -5, "write denyoom fast", ONE_KEY, streams.xadd,
         "Adds an entry, and returns its id: key [NOMKSTREAM] [options of XTRIM] * | id field value [field value …]"),
    _row("xautoclaim", -6, "write fast", ONE_KEY, stream_groups.xautoclaim,
         "Takes over up to 1,000 idle pending entries: key group consumer ms start [COUNT n] [JUSTID]"),
    _row("xclaim", -6, "write fast", ONE_KEY, stream_groups.xclaim,
         "Takes over pending entries: key group consumer ms id … [IDLE ms] [TIME ms] [RETRYCOUNT n] [FORCE] [JUSTID] "
         "[LASTID id]"),
    _row("xdel", -3, "write fast", ONE_KEY, streams.xdel, "Removes entries, and returns how many existed"),
    _family("xgroup", "write", XGROUP, "Commands about consumer groups"),
    _family("xinfo", "readonly", XINFO, "Commands that describe a stream"),
    _row("xlen", 2, "readonly fast", ONE_KEY, streams.xlen, "Returns the number of entries"),
    _row("xpending", -3, "readonly", ONE_KEY, stream_info.xpending,
         "Counts or lists pending entries: key group [[IDLE ms] start end count [consumer]]"),
    _row("xrange", -4, "readonly", ONE_KEY, streams.xrange, "Returns entries: key start end [COUNT n]"),
    _row("xread", -4, "readonly blocking movablekeys", NO_KEYS, stream_reads.xread,
         "Returns the entries behind an id: [COUNT n] [BLOCK ms] STREAMS key … id …", find_keys=stream_keys.keys_in),
    _row("xreadgroup", -7, "write blocking movablekeys", NO_KEYS, stream_reads.xreadgroup,
         "Delivers entries to a consumer: GROUP group consumer [NOACK], and the arguments of XREAD",
         find_keys=stream_keys.keys_in),
    _row("xrevrange", -4, "readonly", ONE_KEY, streams.xrange.variant(backwards=True),
         "Does what XRANGE does, from the newest down: key end start [COUNT n]"),
    _row("xsetid", -3, "write denyoom fast", ONE_KEY, streams.xsetid,
         "Sets the last id: key id [ENTRIESADDED n] [MAXDELETEDID id]"),
    _row("xtrim", -4, "write", ONE_KEY, streams.xtrim,
         "Removes the oldest entries: key MAXLEN | MINID [= | ~] threshold [LIMIT n]"),
    _row("zadd", -4, "write denyoom fast", ONE_KEY, sorted_sets.zadd,
         "Sets scores, and returns how many are new: key [NX | XX] [GT | LT] [CH] [INCR] score member [score member …]"),
    _row("zcard", 2, "readonly fast", ONE_KEY, sorted_sets.zcard, "Returns the number of members"),
    _row("zcount", 4, "readonly fast", ONE_KEY, sorted_ranges.zcount.variant(by=SCORE),
         "Returns how many members have a score from min to max"),
    _row("zdiff", -3, "readonly movablekeys", NO_KEYS, sorted_combined.zdiff,
         "Returns the members of the first set that are in no other: numkeys key … [WITHSCORES]", find_keys=_SOURCES),
    _row("zdiffstore", -4, "write denyoom movablekeys", NO_KEYS, sorted_combined.zdiffstore,
         "Stores the result of ZDIFF under the first key", find_keys=_STORED),
    _row("zincrby", 4, "write denyoom fast", ONE_KEY, sorted_sets.zincrby, "Adds to a score"),
    _row("zinter", -3, "readonly movablekeys", NO_KEYS, sorted_combined.combine.variant(how=combinations.intersection),
         "Returns the members that are in all sets: numkeys key [key …], and the options of ZUNION", find_keys=_SOURCES),
    _row("zintercard", -3, "readonly movablekeys", NO_KEYS, sorted_combined.zintercard,
         "Returns how many members are in all sets: numkeys key … [LIMIT n]", find_keys=_SOURCES),
    _row("zinterstore", -4, "write denyoom movablekeys", NO_KEYS, sorted_combined.store.variant(how=combinations.intersection),
         "Stores the result of ZINTER under the first key", find_keys=_STORED),
    _row("zlexcount", 4, "readonly fast", ONE_KEY, sorted_ranges.zcount.variant(by=LEX),
         "Returns how many members are between min and max"),
    _row("zmpop", -4, "write movablekeys", NO_KEYS, pops.mpop.variant(kind=SORTED),
         "Removes members from the first set that has some: numkeys key … MIN | MAX [COUNT n]", find_keys=_SOURCES),
    _row("zmscore", -3, "readonly fast", ONE_KEY, sorted_sets.zmscore, "Returns the scores of several members"),
    _row("zpopmax", -2, "write fast", ONE_KEY, sorted_sets.zpop.variant(highest=True),
         "Removes the members with the highest scores, and returns them: key [count]"),
    _row("zpopmin", -2, "write fast", ONE_KEY, sorted_sets.zpop.variant(highest=False),
         "Removes the members with the lowest scores, and returns them: key [count]"),
    _row("zrandmember", -2, "readonly", ONE_KEY, sorted_sets.zrandmember, "Returns random members: key [count [WITHSCORES]]"),
    _row("zrange", -4, "readonly", ONE_KEY, sorted_ranges.zrange,
         "Returns the members from start to stop: key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]"),
    _row("zrangebylex", -4, "readonly", ONE_KEY, sorted_ranges.zrange_by.variant(by=LEX), "Does what ZRANGE BYLEX does"),
    _row("zrangebyscore", -4, "readonly", ONE_KEY, sorted_ranges.zrange_by.variant(by=SCORE), "Does what ZRANGE BYSCORE does"),
    _row("zrangestore", -5, "write denyoom", (1, 2, 1), sorted_ranges.zrangestore,
         "Stores the result of ZRANGE on the second key under the first key"),
    _row("zrank", -3, "readonly fast", ONE_KEY, sorted_ranges.zrank,
         "Returns how many members have a lower score: key member [WITHSCORE]"),
    _row("zrem", -3, "write fast", ONE_KEY, sorted_sets.zrem, "Removes members, and returns how many existed"),
    _row("zremrangebylex", 4, "write", ONE_KEY, sorted_ranges.zremrange.variant(by=LEX),
         "Removes the members between min and max"),
    _row("zremrangebyrank", 4, "write", ONE_KEY, sorted_ranges.zremrange.variant(by=RANK),
         "Removes the members with a rank from start to stop"),
    _row("zremrangebyscore", 4, "write", ONE_KEY, sorted_ranges.zremrange.variant(by=SCORE),
         "Removes the members with a score from min to max"),
    _row("zrevrange", -4, "readonly", ONE_KEY, sorted_ranges.zrange_by.variant(by=RANK, reverse=True),
         "Does what ZRANGE does, from the highest score down"),
    _row("zrevrangebylex", -4, "readonly", ONE_KEY, sorted_ranges.zrange_by.variant(by=LEX, reverse=True),
         "Does what ZRANGE BYLEX REV does"),
    _row("zrevrangebyscore", -4, "readonly", ONE_KEY, sorted_ranges.zrange_by.variant(by=SCORE, reverse=True),
         "Does what ZRANGE BYSCORE REV does"),
    _row("zrevrank", -3, "readonly fast", ONE_KEY, sorted_ranges.zrank.variant(reverse=True),
         "Returns how many members have a higher score: key member [WITHSCORE]"),
    _row("zscan", -3, "readonly", ONE_KEY, sorted_sets.zscan,
         "Returns a page of members and scores: key cursor [MATCH pattern] [COUNT n]"),
    _row("zscore", 3, "readonly fast", ONE_KEY, sorted_sets.zscore, "Returns the score of a member"),
    _row("zunion", -3, "readonly movablekeys", NO_KEYS, sorted_combined.combine.variant(how=combinations.union),
         "Returns the members that are in any set: numkeys key … [WEIGHTS w …] [AGGREGATE SUM | MIN | MAX] [WITHSCORES]",
         find_keys=_SOURCES),
    _row("zunionstore", -4, "write denyoom movablekeys", NO_KEYS, sorted_combined.store.variant(how=combinations.union),
         "Stores the result of ZUNION under the first key", find_keys=_STORED),
))
# fmt: on

forwarded_commands = partial(group_step.forwarded, TABLE)  # `Node` gets both, to run the commands that other nodes send
part_commands = partial(ItemView.of, TABLE)
