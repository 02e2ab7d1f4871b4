"""The passwords and certificates of a node, and their renewal while it runs.

SIGHUP reads all files again. Certificates are also looked at every minute. If a file is unusable, what was read last stays in
use, and the operator gets a condition. Clients that are logged in stay so. A peer loses its links if it has proved only
a password or an authority that is gone.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial

from ringwise.core.node import Node
from ringwise.core.status_conditions import Conditions
from ringwise.runtime import log
from ringwise.runtime.passwords import Passwords, peer_key
from ringwise.runtime.peer_authentication import Authenticator, PasswordAuthenticator
from ringwise.runtime.peer_trust import PeerTrust
from ringwise.runtime.peers import Peers
from ringwise.runtime.settings import Settings, StartError, password_lines
from ringwise.runtime.tls import Certificates
from ringwise.runtime.worker import ThreadWorker

CERTIFICATE_CHECK_S = 60.0

_Read = tuple[list[str], list[str], list[bytes]]  # the lines of applications and of admins, and the keys of peers


class Credentials:
    """The passwords and TLS certificates that clients and peers must show, and that this node shows."""

    def __init__(self, settings: Settings, host: str, make_worker: Callable[[], ThreadWorker]) -> None:
        """Reads the files, and raises StartError if any is unusable. The certificate should be valid for `host`."""
        self._files = settings.password_file, settings.admin_password_file
        self._certificates = certificates = _certificates(settings, host)
        self.tls = certificates.clients if certificates is not None else None
        lines, admin_lines = self._lines()
        self._worker = make_worker()
        self.passwords = passwords = Passwords(lines, self._worker, admin_lines) if lines or admin_lines else None
        self.admits_all = not lines  # only admins need a password, if anybody does
        self.is_admin_password = passwords.is_admin if passwords is not None and admin_lines else None
        self._peer_keys = self._keys_of(lines, admin_lines)

    @property
    def authenticator(self) -> Callable[[bool], Authenticator] | None:
        """Returns a function that makes the authenticator for a new link, or None if the node has no credentials. The
        function's argument says whether this node has dialled.
        """
        if self._certificates is not None:
            return self._certificates.authenticator
        return (lambda dials: PasswordAuthenticator(self._peer_keys, dials=dials)) if self._peer_keys else None

    def trust_of(self, node: Node) -> PeerTrust:
        return PeerTrust(node, self._peer_keys, has_tls=self._certificates is not None, admits_all=self.admits_all)

    def watch(self, peers: Peers, conditions: Conditions) -> None:
        """Reloads changed certificates and checks their expiry, at once and again every minute. Does nothing without TLS."""
        if self._certificates is not None:
            self._refresh_certificates(peers, conditions)
            asyncio.get_running_loop().call_later(CERTIFICATE_CHECK_S, self.watch, peers, conditions)

    def reload(self, peers: Peers, conditions: Conditions) -> None:
        log.info("reloading")
        self._refresh_certificates(peers, conditions)
        if self.passwords is not None:
            self._worker.submit(self._read_passwords, partial(self._use_passwords, peers, conditions))

    async def close(self) -> None:
        await (self.passwords or self._worker).close()

    def _refresh_certificates(self, peers: Peers, conditions: Conditions) -> None:
        if self._certificates is not None and self._certificates.refresh(conditions):
            log.info("authority_removed", action="all peers have to prove themselves again")
            peers.distrust()

    def _lines(self) -> tuple[list[str], list[str]]:
        """Returns the lines of the password file and of the admin password file. Raises StartError."""
        file, admin_file = self._files
        admin_lines = password_lines(admin_file, "--admin-password-file") if admin_file is not None else []
        return password_lines(file) if file is not None else [], admin_lines

    def _keys_of(self, lines: list[str], admin_lines: list[str]) -> list[bytes]:
        """Returns the keys with which peers prove that they know a password.

        Without TLS, the keys come from the admin passwords if there are any, because a peer can change the members. With TLS,
        an application lacks the certificate of a peer, so every line counts.
        """
        counted = admin_lines or lines if self._certificates is None else [*admin_lines, *lines]
        return [peer_key(line) for line in counted]

    def _read_passwords(self) -> _Read:
        """Reads the password files and installs their hashes, in the thread of the password checks. Raises StartError."""
        assert self.passwords is not None
        lines, admin_lines = self._lines()
        self.passwords.set_hashes(lines, admin_lines)
        return lines, admin_lines, self._keys_of(lines, admin_lines)

    def _use_passwords(self, peers: Peers, conditions: Conditions, result: _Read | BaseException) -> None:
        if isinstance(result, StartError):
            message = f"{result}; the earlier passwords stay in use"
            conditions.set("passwords_unusable", message, "fix the file, and send the node SIGHUP again")
            return
        if isinstance(result, BaseException):
            raise result
        assert self.passwords is not None
        lines, admin_lines, self._peer_keys = result
        self.passwords.set_digests(lines, admin_lines)
        conditions.clear("passwords_unusable")
        log.info("passwords_reloaded", count=len(lines) + len(admin_lines))
        peers.use_keys(self._peer_keys)


def _certificates(settings: Settings, host: str) -> Certificates | None:
    """Loads the certificates, or returns None without TLS. Raises StartError if a file is missing or unusable."""
    certificate = settings.tls_cert
    key = settings.tls_key
    authority = settings.tls_ca
    if certificate is None and key is None and authority is None:
        return None
    if certificate is None or key is None or authority is None:
        raise StartError(
            "TLS needs all of --tls-cert, --tls-key and --tls-ca; 'ringwise certs DIR' makes them for a trial"
        )
    certificates = Certificates(certificate, key, authority)
    certificates.check_name(host)
    return certificates
