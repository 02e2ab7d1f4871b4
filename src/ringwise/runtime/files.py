"""How many files a node may have open, and how many of them clients may use.

A flush, a commit log or a peer link that cannot be opened would stop the node. So clients get only what the node itself does not
need, and further ones are refused.
"""

from __future__ import annotations

import resource
from typing import NamedTuple

from ringwise.runtime.settings import StartError

# Listeners, the commit log, SSTables that are being written, the engine's logs, and two links to each of some twenty members.
OWN_FILES = 80
CLIENTS_MIN = 16
CLIENTS_MAX = 10_000  # as Redis's maxclients
HTTP_MIN = 8
HTTP_MAX = 1_000
ENGINE_MIN = 32
ENGINE_MAX = 1_024


class FileLimits(NamedTuple):
    clients: int
    http: int  # separate, so that `/ready` and `/metrics` answer when Redis clients have used up their part
    engine: int  # SSTables that stay open; the engine opens others when it needs them


def divide_files(limit: int) -> FileLimits:
    """Divides the limit of open files among Redis clients, HTTP and the engine. Raises StartError if it is too low."""
    engine = min(ENGINE_MAX, max(ENGINE_MIN, limit // 8))
    http = min(HTTP_MAX, max(HTTP_MIN, limit // 16))
    clients = min(CLIENTS_MAX, limit - OWN_FILES - engine - http)
    if clients < CLIENTS_MIN:
        needed = OWN_FILES + ENGINE_MIN + HTTP_MIN + CLIENTS_MIN
        raise StartError(f"a node needs at least {needed} open files, and the limit is {limit}: raise 'ulimit -n'")
    return FileLimits(clients, http, engine)


def raise_file_limit() -> int:
    """Raises the process's limit of open files as far as the system allows, and returns the new limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = hard if hard != resource.RLIM_INFINITY else 1 << 20
    while soft != resource.RLIM_INFINITY and wanted > soft:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
            return wanted
        except OSError, ValueError:  # macOS calls the hard limit infinite, and refuses more than kern.maxfilesperproc
            wanted //= 2
    return soft if soft != resource.RLIM_INFINITY else wanted
