"""The texts of scripts, by their SHA-1, and how nodes share them. They are in memory only, as in Redis.

SCRIPT LOAD and SCRIPT FLUSH go to all members that are up. A node that lacks a script asks the others, so one that has
restarted or joined needs no copy. A text that a flush has missed does no harm, because its name fixes its meaning.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from hashlib import sha1

from xxhash import xxh3_64_intdigest

from ringwise.core.cluster.topology import Topology
from ringwise.core.fibers import Semaphore, Work
from ringwise.core.peers.link import Link, Request
from ringwise.core.peers.messages import Answer, NodeId, ScriptsReply, ShareScripts, encode
from ringwise.core.peers.requests import Peers
from ringwise.core.turn_clock import TurnClock

# Of loaded scripts, and again of those that EVAL has brought: texts with values in them must displace no loaded one.
SCRIPTS_MAX = 10_000
BYTES_MAX = 16 * 1024 * 1024
RUNNING_MAX = 32  # on groups, and as many across groups. Each keeps a Lua state while it waits


def digest_of(text: bytes) -> bytes:
    return sha1(text, usedforsecurity=False).hexdigest().encode()


class _Texts(dict[bytes, bytes]):
    """The texts of scripts by their SHA-1. Beyond SCRIPTS_MAX texts or BYTES_MAX bytes, the oldest are dropped."""

    size = 0

    def add(self, text: bytes) -> None:
        digest = digest_of(text)
        self.size += len(text) - len(self.pop(digest, b""))
        self[digest] = text
        while len(self) > SCRIPTS_MAX or self.size > BYTES_MAX:
            self.size -= len(self.pop(next(iter(self))))


class Scripts:
    """This node's cache of scripts, and how each has behaved in its last run. `load`, `fetch` and `flush` call back when all
    members that are up have answered, or are past the deadline.
    """

    def __init__(self, peers: Peers, topology: Topology, now: TurnClock, later: Callable[[Work], None]) -> None:
        self._peers = peers
        self._topology = topology
        self._now = now
        self._crossing: dict[int, Sequence[int]] = {}  # by the hash of the text, as `_publishers`
        # A script across groups is admitted before it holds one, and those on a group never wait for it. So neither is stuck.
        self.on_groups = Semaphore(RUNNING_MAX, later)
        self.across_groups = Semaphore(RUNNING_MAX, later)
        self._publishers: set[int] = set()  # hashes of texts (R13)
        self._forget()

    def __len__(self) -> int:
        return len(self._loaded.keys() | self._seen.keys())

    def get(self, digest: bytes) -> bytes | None:
        return self._loaded.get(digest, self._seen.get(digest))

    def note(self, text: bytes) -> None:
        """Caches the text of a script on this node alone."""
        self._seen.add(text)

    def has_published(self, text: bytes) -> bool:
        """Returns whether the script published a message in its last run for a client of this node."""
        return bool(self._publishers) and xxh3_64_intdigest(text) in self._publishers

    def note_run(self, text: bytes, has_published: bool) -> None:
        if not has_published:
            self._publishers.discard(xxh3_64_intdigest(text))
        elif len(self._publishers) < SCRIPTS_MAX:
            self._publishers.add(xxh3_64_intdigest(text))
        else:
            self._publishers = {xxh3_64_intdigest(text)}

    def has_crossed(self, text: bytes) -> bool:
        """Returns whether the script has used keys of several groups when a client of this node ran it (R17)."""
        return bool(self._crossing) and xxh3_64_intdigest(text) in self._crossing

    def note_crossing(self, text: bytes, written_keys: Sequence[int]) -> None:
        if len(self._crossing) >= SCRIPTS_MAX:
            self._crossing.clear()
        self._crossing[xxh3_64_intdigest(text)] = written_keys

    def written_keys(self, text: bytes) -> Sequence[int]:
        """Returns the indexes of the keys that the script wrote when it last wrote in a step across groups, or () if it never
        has.
        """
        return self._crossing.get(xxh3_64_intdigest(text), ())

    def load(self, text: bytes, done: Callable[[], None]) -> None:
        self._loaded.add(text)
        self._ask(False, [text], [], done)

    def fetch(self, digests: Sequence[bytes], done: Callable[[], None]) -> None:
        """Asks the other members for the scripts with these SHA-1 digests, caches those that they have, and calls `done`."""
        self._ask(False, [], list(digests), done)

    def flush(self, done: Callable[[], None]) -> None:
        self._forget()
        self._ask(True, [], [], done)

    def receive(self, link: Link, message: ShareScripts) -> None:
        if message.flush:
            self._forget()
        for text in message.loaded:
            self._loaded.add(text)
        found = [text for text in map(self.get, set(message.wanted)) if text is not None]
        self._peers.post(link, encode(ScriptsReply(message.id, sorted(found))))

    def _forget(self) -> None:
        self._loaded = _Texts()
        self._seen = _Texts()

    def _ask(self, flush: bool, loaded: list[bytes], wanted: list[bytes], done: Callable[[], None]) -> None:
        peers = self._peers
        topology = self._topology
        question = _Question(self, peers, self._now.now_ms, done)
        frame = encode(ShareScripts(question.id, topology.epoch, flush, loaded, wanted))
        question.waiting = {peer for peer in peers.up(topology.members) if peers.ask(peer, question, frame)}
        if not question.waiting:
            done()


class _Question(Request):
    def __init__(self, scripts: Scripts, peers: Peers, now_ms: float, done: Callable[[], None]) -> None:
        self._scripts = scripts
        self._peers = peers
        self._done = done
        self.id = peers.next_id()
        self.started_ms = now_ms
        self.waiting: set[NodeId] = set()

    def answer(self, link: Link, message: Answer) -> None:
        if isinstance(message, ScriptsReply):
            self._peers.answered(link.peer, self.id)
            for text in message.texts:
                self._scripts.note(text)
            self.lost(link.peer)

    def lost(self, peer: NodeId) -> None:
        if peer in self.waiting:
            self.waiting.remove(peer)
            if not self.waiting:
                self._done()

    forgotten = lost
