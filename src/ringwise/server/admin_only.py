"""The commands that need the admin password, if the node has one (P3): those that change members or buckets, or handle files."""

from __future__ import annotations

from collections.abc import Sequence

# By command: the first words with which everybody may use it. b"" stands for the command alone.
GUARDED: dict[str, set[bytes]] = {
    "rw.backup": {b"TOPOLOGY"},
    "rw.bucket": {b"LIST", b"SHOW"},
    "rw.compact": set(),
    "rw.job": set(),
    "rw.members": {b"", b"DATACENTERS", b"PLAN", b"STATUS"},
    "rw.replace": {b"", b"STATUS"},
    "rw.restore": set(),
}
NOT_ADMIN = "NOPERM this needs the admin password: log in with it, or give its file to the command with --password-file"


def needs_admin(name: str, arguments: Sequence[bytes]) -> bool:
    """For a command of `GUARDED`."""
    return b"".join(arguments[1:2]).upper() not in GUARDED[name]
