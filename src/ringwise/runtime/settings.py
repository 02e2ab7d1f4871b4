"""The settings of a node. Each is an option of `ringwise serve`, a key of its TOML file, and a variable."""

from __future__ import annotations

import os
from codecs import BOM_UTF8
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from ringwise.runtime import log
from ringwise.runtime.control_groups import cgroup_limits as cgroup_limits
from ringwise.runtime.text_files import BYTE_ORDER_MARK, NoText, text_of
from ringwise.server.connection.idleness import KEEPALIVE_S

SYNC_MODES = ("periodic", "batch", "off")
MEMBERSHIPS = ("local", "lan", "wan")  # core/gossip/presets.py
MEBIBYTE = 1024 * 1024

PASSWORDS_MAX = 8  # lines of a password file; a wrong password is compared with each
PASSWORD_BYTES_MAX = 1024
HASH_PREFIX = "$argon2"  # such a line is the hash of a password

VARIABLE_PREFIX = "RINGWISE_SERVE"  # RINGWISE_PORT and its kin belong to the commands that ask a node

CLIENT_PORT = 7379
HTTP_PORT = 8379
PEER_PORT = 9379
CLUSTER_PORT = 10379  # by default, that of every node is as far above its client port


class StartError(Exception):
    """A node or cluster cannot start. The message is one line, and says what the user can do."""

    code = 1  # exit code of the process


@dataclass(frozen=True)
class Settings:
    data_dir: Path
    name: str = ""  # empty: the name in the data directory, or else the next free name of the cluster
    host: str = "127.0.0.1"  # It may be a list with commas (`hosts_in`).
    port: int = CLIENT_PORT
    http_port: int = HTTP_PORT
    peer_port: int = PEER_PORT
    cluster_port: int = CLUSTER_PORT
    join: tuple[str, int] | None = None  # the first seed
    password_file: Path | None = None
    tls_cert: Path | None = None
    tls_key: Path | None = None
    tls_ca: Path | None = None
    insecure: bool = False  # serves other machines without a password
    sync: Literal["periodic", "batch", "off"] | None = None  # None: `batch`, but `periodic` for `memory` buckets
    level: str = ""  # empty: it depends on the number of data centres
    replicas: int = 3
    weight: float = 1.0
    rack: str = ""
    datacenter: str = ""
    wan_port_offset: int = 0  # `ringwise dev`: members in other data centres are reached so far above their peer ports
    expect: int = 1
    membership: Literal["local", "lan", "wan"] = "lan"
    memtable_mb: int = 256
    cache_mb: int = 256
    reserve_mb: int | None = None  # None: a share of the file system (S12)
    hints_max: int = 1_000_000
    repair_interval_s: int = 10
    key_bytes_max: int | None = None  # these two have their defaults in NodeConfig
    value_bytes_max: int | None = None
    collection_bytes_max: int = 0  # 0: none is given
    multi: bool = True  # MULTI is served
    debug_commands: bool = False  # DEBUG SLEEP is served, for tests of clients
    stop_with_stdin: bool = False  # the node ends with its stdin, so that it does not outlive its supervisor
    # With `--processes`: this node shares `port` and `http_port` with others of its host, and this HTTP port is its own.
    own_http_port: int | None = None
    process_count: int = 1  # with `--processes`: for how many nodes this one votes when a cluster is founded
    more_seeds: tuple[tuple[str, int], ...] = ()
    advertise: tuple[str, int | None] | None = None  # host and peer port, as the other nodes reach them
    advertise_clients: tuple[str, int | None] | None = None  # host and port, as clients reach them
    advertise_http_port: int | None = None
    advertise_cluster_port: int | None = None
    admin_password_file: Path | None = None
    standalone: bool = False  # the ordinary port says that it is a single server
    hide_cluster: bool = False  # The ordinary port answers all probes for cluster mode as a single Redis does.
    redirects: bool = True  # the cluster port may answer MOVED
    script_ms_max: int = 5_000
    allow_host: tuple[str, ...] = ()  # further names of the HTTP port, if there is no password
    sentinel_port: int = 0  # 0: none
    idle_at_end: bool = False  # a node that is no member any more waits for a signal before it exits
    expects_rack: bool = False  # The command line has `--rack` with an empty value.
    undo_minutes: int = 360  # for so long, flushed and dropped buckets are kept (S13)
    heal_after_s: int | None = None  # The node gives its cluster this delay of healing; 0 turns that off.
    tcp_keepalive_s: int = KEEPALIVE_S  # 0: silent clients are not probed
    idle_timeout_s: int = 0  # 0: idle clients are not closed

    @property
    def seeds(self) -> tuple[tuple[str, int], ...]:
        return (self.join, *self.more_seeds) if self.join else self.more_seeds

    @property
    def shares_ports(self) -> bool:
        return self.own_http_port is not None


def hosts_in(host: str) -> list[str]:
    """Returns the addresses and names in the value of `--host`. The node listens on all, and its peers use the first."""
    return [each.strip() for each in host.split(",")]


def password_lines(file: Path, option: str = "--password-file") -> list[str]:
    """Returns the passwords and hashes in a file. Raises StartError, naming `option`, if the file is unreadable, has no password
    or too many, or a password is too long.
    """
    try:
        data = file.read_bytes()
        lines = text_of(data).splitlines()
    except OSError as error:
        raise StartError(f"{option} {file}: {error.strerror}") from error
    except NoText as error:
        raise StartError(f"{option} {file} {error}") from error
    for number, line in enumerate(lines, 1):
        if line.lstrip().startswith("#"):  # The log must not have its text, which may be a real password.
            message = "this line looks like a comment, but is a valid password; delete it if it is a comment"
            log.warning("password_like_comment", file=file, line=number, message=message)
    lines = [line.strip() if line.strip().startswith(HASH_PREFIX) else line for line in lines if line.strip()]
    if any(line != line.strip() for line in lines):
        log.warning("password_has_spaces", file=file, message="a space at either end of a line is part of the password")
    if not 0 < len(lines) <= PASSWORDS_MAX:
        raise StartError(f"{option} {file} has {len(lines)} lines; it takes 1 to {PASSWORDS_MAX}, a password each")
    if any(len(line.encode()) > PASSWORD_BYTES_MAX for line in lines):
        raise StartError(f"{option} {file}: a password has at most {PASSWORD_BYTES_MAX} bytes")
    if data.startswith(BOM_UTF8) and len(lines) < PASSWORDS_MAX and not lines[0].startswith(HASH_PREFIX):
        lines.append(BYTE_ORDER_MARK + lines[0])  # as clients that use `head -n 1` read it
    return lines


def machine_memory_mb() -> int:
    """Returns the memory of this machine in MiB, or the limit of its container if that is less."""
    return min([os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES"), *cgroup_limits()]) // MEBIBYTE


def block_cache_mb(cache_mb: int) -> int:
    """Returns the size in MiB of RocksDB's block cache, which comes on top of the record cache of `cache_mb`."""
    return max(8, cache_mb // 4)


def default_memtable_mb() -> int:
    """Returns the default size of the memtable in MiB, which grows with the machine's memory. A large memtable is flushed
    less often, but its log must be replayed within seconds.
    """
    return min(512, max(16, machine_memory_mb() // 32))


def default_cache_mb() -> int:
    """Returns the default size of the record cache in MiB. Three nodes on one machine then leave most of its memory free."""
    return max(16, machine_memory_mb() // 16)
