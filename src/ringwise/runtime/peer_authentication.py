"""Proves that both ends of a peer link belong to the cluster, before the first frame (P1).

    TlsAuthenticator        both show a certificate of the same authority; all that follows is encrypted (tls.py)
    PasswordAuthenticator   without TLS: both prove that they know a line of the password file, without sending it
    ProofExchange           inside TLS: both tell which lines they know, and peer_trust.py decides whether that is enough

The node that dials proves itself first. So a stranger that connects to the port gets nothing to guess a password with:

    dialling node                                  accepting node
    PREFIX, nonce d ────────────────────────────▶
            ◀──────────────────────────────────── PREFIX, nonce a
    n, HMAC(line i, "dials", d, a) for n lines ─▶  is one of them right?
            ◀──────────────────────────────────── HMAC(that line, "accepts", d, a)

A password does not protect what follows. An intruder in the network can read it, or take over the connection. Only TLS prevents
that.
"""

from __future__ import annotations

import hmac
import secrets
from collections.abc import Sequence
from typing import Protocol

from ringwise.core.peers.messages import PasswordProofs

PREFIX = b"RINGWISE"  # no frame begins like this, because its length would be too great
NONCE_BYTES = 32
PROOF_BYTES = 32  # SHA-256


class NotAMember(Exception):
    """The peer does not have the cluster's credentials. The message says what is wrong with those that it has."""


class Authenticator(Protocol):
    """Proves, at one end of a peer link, that this node belongs to the cluster, and checks the peer's proof."""

    authenticated: bool  # the peer has proved itself, so frames may be sent
    binding: bytes  # It names both ends if a ProofExchange follows, and is empty otherwise.

    def receive(self, data: bytes) -> bytes:
        """Returns the bytes of frames in `data`, which are none until the peer has proved itself. Raises NotAMember."""
        ...

    def wrap(self, frames: bytes) -> bytes:
        """Returns the bytes to send for these frames, which with TLS are encrypted."""
        ...

    def data_to_send(self) -> bytes:
        """Returns and forgets this node's pending bytes of the handshake. There may be some even after NotAMember."""
        ...


class PasswordAuthenticator:
    """Proves to a peer that this node knows one of `keys`, the lines of the password file, and asks the same of the peer."""

    def __init__(self, keys: Sequence[bytes], *, dials: bool) -> None:
        self.authenticated = False
        self.binding = b""
        self._keys = keys
        self._dials = dials
        self._role, self._peer_role = (b"dials", b"accepts") if dials else (b"accepts", b"dials")
        self._nonce = secrets.token_bytes(NONCE_BYTES)
        self._nonces = b""  # that of the dialling node, then that of the other
        self._input = b""
        self._output = PREFIX + self._nonce

    def receive(self, data: bytes) -> bytes:
        if self.authenticated:
            return data
        self._input += data
        if not self._nonces and self._read_nonce() and self._dials:
            self._output += bytes([len(self._keys)]) + b"".join(self._proof(key, self._role) for key in self._keys)
        if self._nonces:
            self._check_proofs()
        if not self.authenticated:
            return b""
        frames = self._input
        self._input = b""
        return frames

    def wrap(self, frames: bytes) -> bytes:
        return frames

    def data_to_send(self) -> bytes:
        data = self._output
        self._output = b""
        return data

    def _read_nonce(self) -> bool:
        end = len(PREFIX) + NONCE_BYTES
        if self._input[: len(PREFIX)] != PREFIX[: len(self._input)]:
            raise NotAMember("it offers no proof that it knows the cluster's password; is its --password-file missing?")
        if len(self._input) < end:
            return False
        peer_nonce = self._input[len(PREFIX) : end]
        self._input = self._input[end:]
        self._nonces = self._nonce + peer_nonce if self._dials else peer_nonce + self._nonce
        return True

    def _check_proofs(self) -> None:
        """Once all of the peer's proofs have come, sets `authenticated` if any matches a key, or else raises NotAMember."""
        start = 0 if self._dials else 1
        count = 1 if self._dials else self._input[0] if self._input else 0
        end = start + count * PROOF_BYTES
        if not count or len(self._input) < end:
            return
        proofs = [self._input[at : at + PROOF_BYTES] for at in range(start, end, PROOF_BYTES)]
        self._input = self._input[end:]
        for key in self._keys:
            expected = self._proof(key, self._peer_role)
            if any(hmac.compare_digest(expected, proof) for proof in proofs):
                self.authenticated = True
                if not self._dials:
                    self._output += self._proof(key, self._role)
                return
        raise NotAMember("its --password-file has no line in common with this node's")

    def _proof(self, key: bytes, role: bytes) -> bytes:
        return hmac.digest(key, role + self._nonces, "sha256")


class ProofExchange:
    """Finds, at one end of a TLS link, which keys both ends know. It goes on while the link lives, so keys may change.

        dialling node                          accepting node
                ◀───────────────────────────── nonce a
        nonce d, a proof for each key ───────▶
                ◀───────────────────────────── a proof for each key, or none if no key is common

    The proofs cover `binding`, so a stranger between two members cannot pass them on.
    """

    def __init__(self, binding: bytes, *, dials: bool) -> None:
        self._binding = binding
        self._dials = dials
        self._role, self._peer_role = (b"dials", b"accepts") if dials else (b"accepts", b"dials")
        self._nonce = secrets.token_bytes(NONCE_BYTES)
        self._peer_nonce = b""
        self._peer_proofs: list[bytes] | None = None

    @property
    def has_proofs(self) -> bool:
        """Returns whether the peer has told which keys it knows."""
        return self._peer_proofs is not None

    @property
    def has_sent_proofs(self) -> bool:
        """Returns whether this end has told which keys it knows, as it does when the peer's nonce comes."""
        return bool(self._peer_nonce)

    def receive(self, message: PasswordProofs) -> bool:
        """Takes a message of the peer, and returns whether the peer waits for an answer."""
        is_only_nonce = self._dials and not self._peer_nonce
        self._peer_nonce = self._peer_nonce or message.nonce
        if not is_only_nonce:
            self._peer_proofs = message.proofs
        return is_only_nonce or not self._dials

    def message(self, keys: Sequence[bytes]) -> PasswordProofs:
        """Returns the next message for the peer: this end's nonce, and a proof for each key. The accepting end leaves the
        proofs out until the peer has proved one of the keys.
        """
        shown = keys if self._dials or self.common(keys) else ()
        return PasswordProofs(self._nonce, [self._proof(key, self._role) for key in shown])

    def common(self, keys: Sequence[bytes]) -> frozenset[bytes]:
        """Returns those of the keys that the peer has proved."""
        expected = {key: self._proof(key, self._peer_role) for key in keys}
        proofs = self._peer_proofs or ()
        return frozenset(key for key in keys if any(hmac.compare_digest(expected[key], each) for each in proofs))

    def _proof(self, key: bytes, role: bytes) -> bytes:
        nonces = self._nonce + self._peer_nonce if self._dials else self._peer_nonce + self._nonce
        return hmac.digest(key, b"tls " + role + self._binding + nonces, "sha256")
