"""Connections that share the state of their node, as real ones do, and that get pushes beside their replies."""

from functools import partial

import hiredis
from tests.server.fake import Connection
from tests.server.racing import Racing, encoded

from ringwise.server.connection.clients import Clients, first_id_of
from ringwise.server.monitoring.slow_log import SlowLog

EVERYTHING = "~* &* +@all"


class Terminal(Connection):
    """Lines are written as in tests/server/racing.py. `received` has replies and pushes in their order."""

    def __init__(self, site, node):
        super().__init__(node, site.clients_of(node))
        self.site, self.received, self.replies, self.pushes = site, [], [], []
        self._later = site.due.setdefault(node.id, [])
        self._reader = hiredis.Reader(encoding="latin-1", replyError=lambda text: f"-{text}", notEnoughData=...)

    def _write(self, data):
        self._reader.feed(data)
        for each in iter(self._reader.gets, ...):
            self.received.append(each)
            (self.pushes if isinstance(each, hiredis.PushNotification) else self.replies).append(each)

    def _close(self):
        if not self.is_closed:
            self.is_closed = True
            self._later.append(self.session.closed)

    def begin(self, line):
        self._later.append(partial(self.session.receive, encoded(line)))

    def all(self, line):
        """The replies to the commands of the line."""
        before = len(self.replies)
        self.begin(line)
        self.site.until(lambda: len(self.replies) > before + line.count(";") or self.is_closed)
        return self.replies[before:]

    def __call__(self, line):
        return self.all(line)[-1]


class SharedCluster(Racing):
    def __init__(self, count=3, seed=0):
        self.clients, self.audit_log = {}, []
        super().__init__(count, seed)
        self.wait(2_000)  # gossip finds all members
        self.admin = self.open()

    def clients_of(self, node):
        def audit(event, **fields):
            self.audit_log.append((event, fields))

        if node not in self.clients:
            slow_log = SlowLog(lambda: self.now_ms)
            self.clients[node] = Clients(first_id=first_id_of(node.id), audit=audit, debug=True, slow_log=slow_log)
        return self.clients[node]

    def step(self, node):
        super().step(node)
        self.clients_of(node).slow_log.next_turn(self.now_ms)

    def open(self, node=None, user="", line=""):
        """The password of each user is its name, behind "pw-"."""
        terminal = Terminal(self, node or self.nodes[0])
        for each in filter(None, (user and f"AUTH {user} pw-{user}", line)):
            replies = terminal.all(each)
            assert not any(str(reply).startswith("-") for reply in replies), replies
        return terminal

    def change(self, line):
        """Returns when all members know of it."""
        reply = self.admin(line)
        assert not str(reply).startswith("-"), reply
        self.until(lambda: len({node.topology.epoch for node in self.nodes}) == 1)
        return reply

    def add_user(self, name, rules=EVERYTHING):
        self.change(f"ACL SETUSER {name} reset on >pw-{name} {rules}")

    def wait(self, ms):
        end_ms = self.now_ms + ms
        self.until(lambda: self.now_ms >= end_ms)
