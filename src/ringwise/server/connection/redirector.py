"""Now and then answers MOVED to a client of the cluster port whose map is old.

Any node can serve any key. But most client libraries read the map again only after a MOVED. So MOVED is a hint: the node looks at
a sample of the commands, and serves all others.

Invariants
* A command that got MOVED was not run.
* No loops: within `SLOT_PAUSE_MS`, a node redirects a slot on one connection only, and serves each command that comes back.
  A command of redis-py is served after `RELOADING_MOVES` redirects.
* B2: meanwhile, the connection's later commands for that slot get MOVED too, so that they do not overtake it.
* Nothing between MULTI and EXEC is redirected.
"""

from __future__ import annotations

from collections import Counter

from ringwise.core.cluster.ring import slot_of
from ringwise.core.keyspace.named_slots import slots_between
from ringwise.server.connection.backlog import Backlog
from ringwise.server.connection.clients import Client
from ringwise.server.connection.cluster_map import ClusterMap, cluster_port
from ringwise.server.connection.pipeline import Pipeline
from ringwise.server.connection.redirects import Redirect, Redirects
from ringwise.server.execute.call import CommandTable
from ringwise.wire.replies import error
from ringwise.wire.resp import Request

SAMPLE_MS = 2.0  # A node checks one command in this time.
SLOT_PAUSE_MS = 2000.0
PIPELINE_MS = 60_000.0  # the longest pipeline of redis-py that stays in order
AWAITED_MAX = 1024
# redis-py reads the map again after so many MOVED. Each pipeline counts for itself, so one command has to get them all.
RELOADING_MOVES = 5
# Jedis and ioredis hand a MOVED in a pipeline to the program. Such libraries are redirected when they send a command alone.
FOLLOW_IN_PIPELINES = ("redis-py", "node-redis", "Lettuce")


class Redirector:
    __slots__ = ("_backlog", "_client", "_clients", "_now", "_pipeline", "_profile", "_redirects", "_table")

    def __init__(
        self, client: Client, table: CommandTable, backlog: Backlog, pipeline: Pipeline, redirects: Redirects
    ) -> None:
        self._client = client
        self._redirects = redirects
        self._profile = client.profile
        self._clients = client.clients
        self._now = client.now
        self._table = table
        self._backlog = backlog
        self._pipeline = pipeline

    def run(self, requests: list[Request]) -> None:
        if self._redirects or (self._now.now_ms >= self._clients.next_sample_ms and self._profile.on_cluster_port):
            self._run_or_redirect(requests)
        else:
            self._pipeline.run(requests)

    def _run_or_redirect(self, requests: list[Request]) -> None:
        """Runs the requests up to the first that is to get MOVED, and puts the rest back. If that is the very first request,
        it is redirected now. Earlier requests have to run before a redirect, since they may begin a MULTI or select a bucket.
        """
        is_alone = (
            len(requests) == 1
            and self._client.transport.is_reading
            and not (self._backlog.is_resumed or self._pipeline.is_busy)
        )
        # redis-py sends a whole pipeline before it reads a reply, and then repeats the redirected commands one by one.
        may_repeat = is_alone or not self._profile.library_name.startswith("redis-py")
        self._redirects.end_before(self._now.now_ms - (0 if may_repeat else PIPELINE_MS))
        slots = map(self._slot_of, requests) if self._redirects else ()
        index = next((at for at, slot in enumerate(slots) if slot in self._redirects), None)
        if index is None and self._sample(requests, is_alone):
            index = len(requests) - 1
        if index is None:
            self._pipeline.run(requests)
        elif index:
            self._backlog.put_back(requests[index:])
            self._pipeline.run(requests[:index])
        else:
            self._backlog.put_back(requests[1:])
            self._redirect(requests[0], may_repeat)

    def _redirect(self, arguments: Request, may_repeat: bool) -> None:
        """Answers a command with MOVED, or runs the command if it has already got MOVED often enough. `may_repeat` says that
        the client may be repeating a command that was redirected before.
        """
        slot = self._slot_of(arguments)
        command = hash(tuple(arguments))
        reply, _, awaited = self._redirects[slot]
        is_full = len(awaited) == AWAITED_MAX
        moves = RELOADING_MOVES if "-py" in self._profile.library_name else 1
        if may_repeat and (awaited[command] >= moves or is_full):
            awaited.pop(command, None)
            if is_full or not awaited:
                del self._redirects[slot]
            self._pipeline.run([arguments])
            return
        if may_repeat and not is_full:  # redis-py learns nothing in a pipeline, so its first repetition gets MOVED too
            awaited[command] += 1
        self._pipeline.new_batch().fill(0, reply)

    def _slot_of(self, arguments: Request) -> int | None:
        """Returns the slot of the first key, or None if the command is never redirected. Libraries find no keys in RW.*."""
        command = self._table.find(arguments[0])
        if command is None or not command.accepts(len(arguments)) or command.name.startswith("rw."):
            return None
        client = self._client
        is_plain = client.multi.queue is None and client.node.bucket is client.home.bucket
        keys = command.keys_of(arguments) if is_plain else []
        return slot_of(keys[0]) if keys else None

    def _sample(self, requests: list[Request], is_alone: bool) -> bool:
        """Checks now and then whether the last request shows an old slot map, and returns whether that request is to get
        MOVED. If it is the only request, this also begins the redirect of its slot.
        """
        now_ms = self._now.now_ms
        clients = self._clients
        is_paused = now_ms < max(self._redirects.paused_until_ms, clients.next_sample_ms)
        if is_paused or not self._client.node.topology.epoch:
            return False
        follows_moved = is_alone or self._profile.library_name.startswith(FOLLOW_IN_PIPELINES)
        slot = self._slot_of(requests[-1]) if follows_moved else None
        if slot is not None and now_ms >= clients.slots_paused.get(slot, now_ms):
            cluster = clients.map_of(self._client.node)
            if self._has_old_map(cluster, slot, requests[-1]):
                if len(requests) == 1:
                    self._begin_redirect(cluster, slot)
                return True
        clients.sample_again_at(now_ms + SAMPLE_MS)
        return False

    def _has_old_map(self, cluster: ClusterMap, slot: int, arguments: Request) -> bool:
        if self._client.node.id not in cluster.members:
            return False
        if self._profile.library_name.startswith("node-redis"):  # it would dial a lost node for ever
            if not self._redirects.primaries <= cluster.primaries:
                return True
            self._redirects.note_primaries(cluster.primaries)
        if self._profile.reads_replicas and self._client.node.id in self._client.node.topology.local[slot]:
            command = self._table.find(arguments[0])
            if command is not None and "readonly" in command.flags:
                return False
        return cluster.primary(slot) != self._client.node.id

    def _begin_redirect(self, cluster: ClusterMap, slot: int) -> None:
        now_ms = self._now.now_ms
        end_ms = now_ms + SLOT_PAUSE_MS
        self._clients.slots_paused[slot] = end_ms
        self._redirects[slot] = Redirect(self._reply(cluster, slot), end_ms, Counter())
        cluster.name_primaries(self._client.node)
        self._redirects.pause(now_ms, cluster.primaries)

    def _reply(self, cluster: ClusterMap, slot: int) -> bytes:
        target = cluster.members[cluster.primary(slot)]
        library = self._profile.library_name
        port = cluster.port(target.id)
        if library.startswith("Lettuce"):
            # From version 7 on, any MOVED makes it read the map. Earlier ones fail the command if they do not know the address.
            target = cluster.members[self._client.node.id]
            port = cluster_port(target)
        elif "-py" in library or not library:
            # If the target was a replica of the slot, redis-py takes the former primary for a replica, and does not scan it.
            # Slot 0 has no replicas in any map (admin/cluster.py).
            slot = 0
            self._client.node.keyspace.named_slots.name({target.id: slots_between(slot, slot)})
        return error(f"MOVED {slot} {target.public_host}:{port}")
