"""Backups in S3, or in a store that speaks its protocol (S8).

    s3://bucket/prefix/20261225-040618.123.tar            one backup, as `ringwise backup -` writes it
                       20261226-040602.481.partial.tar    one that lacks the snapshots of some members

An object appears only when its upload is complete. So a broken upload leaves no backup, and replaces none.
obstore takes the credentials, the region and the endpoint from the variables of AWS's own tools.
"""

from __future__ import annotations

import io
import os
import re
import sys
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from datetime import timedelta
from queue import Full, Queue
from typing import Any, BinaryIO, NamedTuple, cast

from ringwise.runtime.settings import StartError
from ringwise.storage.backups.backup import BACKUP_NAME

SCHEME = "s3://"
PART_BYTES_MIN = 8 * 1024 * 1024
PARTS_MAX = 9_000  # S3 takes 10,000 parts, and the archive is a little larger than its files
PARTS_AT_ONCE = 4
PIECES_WAITING = 8  # of a megabyte, between the download from a node and the upload
READ_BYTES = 8 * 1024 * 1024
HEAD_BYTES = 4 * 1024  # of an archive: the header of its first file, also with a long name
PATIENCE_S = 180.0  # for one request. It is repeated with its first signature, which S3 accepts only for minutes
FIRST_RETRIES = 3
NO_PROFILES = (
    "AWS_PROFILE is ignored; to use the keys of a profile, first run: "
    'eval "$(aws configure export-credentials --format env)"'
)

_ENDPOINTS = "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"  # the first one that is set counts
_SIGNED = "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_REGION", "AWS_DEFAULT_REGION"
_URL = re.compile(r"https?://([\w.-]+|\[[0-9a-f:.]+\])(:(?P<port>\d{1,5}))?(/[\w./~%-]*)?", re.ASCII | re.IGNORECASE)
_BUSY = re.compile(r"status code: ((?:5\d\d|429)[\w ]*)")
_OBJECT = re.compile(rf"({BACKUP_NAME.pattern})(\.partial)?\.tar")
_SETTINGS = "AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL say how to reach it"


class StoreError(StartError):
    """The object store cannot be reached, or has refused."""


class StoreBusy(StoreError):
    """It answers, but cannot serve for now."""


class Archive(NamedTuple):
    name: str  # of the backup
    is_partial: bool
    size: int = 0

    @property
    def file(self) -> str:
        return f"{self.name}{'.partial' * self.is_partial}.tar"


class ObjectStore:
    """The backups under one URL, which may also name one of them. All methods raise StoreError."""

    def __init__(self, url: str, warn: Callable[[str], None]) -> None:
        from obstore.store import S3Store  # it takes long to import, and few commands need it

        bucket, _, path = url.removeprefix(SCHEME).partition("/")
        prefix, _, last = path.strip("/").rpartition("/")
        self.only = last if _OBJECT.fullmatch(last) else ""
        prefix = prefix if self.only else path.strip("/")
        self.url = f"{SCHEME}{bucket}/{prefix}".rstrip("/")
        if not re.fullmatch(r"[\w.-]+", bucket, re.ASCII):
            raise StoreError(f"a URL is {SCHEME}BUCKET/PREFIX, without credentials: {_SETTINGS}")
        self._warn = warn
        endpoint = _checked_endpoint()
        if os.environ.get("AWS_PROFILE"):
            warn(NO_PROFILES)
        with self._errors():
            self._impatient, self._store = (
                S3Store(
                    bucket,
                    prefix=prefix or None,
                    config={"endpoint": endpoint} if endpoint else None,
                    client_options={
                        "allow_http": endpoint.lower().startswith("http:"),
                        "timeout": timedelta(minutes=10),
                    },
                    retry_config={"max_retries": retries, "retry_timeout": timedelta(seconds=PATIENCE_S)},
                )
                for retries in (FIRST_RETRIES, sys.maxsize)
            )
        self._has_answered = False

    @contextmanager
    def _errors(self) -> Iterator[None]:
        from obstore.exceptions import BaseError

        try:
            yield
        except (BaseError, FileNotFoundError, ValueError) as error:
            text = str(error).partition("\n\nDebug source")[0]
            if status := _BUSY.search(text):
                raise StoreBusy(f"{self.url}: the store keeps answering {status[1].strip()}") from error
            told = re.search(r"<Message>(.*?)</Message>", text, re.DOTALL)
            raise StoreError(f"{self.url}: {told[1].rstrip('.') if told else text}; {_SETTINGS}") from error

    def _objects(self) -> Sequence[Any]:
        """Every command begins with this. An address that has never answered is probably wrong, so nobody waits for it."""
        if not self._has_answered:
            self._has_answered = True
            try:
                with self._errors():
                    return self._impatient.list_with_delimiter()["objects"]
            except StoreBusy as error:
                self._warn(f"{error}; trying again for up to {PATIENCE_S:.0f} s")
        with self._errors():
            return self._store.list_with_delimiter()["objects"]

    def archives(self) -> list[Archive]:
        """The oldest first. Other objects are left out."""
        found = ((_OBJECT.fullmatch(each["path"]), each["size"]) for each in self._objects())
        return sorted(Archive(match[1], bool(match[2]), size) for match, size in found if match)

    def chosen(self, *, partial: bool) -> Archive:
        """The one that the URL names, or else the newest complete one. `partial`: the newest of all."""
        archives = self.archives()
        if self.only:
            archives = [each for each in archives if each.file == self.only]
        elif not partial:
            archives = [each for each in archives if not each.is_partial] or archives
        if not archives:
            raise StoreError(f"{self.url} has no backup {self.only}".strip())
        return archives[-1]

    def head(self, archive: Archive) -> bytes:
        """Its first bytes."""
        with self._errors():
            return self._store.get_range(archive.file, start=0, end=min(archive.size, HEAD_BYTES)).to_bytes()

    def remove(self, archive: Archive) -> None:
        with self._errors():
            self._store.delete(archive.file)

    def reader(self, archive: Archive, show: Callable[[float], None]) -> BinaryIO:
        """`show` gets the share that has come. Each range is a request of its own, which is repeated if it fails."""

        def read(start: int) -> bytes:
            show(start / max(1, archive.size))
            end = min(archive.size, start + READ_BYTES)
            with self._errors():
                return self._store.get_range(archive.file, start=start, end=end).to_bytes() if start < end else b""

        return cast("BinaryIO", io.BufferedReader(_Ranges(read), READ_BYTES))

    @contextmanager
    def upload(self, archive: Archive) -> Iterator[BinaryIO]:
        """A stream for the archive, whose `size` is about right. If the block raises, the upload is aborted."""
        pieces: Queue[bytes | BaseException] = Queue(PIECES_WAITING)

        def taken() -> Iterator[bytes]:
            while isinstance(piece := pieces.get(), bytes) and piece:
                yield piece
            if piece:
                raise OSError("the backup has failed")

        def put() -> None:
            part_bytes = max(PART_BYTES_MIN, archive.size // PARTS_MAX + 1)
            with self._errors():
                self._store.put(archive.file, taken(), chunk_size=part_bytes, max_concurrency=PARTS_AT_ONCE)

        with ThreadPoolExecutor(1) as pool:
            stream = _Pieces(pieces, upload := pool.submit(put))
            try:
                yield cast("BinaryIO", stream)
            except BaseException as error:
                with suppress(StoreError):  # it has ended already, and `error` says why
                    stream.hand_over(error)
                raise
            stream.hand_over(b"")
            upload.result()


def _checked_endpoint() -> str:
    """Empty for that of AWS. Raises StoreError for variables on which obstore would panic."""
    for name in (*_ENDPOINTS, *_SIGNED):
        value = os.environ.get(name, "")
        if value != value.strip() or not value.isprintable():
            raise StoreError(f"{name} has a line break or another invisible character; remove it")
    for name in filter(os.environ.__contains__, _ENDPOINTS):
        url = _URL.fullmatch(os.environ[name])
        if url is None or int(url["port"] or 0) > 0xFFFF:
            raise StoreError(f"{name} must be a URL such as https://HOST or http://HOST:PORT; for AWS itself, unset it")
        return url[0]
    return ""


class _Ranges(io.RawIOBase):
    def __init__(self, read: Callable[[int], bytes]) -> None:
        self._read, self._offset, self._rest = read, 0, io.BytesIO()

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        if not (count := self._rest.readinto(buffer)):
            self._rest = io.BytesIO(self._read(self._offset))
            count = self._rest.readinto(buffer)
        self._offset += count
        return count


class _Pieces(io.RawIOBase):
    """What is written goes to the thread of an upload."""

    def __init__(self, pieces: Queue[bytes | BaseException], upload: Future[None]) -> None:
        self._pieces, self._upload = pieces, upload

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        if data:
            self.hand_over(bytes(data))
        return len(data)

    def hand_over(self, piece: bytes | BaseException) -> None:
        """Raises the StoreError of an upload that has ended."""
        while not self._upload.done():
            with suppress(Full):
                self._pieces.put(piece, timeout=0.1)
                return
        self._upload.result()
