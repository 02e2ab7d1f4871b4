"""A disk that loses data: the bytes that a process wrote, those that are durable, and what a crash leaves of the others (S3).

- **The process dies:** all bytes that `append` took are kept, because the system has them. `crash_at_append` ends the process
  in the middle of an append, which keeps a prefix of it.
- **The power fails:** synced bytes are kept. Of the rest of each file, a prefix is left. It may end inside an entry, and zeros or
  noise may follow it, as from blocks that were allocated but not written.

`replace` and `truncate` are atomic, and durable when they return, as `OsDisk` promises. After a power failure, a removed file may
be back, unless a file was opened or replaced since. A failed sync loses the unsynced bytes, as on Linux: the file keeps its
length and has zeros there, and the next sync "succeeds". `crash_at_overwrite` cuts the power in the middle of an `overwrite`.
"""

import random
from collections.abc import Callable, Sequence


class Crash(BaseException):
    """The process ends here. It is no `Exception`, so that the code under test cannot catch it."""


class PowerFailure(Crash):
    """The machine loses power here."""


class _Content:
    """The bytes of a file, and how many of them are durable."""

    __slots__ = ("bytes", "synced")

    def __init__(self, data: bytes = b"", synced: int = 0) -> None:
        self.bytes = bytearray(data)
        self.synced = synced


class TornDisk:
    """The `Disk` of a simulated machine. It outlives the processes of the machine."""

    def __init__(self, rng: random.Random, at_step: Callable[[], None] = lambda: None) -> None:
        """Creates an empty disk. `at_step` is called right before and right after each sync or replacement of a file."""
        self._rng = rng
        self._at_step = at_step
        self._files: dict[str, _Content] = {}
        self._replacements: dict[str, int] = {}  # how often each file was replaced
        self._removed: dict[str, _Content] = {}  # files that were removed since the directory was last synced
        self._life = 0  # the number of the present process: files of earlier ones cannot write
        self.crash_at_append = 0  # If it is n > 0, the nth next append is cut short, and ends the process.
        self.crash_at_overwrite = 0  # If it is n > 0, the power fails in the middle of the nth next overwrite.
        self.fail_appends = False
        self.fail_syncs = False

    def open_append(self, name: str) -> TornFile:
        self._removed.clear()
        return TornFile(self, self._files.setdefault(name, _Content()))

    def read(self, name: str) -> bytes:
        try:
            return bytes(self._files[name].bytes)
        except KeyError:
            raise FileNotFoundError(name) from None

    def names(self) -> list[str]:
        return sorted(self._files)

    def remove(self, name: str) -> None:
        try:
            self._removed[name] = self._files.pop(name)
        except KeyError:
            raise FileNotFoundError(name) from None

    def truncate(self, name: str, size: int) -> None:
        content = self._files[name]
        del content.bytes[size:]
        content.synced = len(content.bytes)

    def replace(self, name: str, data: bytes) -> None:
        if self.fail_appends:
            raise OSError(28, "no space left on device", name)
        self._at_step()
        self._removed.clear()
        self._files[name] = _Content(data, len(data))
        self._replacements[name] = self._replacements.get(name, 0) + 1
        self._at_step()

    def overwrite(self, name: str, data: bytes) -> None:
        if name not in self._files:
            self.replace(name, data)
            return
        content = self._files[name]
        is_torn = self.crash_at_overwrite == 1
        self.crash_at_overwrite = max(0, self.crash_at_overwrite - 1)
        size = self._rng.randint(0, len(data.rstrip(b"\0"))) if is_torn or self.fail_syncs else len(data)
        content.bytes[:size] = data[:size]
        content.synced = len(content.bytes)
        if is_torn:
            raise PowerFailure
        if self.fail_syncs:
            raise OSError(5, "input/output error", name)

    def fingerprint(self, name: str) -> bytes:
        return b"%d" % self._replacements[name]

    def free_bytes(self) -> int:
        return 0 if self.fail_appends else 1 << 40

    # Faults.

    def copy_from(self, other: TornDisk) -> None:
        """Makes this disk a snapshot of a whole file system, so the fingerprints of its files stay the same."""
        self._files = {name: _Content(bytes(each.bytes), len(each.bytes)) for name, each in other._files.items()}
        self._replacements = dict(other._replacements)

    def process_died(self) -> None:
        """Makes the files that the dead process had opened unwritable. All bytes that it had appended are kept."""
        self._life += 1
        self.crash_at_append = 0

    def lose_blocks(self, block_bytes: int) -> None:
        """Overwrites some unsynced blocks with zeros or noise, as on a disk that writes blocks in any order.

        Call it before `power_lost`.
        """
        rng = self._rng
        for _, content in sorted(self._files.items()):
            share = rng.random() ** 2
            for block in range(content.synced - content.synced % block_bytes, len(content.bytes), block_bytes):
                start = max(block, content.synced)
                end = min(block + block_bytes, len(content.bytes))
                if rng.random() < share:
                    content.bytes[start:end] = bytes(end - start) if rng.random() < 0.5 else rng.randbytes(end - start)

    def power_lost(self) -> None:
        """Simulates a power failure: each file keeps a random prefix of its unsynced bytes, perhaps followed by zeros or
        noise.

        A file that was removed since the directory was last synced may come back.
        """
        self.process_died()
        rng = self._rng
        for name, content in sorted(self._removed.items()):
            if rng.random() < 0.5:
                self._files.setdefault(name, content)
        self._removed.clear()
        for _, content in sorted(self._files.items()):
            unsynced = len(content.bytes) - content.synced
            if not unsynced:
                continue
            kept = rng.choice((0, 0, unsynced, rng.randint(0, unsynced)))
            lost = unsynced - kept
            del content.bytes[content.synced + kept :]
            if lost and rng.random() < 0.3:
                size = min(lost, rng.randint(1, 64))
                content.bytes += bytes(size) if rng.random() < 0.5 else rng.randbytes(size)
            content.synced = len(content.bytes)  # the next power failure does not lose more of them


class TornFile:
    """The `File` of a `TornDisk`."""

    __slots__ = ("_content", "_disk", "_life")

    def __init__(self, disk: TornDisk, content: _Content) -> None:
        self._disk = disk
        self._content = content
        self._life = disk._life

    def append(self, parts: Sequence[bytes]) -> None:
        disk = self._disk
        data = b"".join(parts)
        self._check_process()
        if disk.fail_appends:
            self._content.bytes += data[: disk._rng.randint(0, len(data) - 1)]
            raise OSError(28, "no space left on device")
        if disk.crash_at_append:
            disk.crash_at_append -= 1
            if not disk.crash_at_append:
                self._content.bytes += data[: disk._rng.randint(0, len(data))]
                raise Crash
        self._content.bytes += data

    def cut(self, size: int) -> None:
        del self._content.bytes[size:]
        self._content.synced = min(size, self._content.synced)

    def sync(self) -> None:
        self._check_process()
        if self._disk.fail_syncs:
            content = self._content
            content.bytes[content.synced :] = bytes(len(content.bytes) - content.synced)
            raise OSError(5, "input/output error")
        self._disk._at_step()
        self._content.synced = len(self._content.bytes)
        self._disk._at_step()

    def _check_process(self) -> None:
        if self._life != self._disk._life:
            raise OSError(9, "the process that opened the file has died")

    def close(self) -> None:
        """Does nothing, since the disk keeps the bytes and there is nothing to release."""
