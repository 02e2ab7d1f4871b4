"""Publish and subscribe on one node (R13): its subscribers, and a feed for each other member (feed.py).

Invariants
* A change of subscriptions is confirmed when every peer has acknowledged it, but for those that are dead or silent.
* A message is queued for each peer that has a subscriber of it, or whose subscriptions are not known just now.
* A node that was out of touch may have missed a join, too. So a new feed begins with the messages that are kept for such peers.
* Until a client subscribes or publishes somewhere, or key events are on, there are no feeds, and nothing is sent.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from math import inf
from typing import Protocol, TypeAlias

from ringwise.core import turn_end
from ringwise.core.cluster.topology import Topology
from ringwise.core.config import NodeConfig
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import FeedFrame, KeyEvent, NodeId, Published, encode
from ringwise.core.peers.requests import Peers
from ringwise.core.pubsub.delivered_expiries import REMEMBERED_MS, DeliveredExpiries
from ringwise.core.pubsub.feed import Feed
from ringwise.core.pubsub.subscriptions import CHANNEL, PATTERN, SHARD_CHANNEL, Subscriptions, bucket_of_events
from ringwise.core.turn_clock import TurnClock
from ringwise.wire.replies import bulk, push

_KINDS = {CHANNEL: b"message", PATTERN: b"pmessage", SHARD_CHANNEL: b"smessage"}

Channel: TypeAlias = tuple[bytes, bool]  # its name, and whether it is a shard channel


class Subscriber(Protocol):
    protocol: int

    @property
    def on_cluster_port(self) -> bool: ...

    def push(self, message: bytes) -> None:
        """Sends an encoded message to the subscriber's client. It must not change any subscription before it returns."""

    def hears_events_of(self, label: str) -> bool:
        """Returns whether the subscriber's user may get the key events of the bucket with this label (P5)."""


class Broker:
    """Delivers published messages to this node's subscribers, and exchanges messages and subscriptions with each peer."""

    def __init__(self, peers: Peers, topology: Topology, now: TurnClock, config: NodeConfig, started_ms: int) -> None:
        self.subscriptions = Subscriptions()
        self.due: dict[Feed, None] = {}  # feeds that may have something to send at the end of this turn
        self._peers = peers
        self._topology = topology
        self._now = now
        self._config = config
        self._is_held = False  # it confirms and sends nothing for a moment (core/events/audience.py)
        self._run = started_ms or 1
        self._subscribers: dict[bytes, dict[Subscriber, float]] = {}  # by topic, each with the time since when
        self._own: dict[bytes, int] = {}  # the number of this node's subscribers, by topic
        self._version = 0  # counts the changes of this node's subscriptions
        self._feeds: dict[NodeId, Feed] = {}
        self._unknown: dict[Feed, None] = {}  # The first has been unknown for longest, so its queue reaches furthest.
        self._congested: dict[Feed, None] = {}
        self._epoch = 0  # of the document whose members have feeds
        self._confirmations: deque[tuple[int, Callable[[None], None]]] = (
            deque()
        )  # each waits for a version of the subscriptions
        self._publishers: list[Callable[[None], None]] = []  # the publishers that wait for congested feeds
        self._deliveries: list[tuple[dict[Feed, int], Callable[[], None]]] = []  # wait for so many messages of feeds
        self._expiries = DeliveredExpiries()
        self._timer = peers.timers.add(self._check_feeds)

    # -- subscribers

    def subscribe(self, subscriber: Subscriber, topic: bytes) -> None:
        self._subscribers.setdefault(topic, {}).setdefault(subscriber, self._now.now_ms)
        self._announce(topic)

    def unsubscribe(self, subscriber: Subscriber, topic: bytes) -> None:
        del self._subscribers[topic][subscriber]
        self._announce(topic)

    def has_subscribers(self, topic: bytes) -> bool:
        return topic in self._subscribers

    def may_hear(self, label: str) -> bool:
        """Returns whether any node may have a subscriber of this bucket's key events, or its subscriptions are unknown."""
        return bool(self._unknown) or self.subscriptions.may_hear(label)

    def _announce(self, topic: bytes) -> None:
        """Records the present number of this node's subscribers of a topic, and queues that change for all peers."""
        count = self._own[topic] = len(self._subscribers[topic])
        if not count:
            del self._own[topic], self._subscribers[topic]
        self.subscriptions.set(topic, self._peers.me, count)
        self._version += 1
        self.meet_members()
        for feed in self._feeds.values():
            feed.change(topic, count)
            self.due[feed] = None
            self._peers.turn.asked |= turn_end.MESSAGES

    def confirm(self, done: Callable[[None], None]) -> None:
        """Calls `done`, now or later, when the peers have acknowledged this node's present subscriptions."""
        if self._confirmations or not self._is_acknowledged(self._version):
            self._confirmations.append((self._version, done))
        else:
            done(None)

    def _is_acknowledged(self, version: int) -> bool:
        dead = self._peers.dead
        return not self._is_held and all(
            feed.version >= version or feed.is_silent or feed.peer in dead for feed in self._feeds.values()
        )

    # -- publishers

    def publish(self, channel: bytes, message: bytes, sharded: bool = False, event: KeyEvent | None = None) -> int:
        """Sends a message to its subscribers on all nodes, and returns the number of subscribers that this node knows of."""
        if self._epoch != self._topology.epoch:
            self.meet_members()
        counts = self.subscriptions.counts
        feeds = self._unknown.copy()
        receivers = 0
        published = Published(channel, message, sharded, self._now.now_ms, event)
        own_topics = []
        for topic in self.subscriptions.matching(channel, sharded):
            receivers += self.total(counts[topic])
            for node in counts[topic]:
                if node == self._peers.me:
                    own_topics.append(topic)
                else:
                    feeds[self._feeds[node]] = None
        if own_topics:
            self._deliver_all(own_topics, published, 0.0)
        if feeds:
            for feed in feeds:
                feed.add(published)
                if feed.is_congested:
                    self._congested[feed] = None
            self.due |= feeds
            self._peers.turn.asked |= turn_end.MESSAGES
        return receivers

    def after_delivery(self, channels: Iterable[Channel], done: Callable[[], None]) -> None:
        """Calls `done` when the nodes with subscribers of these channels have got all messages so far, or are dead or silent."""
        counts = self.subscriptions.counts
        matching = self.subscriptions.matching
        nodes = {node for channel in channels for topic in matching(*channel) for node in counts[topic]}
        awaited = {
            feed: feed.added
            for peer, feed in self._feeds.items()
            if peer in nodes or (feed.was_up and not feed.is_known)
        }
        if self._is_delivered(awaited):
            done()
        else:
            self._deliveries.append((awaited, done))

    def _is_delivered(self, awaited: Mapping[Feed, int]) -> bool:
        dead = self._peers.dead
        feeds = self._feeds
        return all(
            feed.settled >= count or feed.is_silent or feed.peer in dead or feed.peer not in feeds
            for feed, count in awaited.items()
        )

    def receivers(self, channel: bytes, sharded: bool = False) -> int:
        counts = self.subscriptions.counts
        return sum(self.total(counts[topic]) for topic in self.subscriptions.matching(channel, sharded))

    def total(self, counts: Mapping[NodeId, int]) -> int:
        """Returns the sum of `counts`, which has a number of subscribers for each node. Dead nodes are left out."""
        dead = self._peers.dead
        return sum(count for node, count in counts.items() if node not in dead) if dead else sum(counts.values())

    @property
    def is_congested(self) -> bool:
        """Returns whether some peer takes messages more slowly than they are published."""
        return bool(self._congested)

    def after_congestion(self, done: Callable[[None], None]) -> None:
        self._publishers.append(done)

    @property
    def dropped(self) -> int:
        """Returns how many messages this node has given up, counted once for each peer that was unreachable or too far behind."""
        return sum(feed.dropped for feed in self._feeds.values())

    def _deliver_all(self, topics: Iterable[bytes], message: Published, waited_ms: float) -> None:
        """Delivers a message that was queued for `waited_ms` at its publisher's node, except to clients that subscribed well
        after it was published. A repeated `expired` event is dropped.
        """
        now_ms = self._now.now_ms
        event = message.event
        # The times are those of turns, and of two clocks. So the message may be younger than it seems.
        published_ms = now_ms - waited_ms + self._config.request_timeout_ms
        if event is not None and event.expiry_ms:
            self._timer.after(REMEMBERED_MS)
            if not self._expiries.add(message.channel, message.payload, event.expiry_ms, now_ms) and event.may_repeat:
                return
            if event.age_ms:  # a subscriber that has come since may have got it at another node
                published_ms = now_ms - waited_ms - event.age_ms
        on_all_ports = event is None or self._peers.me in event.primaries
        for topic in topics:
            self.deliver(topic, message.channel, message.payload, published_ms, on_all_ports)

    def deliver(
        self, topic: bytes, channel: bytes, message: bytes, published_ms: float = inf, on_all_ports: bool = True
    ) -> None:
        """Pushes a message to this node's subscribers of `topic` that had subscribed by `published_ms`. Clients on the
        cluster port get the message only with `on_all_ports`.
        """
        parts = [_KINDS[topic[:1]], *([topic[1:]] if topic.startswith(PATTERN) else []), channel, message]
        encoded: dict[int, bytes] = {}
        label = bucket_of_events(channel)
        for subscriber, since_ms in self._subscribers.get(topic, {}).items():
            if label is not None and not subscriber.hears_events_of(label):
                continue
            if since_ms <= published_ms and (on_all_ports or not subscriber.on_cluster_port):
                if subscriber.protocol not in encoded:
                    encoded[subscriber.protocol] = push(list(map(bulk, parts)), subscriber.protocol)
                subscriber.push(encoded[subscriber.protocol])

    # -- peers

    def receive(self, link: Link, frame: FeedFrame) -> None:
        """Handles a frame of a peer's feed, even if this node has not heard of that member yet. Former members are ignored."""
        if link.peer not in self._topology.former:
            self.meet_members()
            feed = self._feed(link.peer)
            feed.link = link
            feed.receive(frame, self._deliver_from_peer)
            self._note([feed])
            self._release()

    def _deliver_from_peer(self, message: Published, waited_ms: float) -> None:
        topics = self.subscriptions.matching(message.channel, message.sharded)
        self._deliver_all(filter(self.has_subscribers, topics), message, waited_ms)

    def paused(self) -> None:
        """After a pause of this process, asks all peers for their subscriptions again, and restarts their timeouts."""
        for feed in self._feeds.values():
            feed.resume()
        self._note(self._feeds.values())

    def hold(self, is_held: bool) -> None:
        """Suspends or resumes the sending of feeds and the confirming of subscriptions. Both wait while key events are being
        switched on (core/events/audience.py).
        """
        if self._is_held and not is_held:
            self._peers.turn.asked |= turn_end.MESSAGES
            self._is_held = False
            self._timer.run()
        self._is_held = is_held

    @property
    def _timeout_ms(self) -> float:
        return self._config.request_timeout_ms * self._now.slowness

    def _check_feeds(self) -> float:
        """Handles the timeouts of all feeds, and asks each peer that has gone down or come back for its subscriptions again.
        Returns when to run again.
        """
        if not self._feeds and not self._epoch:
            return inf
        self.meet_members()
        due_ms = self._expiries.forget_old(self._now.now_ms)
        for peer, feed in self._feeds.items():
            if feed.was_up != self._peers.is_up(peer):
                feed.was_up = not feed.was_up
                feed.doubt()
            if feed.handle_timer(self._timeout_ms):
                self._note([feed])
            due_ms = min(due_ms, feed.due_ms(self._timeout_ms))
        self._release()
        return due_ms

    def end_turn(self) -> None:
        if self._is_held:
            self._timer.wake()  # its feeds still have deadlines
            return
        due = self.due
        self.due = {}
        for feed in due:
            feed.make_batches(self._version)
            link = next(
                (each for each in (self._peers.links.get(feed.peer), feed.link) if each and each.connected()), None
            )
            if link is not None and link.ready():
                for frame in feed.frames():
                    self._peers.post(link, encode(frame))
            self._timer.at(feed.due_ms(self._timeout_ms))
        if self._publishers or self._deliveries:  # their messages may have left the queue unsent
            self._timer.wake()

    def _note(self, feeds: Iterable[Feed]) -> None:
        """Schedules these feeds for sending at the end of the turn, and notes whether their subscriptions are known."""
        for feed in feeds:
            self.due[feed] = None
            self._peers.turn.asked |= turn_end.MESSAGES
            if feed.is_known and feed in self._unknown:
                del self._unknown[feed]
                self.subscriptions.changed.notify()
            elif not feed.is_known and feed not in self._unknown:
                self._unknown[feed] = None
                self.subscriptions.on_listener()

    def _release(self) -> None:
        """Resumes the clients whose subscriptions are acknowledged, whose messages are delivered, or
        whose peers have caught up.
        """
        while self._confirmations and self._is_acknowledged(self._confirmations[0][0]):
            self._confirmations.popleft()[1](None)
        if self._deliveries:
            deliveries = self._deliveries
            self._deliveries = []
            for awaited, go_on in deliveries:
                if self._is_delivered(awaited):
                    go_on()
                else:
                    self._deliveries.append((awaited, go_on))
        if self._congested:
            self._congested = {feed: None for feed in self._congested if feed.is_congested}
        if self._publishers and not self._congested:
            publishers = self._publishers
            self._publishers = []
            for done in publishers:
                done(None)

    def _feed(self, peer: NodeId) -> Feed:
        if peer not in self._feeds:
            feed = self._feeds[peer] = Feed(peer, self._run, self._now, self.subscriptions, self._own)
            feed.epoch = self._epoch
            if self._unknown:
                feed.copy_queue(next(iter(self._unknown)))
            self._timer.wake()
            self._note([feed])
        return self._feeds[peer]

    def meet_members(self) -> None:
        """Creates a feed for each new member of the topology, and removes the feeds and subscriptions of former members."""
        topology = self._topology
        if self._epoch == topology.epoch:
            return
        self._epoch = topology.epoch
        for peer in topology.members:
            if peer != self._peers.me:
                self._feed(peer)
        for peer in [peer for peer in self._feeds if peer in topology.former]:
            feed = self._feeds.pop(peer)
            self.subscriptions.forget(peer)
            for feeds in (self.due, self._unknown, self._congested):
                feeds.pop(feed, None)
        for feed in self._feeds.values():
            feed.epoch = self._epoch
        self._note([feed for feed in self._unknown if feed.is_known])
