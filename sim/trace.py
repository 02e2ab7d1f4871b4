"""A hash of all events of a simulated history, which shows whether two runs are the same. On request, also lines to read."""

from collections.abc import Callable

from xxhash import xxh3_64

from ringwise.core.peers.messages import Message

LINE_CHARACTERS_MAX = 400


class Trace:
    """Hashes all events of a history, and optionally writes them as lines of text."""

    def __init__(self, now_ms: Callable[[], float], write: Callable[[str], None] | None = None) -> None:
        self._now_ms = now_ms
        self._hash = xxh3_64()
        self._write = write

    def event(self, where: str, text: str, data: bytes = b"") -> None:
        """Adds an event to the hash, and writes its text if tracing is on. `data` are bytes that were sent, and are only
        hashed.
        """
        self._hash.update(f"{self._now_ms():.6f} {where} {text}\n".encode())
        if data:
            self._hash.update(data)
        if self._write is not None and text:
            self._write(f"{self._now_ms():11.3f} {where:10} {text}")

    def message(self, sender: str, receiver: str, message: Message) -> None:
        """Writes a line for a message that has arrived, if tracing is on. Its bytes were already hashed when they were sent."""
        if self._write is not None:
            text = repr(message)
            if len(text) > LINE_CHARACTERS_MAX:
                text = text[:LINE_CHARACTERS_MAX] + "…"
            self._write(f"{self._now_ms():11.3f} {sender + '>' + receiver:10} {text}")

    def digest(self) -> str:
        return self._hash.hexdigest()
