"""Errors of the disk and of the files on it. Each message is one line that a user can act on."""

from __future__ import annotations

from ringwise.core.local.interface import LogFailed, RowsUnreadable


class StorageError(Exception):
    """The disk, or a file on it, keeps the node from working."""


class DirectoryInUse(StorageError):
    """Another process works on this directory."""

    def __init__(self, path: str) -> None:
        super().__init__(f"data directory {path} is in use by another process; each node needs one of its own")


class DirectoryUnusable(StorageError):
    """The directory cannot be created, read or written."""

    def __init__(self, path: str, reason: str) -> None:
        super().__init__(f"data directory {path} cannot be used: {reason}")


class ForeignDirectory(StorageError):
    """The directory has files of another program, or belongs to another node."""


class UnknownFormat(StorageError):
    """Another version of the program wrote the data, in a format that this one does not read."""

    def __init__(self, subject: str, written: int, supported: int) -> None:
        text = (
            f"{subject} has format {written}, written by {'a newer' if written > supported else 'an older'} version; this one "
            f"reads format {supported}: start it with the version that wrote it; nothing was changed"
        )
        if written < supported:
            text += (
                ". Keep the directory: nodes of different versions do not talk to each other, so none could fill an empty one. "
                "To change versions, start a new cluster beside this one, and copy the keys with a client"
            )
        super().__init__(text)


class LogUnreadable(StorageError):
    """An entry of the commit log has the right checksum, and a content that this version does not know."""

    def __init__(self, name: str, file_offset: int, reason: BaseException) -> None:
        super().__init__(
            f"commit log file {name} is intact, but this version cannot read its entry at offset {file_offset} ({reason}): "
            "keep the directory, and start it with the version that wrote it"
        )


class BackupUnusable(StorageError):
    """A backup cannot be written to a directory, or is damaged (S8)."""


class DataLost(StorageError):
    """Part of this node's data is missing or damaged. Other nodes have copies; `ringwise serve` says how to get them."""


class LogMissing(DataLost):
    """The commit log or its end is missing, and with it the last writes of this node."""


class LogDamaged(DataLost):
    """The commit log is damaged in the middle. To cut it there would lose the writes behind the damage (S3)."""

    def __init__(self, name: str, file_offset: int, log_offset: int) -> None:
        super().__init__(
            f"commit log file {name} is damaged at offset {file_offset} (position {log_offset}), with later writes behind it"
        )


class EngineDamaged(DataLost):
    """The storage engine does not open, or lacks a part."""


class WritingEnded(StorageError, LogFailed):
    """A write or a sync of the commit log has failed, and the log takes no writes (S3)."""


class FlushFailed(StorageError):
    """A storage engine could not write its files, for example because the disk is full or broken, or too many files are open."""

    @property
    def is_damage(self) -> bool:
        """Returns whether the cause is a damaged block in RocksDB or LMDB. In that case, repeating the write would fail, too."""
        return any(word in str(self) for word in ("Corruption", "MDB_CORRUPTED", "MDB_PAGE_NOTFOUND"))


class EngineStopped(FlushFailed):
    """A storage engine takes no more writes until the node is restarted (S3)."""


class ReadFailed(StorageError, RowsUnreadable):
    """The engine could not read a record: a block is damaged, or the disk does not answer."""


class BlockDamaged(ReadFailed):
    """A block of the engine is damaged, so its records are lost on this node."""
