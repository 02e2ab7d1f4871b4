"""The user of a connection, and its rights (P3, P5). access/login.py checks the passwords."""

from __future__ import annotations

from ringwise.core.cluster.document import Document
from ringwise.server.access.rights import DEFAULT_USER, OF_ADMIN, OF_NOBODY, Rights, default_rights, rights_of


class Login:
    """The user of one connection. If the node has no admin password, every client is an admin."""

    __slots__ = (
        "_came_early",
        "_needs_admin_password",
        "authenticated",
        "is_admin",
        "is_checking",
        "rights",
        "unauthenticated_bytes",
        "was_admin",
    )

    def __init__(self, needs_admin_password: bool) -> None:
        self._needs_admin_password = needs_admin_password
        self.is_checking = False  # Its password is being checked.
        self.was_admin = False  # It has logged in as an admin at some time.
        self.reset(None, authenticated=False)

    def reset(self, document: Document | None, authenticated: bool) -> None:
        """Gives the connection the rights of the default user."""
        self.rights = default_rights(document)
        self._came_early = document is None  # The rights of that user are not known yet.
        self.authenticated = authenticated
        self.is_admin = not self._needs_admin_password
        self.unauthenticated_bytes = 0

    def accept(self, rights: Rights) -> None:
        """Notes that the client has sent the right password of a user."""
        self.rights = rights
        self.authenticated = True
        self._came_early = False
        self.is_admin = not self._needs_admin_password or self.has_admin_password
        self.was_admin |= self.is_admin

    def follow(self, document: Document | None, needs_no_login: bool) -> bool:
        """Reloads the user's rights, and returns whether they have changed. The connection loses all rights (`OF_NOBODY`) if its
        user is removed, or if it was let in before the document was known and turns out to need a password.
        """
        before = self.rights
        rights = before if self.has_admin_password else rights_of(document, before.name)
        is_removed = rights is None or (rights.since != before.since and before.name != DEFAULT_USER)
        lacks_login = self._came_early and self.authenticated and not needs_no_login
        self._came_early = self._came_early and document is None
        if rights is before and not lacks_login:
            return False
        self.rights = OF_NOBODY if rights is None or is_removed or lacks_login else rights
        return True

    def set_checking(self, is_checking: bool) -> None:
        self.is_checking = is_checking

    def count_unauthenticated(self, size_bytes: int) -> None:
        self.unauthenticated_bytes += size_bytes

    @property
    def has_admin_password(self) -> bool:
        return self.rights is OF_ADMIN

    @property
    def visible_user(self) -> bytes | None:
        """Returns the only user whose connections and slow commands this client may see, or None for all users (P5)."""
        return self.rights.name if self.rights.is_confined else None
