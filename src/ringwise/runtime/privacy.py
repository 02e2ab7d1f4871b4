"""Keeps the other users of the machine out of a data directory.

The mode of the directory protects all that is in it, so it does not matter how the engines create their files.
"""

from __future__ import annotations

import stat
from pathlib import Path

from ringwise.runtime import log

_OF_OTHERS = stat.S_IRWXG | stat.S_IRWXO


def make_private(path: Path) -> None:
    """Takes all rights to a directory or file from everybody but its owner. Logs a warning if that is impossible."""
    try:
        mode = path.stat().st_mode
        if not mode & _OF_OTHERS:
            return
        if mode & stat.S_ISVTX:
            reason = "it is meant for all users, as /tmp is"
        else:
            path.chmod(mode & stat.S_IRWXU)
            if not path.stat().st_mode & _OF_OTHERS:
                return
            reason = "its file system ignores modes"
    except OSError as error:
        reason = error.strerror or str(error)
    message = "other users of this machine may be able to read the data: use a directory that this user can give the mode 0700"
    log.warning("not_private", path=path, reason=reason, message=message)
