"""Checks the passwords of clients (P3).

Each line of `--password-file` is a valid password, or its argon2 hash (`ringwise password` makes one). So clients can change to a
new password one by one. The same holds for `--admin-password-file`, whose passwords may do more
(server/connection/admin_only.py).

A password that was right is remembered as a digest, under a key that only this process has. Later
connections and HTTP requests with it cost microseconds.

Each other password costs a hash. One thread computes these, and pauses after each wrong password. Few checks may wait for it, and
fewer of one address, so that a stranger leaves room for others.
"""

from __future__ import annotations

import hmac
import secrets
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from hashlib import blake2b

from argon2 import PasswordHasher, Type
from argon2.exceptions import InvalidHashError, VerificationError
from argon2.low_level import hash_secret_raw

from ringwise.runtime import log
from ringwise.runtime.settings import HASH_PREFIX, PASSWORD_BYTES_MAX, StartError
from ringwise.runtime.worker import ThreadWorker
from ringwise.server.access.rights import ADMIN_USER, DEFAULT_USER
from ringwise.server.connection.clients import WRONG_PASSWORD

CHECKS_MAX = 32  # that wait for the thread; the last of them waits for some seconds
CHECKS_OF_ADDRESS_MAX = 4
PAUSE_S = 0.1  # after a wrong password, so that all strangers together have ten guesses a second
# OWASP's second choice for argon2id: 19 MiB, and some 20 ms of one processor. The first takes more memory, which is for data.
HASHER = PasswordHasher(time_cost=2, memory_cost=19 * 1024, parallelism=1)

BUSY = "TRYAGAIN too many passwords are being checked; try again in some seconds"


def peer_key(line: str) -> bytes:
    """Derives from a line of the password file the key with which a peer proves that it knows the line. It uses argon2, so
    that guessing is slow.
    """
    return hash_secret_raw(
        line.encode(), b"ringwise members", HASHER.time_cost, HASHER.memory_cost, HASHER.parallelism, 32, Type.ID
    )


class Passwords:
    """Checks the passwords of applications and of admins. `worker` has one thread, and no other work."""

    def __init__(self, lines: list[str], worker: ThreadWorker, admin_lines: Sequence[str] = ()) -> None:
        self._wrong_passwords = log.LimitedWarning("wrong_password")
        self._worker = worker
        self._digest_key = secrets.token_bytes(32)
        self.set_hashes(lines, admin_lines)
        self.set_digests(lines, admin_lines)
        # The callbacks of each check, by digest: a thousand clients that reconnect at once need one check.
        self._checks: dict[bytes, list[Callable[[str], None]]] = {}
        self._checks_of_host: Counter[str] = Counter()
        self._closed = False

    def set_hashes(self, lines: list[str], admin_lines: Sequence[str] = ()) -> None:
        """Replaces the argon2 hashes, as the first half of a change of the passwords. It is slow, so call it in the worker's
        thread. Raises StartError if a line is a malformed hash.
        """
        hashes = [line if line.startswith(HASH_PREFIX) else HASHER.hash(line) for line in (*admin_lines, *lines)]
        try:
            for hash_ in hashes:
                HASHER.check_needs_rehash(hash_)
        except InvalidHashError as error:
            raise StartError("a line of a password file begins like an argon2 hash, but is none") from error
        self._hashes = [(hash_, number < len(admin_lines)) for number, hash_ in enumerate(hashes)]

    def set_digests(self, lines: list[str], admin_lines: Sequence[str] = ()) -> None:
        """Forgets the remembered passwords, except the plain ones in these lines. This is the second half of a change of the
        passwords. Call it on the event loop after `set_hashes`, when the checks against the old hashes have ended.
        """
        self._admin_digests, others = (
            [self._digest(line.encode()) for line in each if not line.startswith(HASH_PREFIX)]
            for each in (admin_lines, lines)
        )
        self._right_digests = self._admin_digests + others

    def is_admin(self, password: bytes) -> bool:
        """Returns whether the password is an admin's. It is reliable only for a password that `check` has just accepted."""
        digest = self._digest(password)
        return any(hmac.compare_digest(digest, each) for each in self._admin_digests)

    def check(self, user: bytes, password: bytes, address: str, done: Callable[[str], None]) -> None:
        """Calls `done`, now or in a later turn, with "" if user and password are right, and else with an error reply. The reply
        is BUSY if too many checks are waiting, in all or from the host in the client's `address`.
        """
        if user == ADMIN_USER:
            self.check(
                DEFAULT_USER,
                password,
                address,
                lambda error: done(error or ("" if self.is_admin(password) else WRONG_PASSWORD)),
            )
            return
        if user != DEFAULT_USER or len(password) > PASSWORD_BYTES_MAX:
            done(WRONG_PASSWORD)
            return
        digest = self._digest(password)
        host = address.rpartition(":")[0]
        if any(hmac.compare_digest(digest, right) for right in self._right_digests):
            done("")
        elif digest in self._checks:
            self._checks[digest].append(done)
        elif len(self._checks) >= CHECKS_MAX or self._checks_of_host[host] >= CHECKS_OF_ADDRESS_MAX:
            done(BUSY)
        else:
            self._checks[digest] = [done]
            self._checks_of_host[host] += 1
            self._worker.submit(partial(self._verify, password), partial(self._finish, digest, address))

    async def close(self) -> None:
        """Ends the thread that verifies passwords. The checks that still wait for it fail."""
        self._closed = True
        await self._worker.close()

    def _digest(self, password: bytes) -> bytes:
        return blake2b(password, key=self._digest_key, digest_size=32).digest()

    def _verify(self, password: bytes) -> bool | None:
        """Returns True for an admin's password, False for an application's, and None for a wrong one. It runs in the worker."""
        for hash_, is_admin in self._hashes:
            if self._closed:
                return None
            with suppress(VerificationError):
                HASHER.verify(hash_, password)
                return is_admin
        if not self._closed:
            time.sleep(PAUSE_S)
        return None

    def _finish(self, digest: bytes, address: str, result: bool | BaseException | None) -> None:
        if isinstance(result, BaseException):
            raise result
        host = address.rpartition(":")[0]
        self._checks_of_host[host] -= 1
        if not self._checks_of_host[host]:
            del self._checks_of_host[host]
        if result:
            self._admin_digests.append(digest)
        if result is not None:
            self._right_digests.append(digest)
        else:
            self._wrong_passwords.log(client=address)
        for done in self._checks.pop(digest):
            done(WRONG_PASSWORD if result is None else "")
