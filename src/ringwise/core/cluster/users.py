"""The users in the topology document (P5). What their rules mean is known only to server/access/."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from ringwise.core.cluster.document import Document, User
from ringwise.core.cluster.document_changes import ChangeRefused

USERS_MAX = 1_000
RULES_BYTES_MAX = 256 * 1024  # together. Every change of the topology carries them to all members


def with_users(document: Document, rules: Mapping[bytes, tuple[bytes, ...] | None]) -> Document | None:
    """Gives each named user its rules, or deletes it for None. Returns None if nothing changes, and
    refuses too many users or rules.
    """
    users = document.users_by_name.copy()
    for name, each in rules.items():
        if each is None:
            users.pop(name, None)
        else:
            users[name] = User(name, each, users[name].since if name in users else document.epoch + 1)
    if users == document.users_by_name:
        return None
    changed = [users[name] for name in sorted(users)]
    check_users(changed)
    return document.successor(users=changed)


def check_users(users: Sequence[User]) -> None:
    if len(users) > USERS_MAX or sum(len(each.name) + sum(map(len, each.rules)) for each in users) > RULES_BYTES_MAX:
        raise ChangeRefused(
            f"a cluster has at most {USERS_MAX:,} users, with {RULES_BYTES_MAX:,} bytes of rules together"
        )
