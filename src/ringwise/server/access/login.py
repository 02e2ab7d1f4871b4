"""Finds the user of a password, for the Redis ports and for HTTP (P3, P5).

The passwords of `--password-file` are those of the default user, beside any that its rules have. The admin password may always do
everything, so no rule can lock an operator out.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from ringwise.server.access.rights import ADMIN_USER, DEFAULT_USER, OF_ADMIN, Rights, default_rights, rights_of
from ringwise.server.connection.clients import WRONG_PASSWORD, Clients
from ringwise.server.node_interface import Node

NO_USERS = "ERR AUTH was sent, but this node has no users: connect without a password"
WRONG_PAUSE_MS = 100


def log_in(
    node: Node, clients: Clients, user: bytes, password: bytes, address: str, done: Callable[[Rights | str], None]
) -> None:
    """Calls `done`, now or in a later turn, with the user's rights or with the text of the error reply."""
    document = node.topology.document
    passwords = clients.passwords
    rights = rights_of(document, user)
    has_users = document is not None and bool(document.users)
    is_in_files = passwords is not None and user in (DEFAULT_USER, ADMIN_USER)

    def checked(refusal: str) -> None:
        default = default_rights(node.topology.document)
        if not refusal and clients.is_admin_password is not None and clients.is_admin_password(password):
            done(OF_ADMIN)
        else:
            done(refusal or (default if default.account.is_on else WRONG_PASSWORD))

    takes_any_password = rights is not None and rights.is_open and not is_in_files
    if rights is not None and has_users and (rights.has_password(password) or takes_any_password):
        done(rights)
    elif passwords is not None and (is_in_files or not has_users):
        passwords.check(user, password, address, checked)
    elif has_users:
        clients.warn_of_password(client=address)
        node.after(WRONG_PAUSE_MS, partial(done, WRONG_PASSWORD))
    else:
        done(NO_USERS)
