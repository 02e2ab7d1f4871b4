"""Limits the unanswered commands of a connection, by the size of its replies and the time that they take (B3)."""

from __future__ import annotations

from ringwise.server.node_interface import Node

# A connection may have as many unanswered commands as keep a pipeline busy. It has few until its replies have proved small,
# since 1,000 requests of 20 bytes may ask for 1,000 values of a megabyte.
WINDOW_MIN = 32
WINDOW_MAX = 1024
# Before AUTH the window has no room, so each request goes through the backlog. Other connections pay nothing for that check.
WINDOW_SHUT = -1
# Each unanswered read may hold a large value. So a connection has only so many bytes of them, by the size of its last replies.
# Until it has had some, the nth busy connection gets `WINDOW_MIN / n²` reads, which add up to less than twice as many.
READS_MIN = 1
READ_BYTES_MAX = 1024 * 1024
FLUSH_BYTES_HIGH = 1024 * 1024
# If a round takes more than this share of the request timeout, the window shrinks. No deadline runs in the backlog.
ROUND_SHARE_HIGH = 0.25


class Window:
    """Limits the unanswered commands (`size`) and reads (`reads_max`) of one connection. The size is adjusted once in each
    *round*, which lasts until a command that has left the backlog during the round is answered.
    """

    __slots__ = ("_lacks_reads", "_node", "_round_began_ms", "_round_commands", "reads_max", "size")

    def __init__(self, node: Node) -> None:
        self._node = node
        self.size = WINDOW_SHUT
        self.reads_max = READS_MIN
        self._lacks_reads = False  # A read waits for earlier ones.
        self._round_began_ms = 0.0
        self._round_commands = 0

    def restart(self, is_authenticated: bool) -> None:
        self.size = WINDOW_MIN if is_authenticated else WINDOW_SHUT

    def may_read(self, reads: int, busy_connections: int) -> bool:
        """Returns whether one more read may begin. A refusal is remembered, so that `fit` can raise the limit."""
        self._lacks_reads = reads >= self.reads_max and reads * busy_connections**2 >= WINDOW_MIN
        return not self._lacks_reads

    def begin_round(self) -> None:
        self._round_began_ms = self._node.now.now_ms
        self._round_commands = 0

    def count(self, commands: int) -> None:
        self._round_commands += commands

    def note_large_reply(self, size_bytes: int) -> None:
        self.reads_max = max(READS_MIN, READ_BYTES_MAX // max(1, size_bytes))

    def note_piece(self) -> None:
        """Shrinks the window and the limit of reads to their minimum, because a reply is so long that it is sent in pieces."""
        self.size = min(self.size, WINDOW_MIN)
        self.reads_max = READS_MIN

    def fit(self, flushed: bytes, unanswered: int, has_large_replies: bool) -> None:
        """Adjusts `size` and `reads_max` after replies were written to the socket. Large replies shrink the window, and so
        does a slow round. A quick round widens it, and small replies allow more reads.
        """
        are_small = 0 < 4 * len(flushed) <= FLUSH_BYTES_HIGH and not has_large_replies
        if self._lacks_reads and are_small and flushed[:1] != b"-":  # An error says nothing about the size of a value.
            self.reads_max = min(4 * self.reads_max, 4 * WINDOW_MAX)
            self._lacks_reads = False
        if len(flushed) > FLUSH_BYTES_HIGH:
            self.size = max(WINDOW_MIN, self.size // 4)
        elif self.size != WINDOW_SHUT and unanswered < self._round_commands:
            share = (self._node.now.now_ms - self._round_began_ms) / self._node.config.request_timeout_ms
            self.begin_round()
            if share > ROUND_SHARE_HIGH:
                self.size = max(WINDOW_MIN, self.size // 2)
            elif 2 * share < ROUND_SHARE_HIGH:
                self.size = min(WINDOW_MAX, 2 * self.size)
