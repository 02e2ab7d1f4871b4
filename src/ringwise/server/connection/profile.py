"""What a client has told about itself, and what it has done last. CLIENT LIST shows both."""

from __future__ import annotations

from ringwise.core.turn_clock import TurnClock


class Profile:
    __slots__ = ("_has_had_info", "came_for_replica", "library", "name", "on_cluster_port", "reads_replicas")

    def __init__(self, on_cluster_port: bool) -> None:
        self.name = b""
        self.library: dict[str, str] = {}  # CLIENT SETINFO has given these.
        self.on_cluster_port = on_cluster_port
        self.reads_replicas = False  # It has sent READONLY.
        self.came_for_replica = False
        self._has_had_info = False

    def reset(self) -> None:
        self.name = b""
        self.reads_replicas = False

    @property
    def library_name(self) -> str:
        return self.library.get("lib-name", "")

    def set_name(self, name: bytes) -> None:
        self.name = name

    def set_reads_replicas(self, reads_replicas: bool) -> None:
        self.reads_replicas = reads_replicas

    def note_came_for_replica(self) -> None:
        """Notes that Sentinel has sent this client to the cluster port as to a replica. It is not in cluster mode then."""
        self.on_cluster_port = False
        self.came_for_replica = True

    def note_info(self) -> bool:
        """Notes an INFO command, and returns whether it is the first one."""
        is_first = not self._has_had_info
        self._has_had_info = True
        return is_first


class Activity:
    """Remembers the last command of a connection. Its times are those of the wall clock."""

    __slots__ = ("_now", "active_ms", "connected_ms", "last_command")

    def __init__(self, now: TurnClock) -> None:
        self._now = now
        self.connected_ms = self.active_ms = now.wall_ms
        self.last_command = b""

    def note(self, command: bytes) -> None:
        """Records the last command of a batch, and marks the connection as active now."""
        # hot path
        self.active_ms = self._now.wall_ms
        self.last_command = command

    def note_command(self, command: bytes) -> None:
        """Records the name of a command before it runs, so that CLIENT LIST and the logs show the command itself."""
        self.last_command = command
