"""The commands that need the admin password, if the node has one (P3): those that change members, buckets or users,
handle files, or show the commands of others.

`Client.visible_clients` keeps applications away from the connections of admins.
"""

from __future__ import annotations

from collections.abc import Sequence

# Maps each guarded command to the subcommands that everybody may use. b"" stands for the command without arguments.
GUARDED: dict[str, set[bytes]] = {
    "acl": {b"CAT", b"GENPASS", b"HELP", b"WHOAMI"},
    "config": {b"GET"},  # CONFIG SET is open, too, unless it names one of `_SETTINGS`.
    "monitor": set(),
    "rw.backup": {b"TOPOLOGY"},
    "rw.bucket": {b"LIST", b"SHOW", b"USAGE"},
    "rw.compact": set(),
    "rw.job": set(),
    "rw.members": {b"", b"DATACENTERS", b"PLAN", b"STATUS"},
    "rw.replace": {b"", b"STATUS"},
    "rw.restore": set(),
    "rw.undo": set(),
}
_SETTINGS = (b"rw.multi",)  # These settings of CONFIG SET change what the commands of an admin do.
NOT_ADMIN = "NOPERM this needs the admin password: log in with it, or give its file to the command with --password-file"


def needs_admin(name: str, arguments: Sequence[bytes]) -> bool:
    """Returns whether this line needs the admin password. `name` must be a key of `GUARDED`."""
    if b"".join(arguments[1:2]).upper() in GUARDED[name]:
        return False
    return name != "config" or any(setting.lower() in _SETTINGS for setting in arguments[2::2])
