"""Encryption of gossip datagrams, where the cluster has credentials (P2).

Each node makes a key when it starts, and sends it to its peers in its Hello, over links that are authenticated. Only this node
encrypts with the key, and it numbers its datagrams:

    sender (6 bytes) | number (8) | AES-128-GCM of the payload, bound to sender, number and receiver (+ 16)

So no number is used twice under a key. A receiver drops datagrams that are repeated, too old, or meant for another node, and
those of senders whose key it does not have yet.
"""

from __future__ import annotations

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from ringwise.core.cluster.document import NODE_ID_BYTES
from ringwise.core.peers.messages import NodeId

NUMBER_BYTES = 8
HEAD_BYTES = NODE_ID_BYTES + NUMBER_BYTES
OVERHEAD_BYTES = HEAD_BYTES + 16
KEY_BITS = 128
# Datagrams overtake one another, and most of the numbers between two of them went to other members.
WINDOW = 4_096


class DatagramCipher:
    def __init__(self, node: NodeId) -> None:
        self._node = node
        self._last_number = 0
        self._senders: dict[NodeId, _Sender] = {}
        self.renew()

    def renew(self) -> None:
        """Draws a new key for this node, and rejects the datagrams of each peer until that peer sends a new Hello."""
        self.key = AESGCM.generate_key(KEY_BITS)
        self._cipher = AESGCM(self.key)
        for sender in self._senders.values():
            sender.is_trusted = False

    def add_sender(self, node: NodeId, key: bytes) -> None:
        """Stores the key from a peer's Hello; raises ValueError if it is malformed."""
        sender = self._senders.get(node)
        if sender is None or sender.key != key:  # a second link brings the same key, and must not reset the window
            self._senders[node] = _Sender(key)
        else:
            sender.is_trusted = True

    def encrypt(self, payload: bytes, receiver: NodeId) -> bytes:
        self._last_number += 1
        number = self._last_number.to_bytes(NUMBER_BYTES, "big")
        head = self._node + number
        return head + self._cipher.encrypt(_nonce(number), payload, head + receiver)

    def decrypt(self, datagram: bytes) -> bytes | None:
        """Returns the payload, or None if the datagram is forged, repeated, too old, for another node, or not trusted."""
        head = datagram[:HEAD_BYTES]
        sender = self._senders.get(head[:NODE_ID_BYTES])
        if sender is None or not sender.is_trusted or len(datagram) < OVERHEAD_BYTES:
            return None
        number = head[NODE_ID_BYTES:]
        try:
            payload = sender.cipher.decrypt(_nonce(number), datagram[HEAD_BYTES:], head + self._node)
        except InvalidTag:
            return None
        return payload if sender.accept(int.from_bytes(number, "big")) else None


class _Sender:
    """The key of a peer, and which of its last numbers have arrived."""

    def __init__(self, key: bytes) -> None:
        self.key = key
        self.cipher = AESGCM(key)
        self.is_trusted = True
        self._newest = 0
        self._window = 0  # bit i stands for the number newest - i

    def accept(self, number: int) -> bool:
        """Notes the arrival of a number. Returns False if it has arrived before, or is too old to tell."""
        ahead = number - self._newest
        if ahead > 0:
            self._newest = number
            self._window = (self._window << ahead | 1) & ((1 << WINDOW) - 1) if ahead < WINDOW else 1
            return True
        if -ahead >= WINDOW or self._window >> -ahead & 1:
            return False
        self._window |= 1 << -ahead
        return True


def _nonce(number: bytes) -> bytes:
    return number.rjust(12, b"\0")
