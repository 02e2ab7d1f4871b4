"""The links to the other members, their unanswered requests, and which members are up.

A peer is up if its link stands, its oldest unanswered request is younger than the deadline, and gossip calls it neither dead nor
left (R6). A suspect is up, because most suspects are only slow. A peer with a full buffer is up, too: requests wait for it
(window.py), and `congested` stops the node from reading more of clients that send much. A peer that has answered nothing
for a deadline stays late until it does (silence.py).
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Container, Iterable, Mapping
from math import inf

from ringwise.core.config import NodeConfig
from ringwise.core.peers.link import Link, Receiver, Request
from ringwise.core.peers.messages import Answer, Message, NodeId, encode
from ringwise.core.peers.window import HUGE_BYTES, WAIT_SHARE, Window
from ringwise.core.timers import SOON, Signal, Timers
from ringwise.core.turn_clock import SLEEP_MS_MAX, TurnClock
from ringwise.core.turn_end import TurnEnd
from ringwise.wire.frame import Frame

SLOW_ANSWER_MS = 2.0  # from here on an answer is remembered, for the slow log
# From here on, a peer may count as delayed (delays.py). The queue of a narrow link grows only until reads and leases turn to
# other owners, so this is well below `hedge_ms`.
DELAY_MS_MIN = 10.0
QUIET_SHARE = 0.25  # of a request timeout
OVERDUE_SHARE = 0.05  # of a request timeout: between two looks at a peer that has owed an answer for longer than that


class Peers:
    # What each request uses. Python finds attributes more slowly if more than 30 of them are not in slots.
    __slots__ = ("__dict__", "_outstanding", "_queues", "_timer", "_unsent", "last_id", "links", "me", "now", "sent_to")

    def __init__(self, me: NodeId, config: NodeConfig, distant: Container[NodeId] = ()) -> None:
        self.me = me
        self._config = config
        self._large = config.frame_bytes_large
        self.links: dict[NodeId, Link] = {}  # the links that this node has dialled
        # Links that a peer dialled, and sent Paxos or gossip over. This node may be unable to dial some of these peers.
        self.incoming: dict[NodeId, Link] = {}
        self.round_trips_ms: dict[NodeId, float] = {}  # measured when clocks are compared (clock_skew.py)
        self.clocks_ms: dict[NodeId, float] = {}  # by peer: its wall clock minus this node's monotonic clock
        self._distant = distant  # members in other data centres
        self.late: set[NodeId] = set()
        self.quiet: list[NodeId] = []  # peers that owe an answer, and have given none for QUIET_SHARE of the deadline
        self.silent: set[NodeId] = (
            set()
        )  # peers without any answer for a whole deadline. They stay late until they answer
        self.dead: frozenset[NodeId] = frozenset()  # dead or left, as gossip says
        self._unavailable: set[NodeId] = set()  # late or dead: one look-up for each group of operations
        self._outstanding: dict[NodeId, dict[int, Request]] = {}  # by peer and request id, the oldest first
        self._background: dict[tuple[NodeId, int], Receiver] = {}  # requests without a deadline
        self._windows: dict[NodeId, tuple[Window, Window]] = {}  # for ordinary requests, and for `nested` ones
        self._queues: set[NodeId] = set()  # peers with requests that wait in a window
        self._with_windows: set[NodeId] = set()  # peers that may have a request in a window, waiting or sent
        self._unsent: list[Link] = []  # links with frames of this turn
        self.sent_to: set[NodeId] = set()  # These have got frames since tombstones/last_contact.py last looked.
        self.last_id = 0  # the greatest request id so far
        self._huge = me, 0  # the peer that has got the last huge request, and its id
        self.heard_ms: dict[NodeId, float] = {}  # when each peer has last answered
        # All protocols share these three.
        self.now = TurnClock(config.max_clock_offset_ms // 2, min(SLEEP_MS_MAX, config.update_lag_ms / 4))
        self.timers = Timers(self.now)
        self.turn = TurnEnd()
        self.late_one_answers = Signal()
        self.suspects: set[NodeId] = set()  # These have given a slow answer since local/slow_members.py last looked.
        self.new_suspect = Signal()
        self._timer = self.timers.add(self._find_late, self.late_one_answers)
        self._lost_ms = -inf  # This is when the last link broke to a peer that was up, or when this node started.
        self.timers.after(0, self._note_loss)
        self._quiet_ms = QUIET_SHARE * config.request_timeout_ms
        self._standing: object = set(), [], set()  # the unavailable, quiet and full peers, as last announced
        # By peer: when its last slow answers were asked for, and when they came.
        self._slow_answers: defaultdict[NodeId, deque[tuple[float, float]]] = defaultdict(lambda: deque(maxlen=8))

    def next_id(self) -> int:
        self.last_id += 1
        return self.last_id

    @property
    def timeout_ms(self) -> float:
        """Returns how long this node waits for an answer: the request timeout, or longer while the node is slow itself (B3)."""
        return self._config.request_timeout_ms * self.now.timeout_factor

    def hedge_ms(self, nodes: Iterable[NodeId]) -> float:
        """Returns how long to wait for these nodes before asking others: longer if this node is slow,
        or one of them is distant.
        """
        way_ms = max((self.round_trips_ms.get(node, 0.0) for node in nodes if node in self._distant), default=0.0)
        return self._config.hedge_ms * self.now.slowness + way_ms

    def nearest(self, nodes: Iterable[NodeId]) -> list[NodeId]:
        """Returns the nodes of this data centre in the given order, and then the others by their round-trip time."""
        return sorted(nodes, key=lambda node: self.round_trips_ms.get(node, inf) if node in self._distant else -1.0)

    @property
    def awaits_answers(self) -> bool:
        """Returns whether any request with a deadline is unanswered."""
        return any(self._outstanding.values())

    def owes_answer(self, peer: NodeId) -> bool:
        return bool(self._outstanding.get(peer))

    def has_pending(self, last_id: int) -> bool:
        """Returns whether a request with a deadline and an `origin_id` up to `last_id` is still queued or unanswered."""
        sent = (request for requests in self._outstanding.values() for request in requests.values())
        return any(request.origin_id <= last_id for request in sent) or any(
            window.has_request(last_id) for peer in self._queues for window in self._windows[peer]
        )

    def unanswered(self, peer: NodeId) -> Iterable[Request]:
        return self._outstanding[peer].values()

    def post(self, link: Link, frame: bytes) -> None:
        """Sends a frame at the end of this turn."""
        # hot path
        if not link.outbox:
            self._unsent.append(link)
        link.outbox.append(frame)

    def post_over_any_link(self, peer: NodeId, message: Message) -> None:
        """Sends a message over a link that either node has dialled. It is lost if no such link is open and has room."""
        for link in (self.links.get(peer), self.incoming.get(peer)):
            if link is not None and link.ready():
                self.post(link, encode(message))
                return

    def ask(self, peer: NodeId, request: Request, frame: Frame) -> bool:
        """Sends a request, in this turn or when the peer has room (B3). Returns False if it cannot, and then no answer comes."""
        # hot path
        link = self.links.get(peer)
        if link is None:
            return False
        if type(frame) is not bytes or len(frame) >= self._large or self._queues or not link.ready():
            return link.connected() and self._ask_in_order(link, request, frame)
        self.post(link, frame)
        self._outstanding[peer][request.id] = request
        if not self._timer.is_set:
            self._timer.after(self._quiet_ms)
        return True

    def _ask_in_order(self, link: Link, request: Request, frame: Frame) -> bool:
        """Sends a request now if the peer's window allows it, and otherwise queues it. Returns False if it can do neither."""
        peer = link.peer
        window = self._windows[peer][request.nested]
        self._with_windows.add(peer)
        window.end(request.id)  # the caller may repeat a request
        large = len(frame) >= self._large
        may_pass_queue = link.ready() and not window.has_keys(request.row_keys)
        if may_pass_queue and not (large and (window or not window.has_room())):
            if len(frame) < HUGE_BYTES or peer in self._unavailable:
                self._send(link, window if large else None, request, frame)
                return True
            window.pause()
        if peer in self._unavailable or window.queued_bytes >= self._config.queue_bytes_max:
            return False
        self._outstanding[peer].pop(request.id, None)
        window.enqueue(request, frame)
        self._queues.add(peer)
        self._timer.wake()
        return True

    def _send(self, link: Link, window: Window | None, request: Request, frame: Frame) -> None:
        if window is not None:
            window.add_sent(request, len(frame), max(request.started_ms, self.now.now_ms))
        self.post(link, bytes(frame))
        self._outstanding[link.peer][request.id] = request
        self._timer.after(self._quiet_ms)

    def congested(self, slow: Container[NodeId] = ()) -> bool:
        """Returns whether so many requests wait for some live peer that this node should stop reading from its busiest clients.

        Writes that no client waits for do not count: those to other data centres (R10), and unneeded ones to `slow` members (R6).
        """
        high = self._config.queue_bytes_high
        for peer in self._with_windows - self._unavailable:
            ordinary, nested = self._windows.get(peer, (None, None))
            if nested is not None and nested.is_congested(high):
                return True
            if ordinary is not None and ordinary.is_congested(high) and peer not in self._distant:
                oldest = next(iter(self._outstanding[peer].values()), None)
                if peer not in slow or (oldest is not None and oldest.is_awaited):
                    return True
        return False

    def full(self, peer: NodeId) -> bool:
        most = self._config.queue_bytes_max
        return peer in self._queues and any(window.queued_bytes >= most for window in self._windows[peer])

    def flush(self) -> None:
        """Sends the frames of this turn, with one write for each link, including queued requests that have room now."""
        if self._queues:
            self._send_queued()
        if links := self._unsent:
            self._unsent = []
            for link in links:
                if link.flush():
                    self.sent_to.add(link.peer)

    def _send_queued(self) -> None:
        for peer in sorted(self._queues):
            link = self.links[peer]
            for window in self._windows[peer]:
                while window and window.has_room() and link.ready() and self._has_turn(peer, *window.first):
                    self._send(link, window, *window.dequeue())
            if not any(self._windows[peer]):
                self._queues.discard(peer)

    def _has_turn(self, peer: NodeId, request: Request, frame: Frame) -> bool:
        """Returns whether a queued request may be sent now. Only huge requests within this data centre are held back, so that
        one at a time is under way.

        Such a request waits until the previous huge request is answered, but at most for WAIT_SHARE of a request timeout.
        """
        if len(frame) < HUGE_BYTES or peer in self._distant:
            return True
        (other, request_id) = self._huge
        waited_ms = self.now.now_ms - request.started_ms
        if request_id in self._outstanding.get(other, ()) and waited_ms < WAIT_SHARE * self._config.request_timeout_ms:
            return False
        self._huge = peer, request.id
        return True

    def ask_in_background(self, link: Link, request_id: int, receiver: Receiver, frame: bytes) -> None:
        """Sends a request without a deadline, which never makes the peer late. `receiver` is not told if no answer comes."""
        self._background[link.peer, request_id] = receiver
        self.post(link, frame)

    def end_in_background(self, peer: NodeId, request_id: int) -> None:
        """Stops passing on the answers to a request that was sent by `ask_in_background`."""
        self._background.pop((peer, request_id), None)

    def receive(self, link: Link, answer: Answer) -> None:
        """Passes a peer's answer to the request with the same id, if that still waits."""
        # hot path
        peer = link.peer
        if peer in self._outstanding:
            receiver = self._outstanding[peer].get(answer.id) or self._background.get((peer, answer.id))
            if receiver is not None:
                self.heard_ms[peer] = self.now.now_ms
                if peer in self.late:
                    self.late_one_answers.notify()
                receiver.answer(link, answer)

    def answered(self, peer: NodeId, request_id: int) -> None:
        """Stops waiting for a request, frees its room in the peer's window, and records the wait if the answer was slow."""
        # hot path
        if peer in self._outstanding:
            request = self._outstanding[peer].pop(request_id, None)
            if request is not None and self.now.now_ms - request.started_ms >= SLOW_ANSWER_MS:
                self._note_slow_answer(peer, request.started_ms)
            if peer in self._with_windows:
                for window in self._windows[peer]:
                    window.end(request_id)
                if not any(window or window.sent_bytes for window in self._windows[peer]):
                    self._with_windows.discard(peer)

    def _note_slow_answer(self, peer: NodeId, started_ms: float) -> None:
        now_ms = self.now.now_ms
        self._slow_answers[peer].append((started_ms, now_ms))
        if now_ms - started_ms >= DELAY_MS_MIN and peer not in self.suspects and peer not in self._distant:
            self.suspects.add(peer)
            self.new_suspect.notify()

    def renew(self, peer: NodeId, request: Request) -> None:
        """Restarts the deadline of a request, because the peer is known to be working on it."""
        request.started_ms = self.now.now_ms  # type: ignore[misc]  # each kind of request has this slot
        if self._outstanding[peer].pop(request.id, None) is not None:
            self._outstanding[peer][request.id] = request
            self._windows[peer][request.nested].end(request.id)

    def waited_ms(self, peer: NodeId, since_ms: float) -> float:
        """Returns how much of the time since `since_ms` this node has spent waiting for the peer. It counts the peer's last
        slow answers, and the oldest request that is still unanswered.
        """
        oldest = next(iter(self._outstanding.get(peer, {}).values()), None)
        waits = [*self._slow_answers.get(peer, ()), *([(oldest.started_ms, self.now.now_ms)] if oldest else ())]
        total_ms = 0.0
        for start_ms, end_ms in sorted(waits):
            total_ms += max(0.0, end_ms - max(start_ms, since_ms))
            since_ms = max(since_ms, end_ms)
        return total_ms

    def link_up(self, link: Link) -> None:
        """Registers a link that this node has dialled. It replaces an earlier link to the same peer, whose requests are lost."""
        if link.peer in self.links:
            self.link_down(self.links[link.peer])
        self.links[link.peer] = link
        self.late.discard(link.peer)
        self._unavailable = self.late | self.dead
        self._outstanding[link.peer] = {}
        self._windows[link.peer] = Window(self._config.window_bytes), Window(self._config.window_bytes)
        self.timers.wake_all()

    def link_down(self, link: Link) -> None:
        """Removes a broken link, and tells all requests on it that there will be no answer."""
        if self.links.get(link.peer) is not link:
            return
        if link.peer not in self._unavailable:
            self._note_loss()
        del self.links[link.peer]
        self.timers.wake_all()
        self._queues.discard(link.peer)
        queued = [request for window in self._windows.pop(link.peer) for request in window.clear()]
        for key in [key for key in self._background if key[0] == link.peer]:
            del self._background[key]
        for request in self._outstanding.pop(link.peer).values():
            request.lost(link.peer)
        for request in queued:
            request.not_sent(link.peer)

    def _note_loss(self) -> None:
        self._lost_ms = self.now.now_ms

    @property
    def has_just_lost_link(self) -> bool:
        """Returns whether this node has started or lost a link within the last request timeout, so that a retry may succeed."""
        is_breaking = not all(link.connected() or peer in self._unavailable for peer, link in self.links.items())
        return is_breaking or self.now.now_ms < self._lost_ms + self._config.request_timeout_ms

    def set_dead(self, dead: Iterable[NodeId]) -> None:
        self.dead = frozenset(dead)
        self._unavailable = self.late | self.dead
        self.timers.wake_all()

    def set_silent(self, peer: NodeId, is_silent: bool) -> None:
        (self.silent.add if is_silent else self.silent.discard)(peer)
        self._timer.run()

    def is_up(self, peer: NodeId) -> bool:
        """Returns whether a peer should get requests: it is connected, and neither late nor dead. This node is always up."""
        if peer == self.me:
            return True
        link = self.links.get(peer)
        return link is not None and peer not in self._unavailable and link.connected()

    def may_answer(self, peer: NodeId) -> bool:
        """Returns whether a peer has a link and is not dead. A late one counts, as TCP takes seconds to
        resume after a partition.
        """
        return peer == self.me or (peer in self.links and peer not in self.dead)

    def doubtful(self, members: Mapping[NodeId, object]) -> set[NodeId]:
        """Returns the other members that are down, and the peers whose queues are too full for more requests."""
        # hot path
        doubtful = members.keys() - self.links
        doubtful.discard(self.me)
        if self._unavailable or self._queues:
            doubtful.update(self._unavailable, filter(self.full, self._queues))
        return doubtful

    def is_free(self, peer: NodeId) -> bool:
        """Returns whether background work can send the peer a request without delaying other requests."""
        return self.is_up(peer) and peer not in self._queues and (peer == self.me or self.links[peer].ready())

    def up(self, owners: Iterable[NodeId]) -> list[NodeId]:
        """Returns those of the owners that are up, without this node."""
        return [owner for owner in owners if owner != self.me and self.is_up(owner)]

    def _find_late(self) -> float:
        """Updates which peers are late, and fails the queued requests of unavailable ones. Returns when to run again.

        It forgets a request after two timeouts, or one lost answer would keep its peer late as long as the link is open.
        """
        now_ms = self.now.now_ms
        timeout_ms = self._config.request_timeout_ms * self.now.timeout_factor
        due_ms = inf
        may_be_late: Container[NodeId] = self.late if self.now.is_resuming else self._outstanding
        self.late = set(self.silent)
        self.quiet = []
        quiet_ms = now_ms - QUIET_SHARE * timeout_ms
        for peer, requests in self._outstanding.items():
            oldest_ms = self._oldest_ms(peer, requests)
            while oldest_ms + 2 * timeout_ms < now_ms:
                oldest = next(iter(requests.values()))
                self.answered(peer, oldest.id)
                oldest.forgotten(peer)
                oldest_ms = self._oldest_ms(peer, requests)
            is_overdue = oldest_ms + timeout_ms < now_ms and peer in may_be_late
            if is_overdue and not self._waits_for_others(peer, now_ms - timeout_ms):
                self.late.add(peer)
            if oldest_ms < quiet_ms and self.heard_ms.get(peer, -inf) < quiet_ms:
                self.quiet.append(peer)
            if requests:
                look_ms = now_ms + (
                    OVERDUE_SHARE * self._config.request_timeout_ms if oldest_ms < quiet_ms else self._quiet_ms
                )
                deadlines_ms = (oldest_ms + share * timeout_ms for share in (QUIET_SHARE, 1, 2))
                due_ms = self.timers.first(due_ms, look_ms, *deadlines_ms)
        self._unavailable = self.late | self.dead
        for peer in sorted(self._queues):
            for window in self._windows[peer]:
                window.shorten_pause()
                for request in window.clear() if peer in self._unavailable else ():
                    request.not_sent(peer)
        standing = self._unavailable, self.quiet, {*filter(self.full, self._queues)}
        if standing != self._standing:
            self._standing = standing
            self.timers.wake_all()
        return SOON if self._queues else due_ms

    def _waits_for_others(self, peer: NodeId, since_ms: float) -> bool:
        """Returns whether a peer with overdue requests is only waiting for other nodes, and so is not late. It must have
        answered something since `since_ms`, and all older requests must be `nested`: the peer has to ask others before it can
        answer.
        """
        sent_ms = self._windows[peer][False].sent_ms
        return self.heard_ms.get(peer, -inf) >= since_ms and all(
            request.nested or sent_ms(request) >= since_ms for request in self._outstanding[peer].values()
        )

    def _oldest_ms(self, peer: NodeId, requests: dict[int, Request]) -> float:
        """Returns the time at which the peer's oldest unanswered request was sent, or infinity if there is none."""
        oldest = next(iter(requests.values()), None)
        return inf if oldest is None else self._windows[peer][oldest.nested].sent_ms(oldest)
