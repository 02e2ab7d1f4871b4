"""The first line of a script, if it names flags."""

from __future__ import annotations

from ringwise.server.errors import CommandError, printable

_FLAGS = {b"no-writes", b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys"}


def flags_of(text: bytes) -> set[bytes] | None:
    """Returns the flags in a first line such as `#!lua flags=no-writes`, or None without `#!`. It may raise CommandError."""
    if text[:2] != b"#!":
        return None
    line, end, _ = text.partition(b"\n")
    if not end:
        raise CommandError("ERR Invalid script shebang")
    engine, *options = line.split()
    if engine != b"#!lua":
        raise CommandError(f"ERR Unexpected engine in script shebang: {printable(engine)}")
    flags: set[bytes] = set()
    for option in options:
        if not option.startswith(b"flags="):
            raise CommandError(f"ERR Unknown lua shebang option: {printable(option)}")
        flags.update(filter(None, option.removeprefix(b"flags=").split(b",")))
    if unknown := flags - _FLAGS:
        raise CommandError(f"ERR Unexpected flag in script shebang: {printable(min(unknown))}")
    return flags
