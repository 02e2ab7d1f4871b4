"""The commands and bytes of a node's clients in the last second, for INFO."""

from __future__ import annotations


class Throughput:
    """The rates between the last two samples of the counters, which runtime/server.py takes each second."""

    def __init__(self) -> None:
        self.commands_per_s = 0.0
        self.received_bytes_per_s = 0.0
        self.sent_bytes_per_s = 0.0
        self._commands = 0
        self._received_bytes = 0
        self._sent_bytes = 0

    def sample(self, elapsed_s: float, commands: int, received_bytes: int, sent_bytes: int) -> None:
        """Updates the rates, given the totals since the start of the node. `elapsed_s` is the time since the last sample."""
        self.commands_per_s = (commands - self._commands) / elapsed_s
        self.received_bytes_per_s = (received_bytes - self._received_bytes) / elapsed_s
        self.sent_bytes_per_s = (sent_bytes - self._sent_bytes) / elapsed_s
        self._commands = commands
        self._received_bytes = received_bytes
        self._sent_bytes = sent_bytes
