"""Lets two peers authenticate each other."""

from __future__ import annotations

from ringwise.runtime.peer_authentication import Authenticator


def introduce(dialler: Authenticator, acceptor: Authenticator, size: int = 10_000) -> None:
    """Carries bytes between two ends, `size` at a time, until neither has more to send."""
    while there := dialler.data_to_send():
        for at in range(0, len(there), size):
            acceptor.receive(there[at : at + size])
        back = acceptor.data_to_send()
        for at in range(0, len(back), size):
            dialler.receive(back[at : at + size])
