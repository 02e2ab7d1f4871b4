"""TLS for clients, HTTP and peer links, all from one certificate.

Clients check the certificate of the node, and show a password. Peers check that the certificate of the other is of the same
authority. They ignore the names in it, because members may move, and the Hello says which member it is. Peers then
prove a password, if both have named PROOFS_PROTOCOL in the handshake, which 0.9.0 does not.

New files on disk are used within a minute, without a restart. They get new contexts, because OpenSSL only adds to a context: it
would keep each authority, and a certificate for each type of key.
"""

from __future__ import annotations

import hashlib
import re
import ssl
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from ringwise.core.status_conditions import Conditions
from ringwise.runtime import log
from ringwise.runtime.peer_authentication import NotAMember
from ringwise.runtime.settings import StartError

RECORD_BYTES_MAX = 16 * 1024  # of plaintext, by the protocol
WARNING_TIME = timedelta(days=14)  # before a certificate expires
PROOFS_PROTOCOL = "ringwise-proofs"  # for ALPN
_PEM_BODY = re.compile(rb"CERTIFICATE-----([^-]+)-----END")


class TlsSocket(ssl.SSLSocket):
    """A TLS socket that behaves like a plain non-blocking socket, for server.py."""

    def recv(self, size: int = RECORD_BYTES_MAX, flags: int = 0) -> bytes:
        """Returns the decrypted data that have arrived, or raises BlockingIOError. It reads whole TLS records, and so may return
        one record more than `size`. Otherwise data would stay in this object, where no selector sees them.
        """
        parts: list[bytes] = []
        try:
            while size > 0:
                part = super().recv(RECORD_BYTES_MAX)
                parts.append(part)
                if len(part) < RECORD_BYTES_MAX:
                    break
                size -= len(part)
        except ssl.SSLWantReadError, ssl.SSLWantWriteError:
            if not parts:
                raise BlockingIOError from None
        return b"".join(parts)

    def send(self, data: bytes, flags: int = 0) -> int:  # type: ignore[override]  # the server sends only bytes
        """Sends data, and returns the number of bytes sent. After BlockingIOError, the next call must begin with the same
        bytes.
        """
        try:
            return super().send(data)
        except ssl.SSLWantReadError, ssl.SSLWantWriteError:
            raise BlockingIOError from None

    def close(self) -> None:
        """Closes the socket, if possible after TLS's closing alert, which tells the client that it has got everything."""
        with suppress(OSError, ValueError):
            self.unwrap()
        super().close()


class TlsAuthenticator:
    """The `Authenticator` that runs TLS on a peer link, with buffers in memory. `certificate` is this node's own, in DER."""

    def __init__(self, context: ssl.SSLContext, *, dials: bool, name: str | None = None, certificate: bytes = b""):
        self.authenticated = False
        self.binding = b""
        self._certificate = certificate
        self._input = ssl.MemoryBIO()
        self._output = ssl.MemoryBIO()
        self._object = context.wrap_bio(self._input, self._output, server_side=not dials, server_hostname=name)
        if dials:
            self.receive(b"")

    def receive(self, data: bytes) -> bytes:
        self._input.write(data)
        parts: list[bytes] = []
        try:
            if not self.authenticated:
                self._object.do_handshake()
                self.authenticated = True
                if self._object.selected_alpn_protocol() == PROOFS_PROTOCOL:
                    own, other = self._certificate, self.peer_certificate()
                    self.binding = hashlib.sha256(other + own if self._object.server_side else own + other).digest()
            while part := self._object.read(RECORD_BYTES_MAX):
                parts.append(part)
        except ssl.SSLWantReadError, ssl.SSLZeroReturnError:
            pass
        except ssl.SSLError as error:
            raise NotAMember(reason_of(error)) from error
        return b"".join(parts)

    def wrap(self, frames: bytes) -> bytes:
        unsent = memoryview(frames)
        while unsent:
            unsent = unsent[self._object.write(unsent) :]
        return self._output.read()

    def data_to_send(self) -> bytes:
        return self._output.read()

    def peer_certificate(self) -> bytes:
        """Returns the peer's certificate in DER. Call it after the handshake."""
        certificate = self._object.getpeercert(binary_form=True)
        assert certificate is not None
        return certificate

    def peer_certificate_expires(self) -> datetime:
        """Returns the time at which the peer's certificate expires. Call it after the handshake."""
        certificate = self._object.getpeercert()
        assert certificate is not None
        return datetime.fromtimestamp(ssl.cert_time_to_seconds(str(certificate["notAfter"])), UTC)

    def peer_certificate_names(self) -> list[str]:
        """Returns the host names and IP addresses for which the peer's certificate is valid. Call it after the handshake."""
        certificate: Any = self._object.getpeercert()
        return [name for kind, name in certificate.get("subjectAltName", ()) if kind in ("DNS", "IP Address")]


class _Contexts:
    """The TLS contexts for clients and peers, built from one version of the certificate files."""

    def __init__(self, certificate: Path, key: Path, authority: Path) -> None:
        """Loads the files, and tries a handshake. Raises StartError if they are unusable, or members would refuse them."""
        self.clients = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.clients.sslsocket_class = TlsSocket
        # Otherwise OpenSSL 3 sends no replies to a client that has shut its sending side.
        self.clients.options |= getattr(ssl, "OP_IGNORE_UNEXPECTED_EOF", 0)
        self._accepting = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._accepting.verify_mode = ssl.CERT_REQUIRED
        self._dialling = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._dialling.check_hostname = False
        self._checking_names = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        for context in (self.clients, self._accepting):
            context.options |= ssl.OP_NO_RENEGOTIATION
        for context in (self._accepting, self._dialling):
            context.set_alpn_protocols([PROOFS_PROTOCOL])
        try:
            for context in (self.clients, self._accepting, self._dialling):
                context.load_cert_chain(certificate, key, password=lambda: b"")  # never asks on the terminal
            for context in (self._accepting, self._dialling, self._checking_names):
                context.load_verify_locations(authority)
            # `get_ca_certs` would leave out a self-signed certificate that is trusted directly.
            self.authorities = {b"".join(body.split()) for body in _PEM_BODY.findall(authority.read_bytes())}
        except ssl.SSLError as error:
            raise StartError(
                f"--tls-cert {certificate}, --tls-key {key}, --tls-ca {authority} do not fit together, or are no PEM files: "
                f"{reason_of(error)}"
            ) from error
        except OSError as error:
            missing = next((file for file in (certificate, key, authority) if not file.is_file()), certificate)
            raise StartError(f"cannot read {missing}: {error.strerror}") from error
        self._refusals: dict[str, str] = {}
        self._certificate = b""
        try:
            acceptor = self.authenticator(False)
            _shake_hands(self.authenticator(True), acceptor)
            self._certificate = acceptor.peer_certificate()
            self.expires = acceptor.peer_certificate_expires()
            self.names = acceptor.peer_certificate_names()
        except NotAMember as refusal:
            raise StartError(f"other members would refuse the certificate {certificate}: {refusal}") from refusal

    def authenticator(self, dials: bool) -> TlsAuthenticator:
        return TlsAuthenticator(
            self._dialling if dials else self._accepting, dials=dials, certificate=self._certificate
        )

    def refusal_as(self, host: str) -> str:
        """Returns why a client that dials this host would refuse the certificate, or "". The answer is cached, so it does not
        change when the certificate expires.
        """
        if host not in self._refusals:
            try:
                client = TlsAuthenticator(self._checking_names, dials=True, name=host)
                _shake_hands(client, TlsAuthenticator(self.clients, dials=False))
                self._refusals[host] = ""
            except NotAMember as refusal:
                self._refusals[host] = str(refusal)
        return self._refusals[host]


class _ListenerContext(ssl.SSLContext):
    """A TLS context that delegates each new connection to the `current` context. So certificates can be renewed, although a
    listener of the event loop cannot change its context.
    """

    current: ssl.SSLContext

    def wrap_socket(self, *arguments: Any, **options: Any) -> ssl.SSLSocket:
        return self.current.wrap_socket(*arguments, **options)

    def wrap_bio(self, *arguments: Any, **options: Any) -> ssl.SSLObject:
        return self.current.wrap_bio(*arguments, **options)


class Certificates:
    """The certificate of this node, its key, and the authorities of the cluster. `clients` is the TLS context for clients."""

    def __init__(self, certificate: Path, key: Path, authority: Path) -> None:
        """Reads the files; raises StartError if they are unusable, or other members would refuse the certificate."""
        self._files = (certificate, key, authority)
        self.clients = _ListenerContext(ssl.PROTOCOL_TLS_SERVER)
        self._host: str | None = None
        contents = self._read_files()
        self._use(_Contexts(*self._files), contents)

    def authenticator(self, dials: bool) -> TlsAuthenticator:
        return self._contexts.authenticator(dials)

    def refresh(self, conditions: Conditions) -> bool:
        """Loads changed files, and warns if they are unusable or the certificate expires soon. Returns whether an authority was
        removed, in which case the linked peers have to authenticate again.
        """
        contents = self._read_files()
        authorities = self._contexts.authorities
        try:
            if contents != self._contents:
                self._renew(contents)
            conditions.clear("certificate_unusable")
        except StartError as error:  # the files may be half-written; the old ones stay in use
            conditions.set("certificate_unusable", str(error), "put a certificate there that fits, with its key")
        if self._contexts.expires - datetime.now(UTC) < WARNING_TIME:
            conditions.set(
                "certificate_expires",
                f"the certificate {self._files[0]} is valid until {self._contexts.expires:%Y-%m-%d %H:%M} UTC",
                "put a new one in its place, with its key; the node uses it within a minute",
            )
        else:
            conditions.clear("certificate_expires")
        return not authorities <= self._contexts.authorities

    def check_name(self, host: str) -> None:
        """Logs a warning, now and at each renewal, if the certificate is not valid for `host`, the name that clients dial."""
        self._host = host
        if reason := self._contexts.refusal_as(host):
            log.warning("certificate_lacks_name", host=host, reason=reason, action="clients that check names refuse it")

    def _renew(self, contents: list[bytes]) -> None:
        """Uses the changed certificate files for new connections. Raises StartError if they are unusable, or if the new
        certificate is not valid for the host name that clients use.
        """
        contexts = _Contexts(*self._files)
        if self._host is not None and contexts.refusal_as(self._host):
            # If the present one lacks the host, too, clients may come by another of its names.
            present = self._contexts
            needed = present.names if present.refusal_as(self._host) else [self._host]
            if needed and all(map(contexts.refusal_as, (name.replace("*", "any") for name in needed))):
                raise StartError(
                    f"the new certificate {self._files[0]} is for {', '.join(contexts.names) or 'no host'}, "
                    f"not for {' or '.join(needed)}, so clients would refuse this node"
                )
        self._use(contexts, contents)
        log.info("certificate_renewed", until=contexts.expires)
        if self._host is not None:
            self.check_name(self._host)

    def _use(self, contexts: _Contexts, contents: list[bytes]) -> None:
        self._contexts = contexts
        self.clients.current = contexts.clients
        self._contents = contents

    def _read_files(self) -> list[bytes]:
        """Returns the contents of the files, or [] if any is unreadable. Their times would not do: a copy may keep an old one."""
        with suppress(OSError):
            return [file.read_bytes() for file in self._files]
        return []


def _shake_hands(dialler: TlsAuthenticator, acceptor: TlsAuthenticator) -> None:
    """Runs a TLS handshake between two authenticators in memory. Raises NotAMember if either refuses the other."""
    while not (dialler.authenticated and acceptor.authenticated):
        acceptor.receive(dialler.data_to_send())
        dialler.receive(acceptor.data_to_send())


def reason_of(error: ssl.SSLError) -> str:
    """Returns a short explanation of an OpenSSL error, in words for an operator."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate does not pass: {error.verify_message}"
    reason = (error.reason or str(error)).replace("_", " ").lower()
    if reason in ("wrong version number", "http request", "unexpected message", "packet length too long"):
        return "it does not speak TLS"
    if reason == "peer did not return a certificate":
        return "it shows no certificate"
    if "alert" in reason:
        return f"it refuses this node's certificate: {reason.partition('alert ')[2]}"
    return reason
