"""Reads and writes the objects under one prefix in S3, or in a store that speaks its protocol (S8).

s3_backups.py keeps backups there. obstore takes the credentials, the region and the endpoint from the variables of AWS's own
tools.
"""

from __future__ import annotations

import io
import os
import re
import ssl
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from datetime import timedelta
from functools import cache
from pathlib import Path
from queue import Full, Queue
from typing import TYPE_CHECKING, Any, BinaryIO, NamedTuple, cast

from ringwise.runtime.settings import StartError

if TYPE_CHECKING:
    from obstore.store import ClientConfig, S3Config, S3Store


SCHEME = "s3://"
PART_BYTES_MIN = 8 * 1024 * 1024
PARTS_MAX = 9_000  # S3 takes 10,000 parts, and the archive is a little larger than its files
PARTS_AT_ONCE = 4
PIECES_WAITING = 8  # of a megabyte, between the download from a node and the upload
READ_BYTES = 8 * 1024 * 1024
REQUESTS_AT_ONCE = 8  # This holds for small objects.
PATIENCE_S = 180.0  # for one request, on top of the time in which it sends
PATIENCE_S_MAX = 540.0  # S3 accepts the request's signature for 15 minutes, and a member keeps its snapshot for ten.
UPLOAD_TRIES = 5
FIRST_RETRIES = 3
PAUSE_S_MIN = 0.1  # The pause between two tries grows from this one, as that of obstore does.
PAUSE_S_MAX = 15.0
SILENCE_S = 30.0  # A request that gets no byte for so long is repeated.
SLOWEST_BYTES_PER_S = 256 * 1024  # obstore counts the time in which it sends as silence, so an upload gets that on top.
SMALL_BYTES = 256 * 1024  # An object of this size needs no time on top.
NO_PROFILES = (
    "AWS_PROFILE is ignored; to use the keys of a profile, first run: "
    'eval "$(aws configure export-credentials --format env)"'
)

_ENDPOINTS = "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"  # the first one that is set counts
_SIGNED = "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_REGION", "AWS_DEFAULT_REGION"
_URL = re.compile(r"https?://([\w.-]+|\[[0-9a-f:.]+\])(:(?P<port>\d{1,5}))?(/[\w./~%-]*)?", re.ASCII | re.IGNORECASE)
_BUSY = re.compile(r"status code: ((?:5\d\d|429)[\w ]*)")
_BROKEN = re.compile(r"HTTP error: (error sending request|.*response body.*)")
_SETTINGS = "AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL say how to reach it"


class StoreError(StartError):
    """The object store cannot be reached, or has refused."""


class StoreBusy(StoreError):
    """The store answers, but cannot serve for now."""


class ConnectionBroken(StoreError):
    """A request has got no whole reply."""


class ReplyCut(ConnectionBroken, StoreBusy):
    """The store's reply has broken off. Since the store has begun to answer, its address is right, and a retry may help."""


class RequestTimedOut(ConnectionBroken):
    """The store has waited in vain for the rest of a request. obstore does not repeat it, because the status is 400."""


class ObjectMissing(StoreError):
    """The store has no object with that key."""


class StoredObject(NamedTuple):
    size: int
    modified_ms: int


class ObjectStore:
    """The objects under the prefix of an s3:// URL. Keys are relative to that prefix. All methods raise StoreError."""

    def __init__(self, url: str, warn: Callable[[str], None]) -> None:
        bucket, _, path = url.removeprefix(SCHEME).partition("/")
        prefix = path.strip("/")
        self.url = f"{SCHEME}{bucket}/{prefix}".rstrip("/")
        if not re.fullmatch(r"[\w.-]+", bucket, re.ASCII):
            raise StoreError(f"a URL is {SCHEME}BUCKET/PREFIX, without credentials: {_SETTINGS}")
        self._warn = warn
        self._bucket = bucket
        self._prefix = prefix
        self._endpoint = _checked_endpoint()
        self._authorities = _ca_bundle()
        if os.environ.get("AWS_PROFILE"):
            warn(NO_PROFILES)
        self._client = cache(self._new_client)  # Each client fetches its own credentials, and has its own connections.
        self._impatient = self._client(retries=FIRST_RETRIES)
        self._store = self._client()
        self._has_answered = False
        self.keeps_versions = False  # The reply to a write tells this. A deletion then frees no space.

    def _new_client(self, retries: int = sys.maxsize, sent_bytes: int = 0) -> S3Store:
        """Returns a client of obstore. Its timeouts allow for requests that send `sent_bytes` at once."""
        from obstore.store import S3Store  # it takes long to import, and few commands need it

        sending_s = sent_bytes / SLOWEST_BYTES_PER_S
        silence = timedelta(seconds=SILENCE_S + sending_s)
        patience = timedelta(seconds=min(PATIENCE_S + sending_s, PATIENCE_S_MAX))  # It counts from the first try.
        config: S3Config = {"disable_bulk_delete": True}  # Some stores lack DeleteObjects.
        if self._endpoint:
            config["endpoint"] = self._endpoint
        # A bucket with Object Lock needs a checksum, and some stores refuse one.
        if os.environ.get("AWS_REQUEST_CHECKSUM_CALCULATION", "").lower() != "when_required":
            config["checksum_algorithm"] = os.environ.get("AWS_CHECKSUM_ALGORITHM") or "SHA256"
        options: ClientConfig = {
            "allow_http": self._endpoint.lower().startswith("http:"),
            "read_timeout": silence,
            "timeout": silence + timedelta(minutes=10),
        }
        if self._authorities:
            options["root_certificate"] = self._authorities
        with self._errors():
            return S3Store(
                self._bucket,
                prefix=self._prefix or None,
                config=config,
                client_options=options,
                retry_config={"max_retries": retries, "retry_timeout": patience},
            )

    def _writer(self, size: int) -> S3Store:
        """Returns the client that uploads an object of `size` bytes."""
        return self._store if size <= SMALL_BYTES else self._client(sent_bytes=_part_bytes(size) * PARTS_AT_ONCE)

    @contextmanager
    def _errors(self) -> Iterator[None]:
        """Turns the errors of obstore in the block into kinds of StoreError."""
        from obstore.exceptions import BaseError

        try:
            yield
        except (BaseError, FileNotFoundError, ValueError) as error:
            text = str(error).partition("\n\nDebug source")[0]
            if status := _BUSY.search(text):
                raise StoreBusy(f"{self.url}: the store keeps answering {status[1].strip()}") from error
            if "<Code>RequestTimeout</Code>" in text:
                raise RequestTimedOut(
                    f"{self.url}: the connection stalls, and the store answers RequestTimeout"
                ) from error
            if "UnknownIssuer" in str(error):
                advice = "set AWS_CA_BUNDLE to the PEM file of its authority"
                raise StoreError(f"{self.url}: the certificate of the store is not trusted; {advice}") from error
            if (broken := _BROKEN.search(text)) and "body" in broken[1]:
                raise ReplyCut(f"{self.url}: the replies of the store break off") from error
            if broken:
                raise ConnectionBroken(f"{self.url}: {text}; {_SETTINGS}") from error
            told = re.search(r"<Message>(.*?)</Message>", text, re.DOTALL)
            kind = ObjectMissing if isinstance(error, FileNotFoundError) else StoreError
            raise kind(f"{self.url}: {told[1].rstrip('.') if told else text}; {_SETTINGS}") from error

    def _repeated[T](self, request: Callable[[], T]) -> T:
        """Repeats a request for up to PATIENCE_S while its connection breaks. obstore has retries of its own, but not for a
        listing whose reply breaks off, a deletion that gets no reply, or a RequestTimeout.
        """
        deadline_s = time.monotonic() + PATIENCE_S
        pause_s = PAUSE_S_MIN
        while True:
            try:
                with self._errors():
                    return request()
            except ConnectionBroken:
                if time.monotonic() > deadline_s:
                    raise
            time.sleep(pause_s)
            pause_s = min(PAUSE_S_MAX, 2 * pause_s)

    def _objects(self, folder: str | None) -> Sequence[Any]:
        """Lists the objects in a folder, or directly under the prefix, as obstore describes them.

        Every command begins with a listing. If that first listing gets no answer, the address is probably wrong, so it is
        tried only a few times. Later listings, and a first one that finds the store busy, are repeated for up to PATIENCE_S.
        """
        if not self._has_answered:
            self._has_answered = True
            try:
                with self._errors():
                    return self._impatient.list_with_delimiter(folder)["objects"]
            except StoreBusy as error:
                self._warn(f"{error}; trying again for up to {PATIENCE_S:.0f} s")
        return self._repeated(lambda: self._store.list_with_delimiter(folder)["objects"])

    def objects(self, folder: str | None = None) -> dict[str, StoredObject]:
        """Returns the objects directly under the prefix, or in a folder of it, by their keys."""
        return {
            each["path"]: StoredObject(each["size"], int(each["last_modified"].timestamp() * 1000))
            for each in self._objects(folder)
        }

    def read(self, key: str) -> bytes:
        return self._repeated(lambda: self._store.get(key).bytes().to_bytes())

    def head(self, key: str, size: int) -> tuple[bytes, Mapping[str, str]]:
        """Returns the first bytes of an object, and its metadata."""

        def request() -> tuple[bytes, Mapping[str, str]]:
            result = self._store.get(key, options={"range": (0, size)})
            metadata = result.attributes
            return result.bytes().to_bytes(), metadata

        return self._repeated(request)

    def pieces(self, key: str, start: int, end: int) -> Iterator[bytes]:
        """Yields the bytes of an object between two offsets. Each piece is a request, which is repeated if it fails."""
        for offset in range(start, end, READ_BYTES):
            yield self._range(key, offset, min(end, offset + READ_BYTES))

    def reader(self, key: str, size: int, show: Callable[[float], None], ahead_bytes: int = 0) -> BinaryIO:
        """Returns an object of `size` bytes as a stream that can seek. Each request fetches `ahead_bytes`, or by default
        READ_BYTES. Before each request, `show` is called with the progress, from 0 to 1.
        """

        def read(start: int, count: int) -> bytes:
            show(start / max(1, size))
            return self._range(key, start, min(size, start + count)) if start < size else b""

        return cast("BinaryIO", io.BufferedReader(_Ranges(read), ahead_bytes or READ_BYTES))

    def _range(self, key: str, start: int, end: int) -> bytes:
        return self._repeated(lambda: self._store.get_range(key, start=start, end=end).to_bytes())

    def write(self, key: str, data: bytes) -> None:
        client = self._writer(len(data))
        self._note_version(self._repeated(lambda: client.put(key, data, use_multipart=False))["version"])

    def _note_version(self, version: str | None) -> None:
        self.keeps_versions = version not in (None, "null")

    def remove(self, keys: Sequence[str]) -> None:
        """Deletes the objects with these keys, in any order. A key need not exist."""
        with ThreadPoolExecutor(REQUESTS_AT_ONCE) as pool:
            list(pool.map(self._remove, keys))

    def _remove(self, key: str) -> None:
        with suppress(ObjectMissing):
            self._repeated(lambda: self._store.delete(key))

    def upload[T](
        self, key: str, size: int, write: Callable[[BinaryIO], T], metadata: dict[str, str] | None = None
    ) -> T:
        """Stores what `write` writes to its stream, which is about `size` bytes, and returns the result of `write`.

        If `write` raises, the upload is aborted. After a RequestTimeout, `write` is called anew for the whole object, because
        obstore then drops the parts that it has sent.
        """
        for _ in range(UPLOAD_TRIES - 1):
            try:
                return self._upload_once(key, size, write, metadata)
            except RequestTimedOut as error:
                self._warn(f"{error}; uploading {key} again")
        return self._upload_once(key, size, write, metadata)

    def _upload_once[T](
        self, key: str, size: int, write: Callable[[BinaryIO], T], metadata: dict[str, str] | None
    ) -> T:
        pieces: Queue[bytes | BaseException] = Queue(PIECES_WAITING)

        def taken() -> Iterator[bytes]:
            while isinstance(piece := pieces.get(), bytes) and piece:
                yield piece
            if piece:
                raise OSError("the backup has failed")

        def put() -> None:
            part_bytes = _part_bytes(size)
            with self._errors():
                stored = self._writer(size).put(
                    key,
                    taken(),
                    attributes=metadata,
                    use_multipart=size > part_bytes,
                    chunk_size=part_bytes,
                    max_concurrency=PARTS_AT_ONCE,
                )
            self._note_version(stored["version"])

        with ThreadPoolExecutor(1) as pool:
            stream = _Pieces(pieces, upload := pool.submit(put))
            try:
                result = write(cast("BinaryIO", stream))
            except BaseException as error:
                with suppress(StoreError):  # it has ended already, and `error` says why
                    stream.hand_over(error)
                raise
            stream.hand_over(b"")
            upload.result()
        return result


def _part_bytes(size: int) -> int:
    return max(PART_BYTES_MIN, size // PARTS_MAX + 1)


def _ca_bundle() -> bytes:
    """Returns the certificates in the file that AWS_CA_BUNDLE names, or b"" if it is not set. Raises StoreError."""
    if not (path := os.environ.get("AWS_CA_BUNDLE")):
        return b""
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(path)  # obstore's error names no file.
        return Path(path).read_bytes()
    except OSError as error:
        raise StoreError(f"AWS_CA_BUNDLE must name a PEM file of certificates; {path}: {error.strerror}") from error


def _checked_endpoint() -> str:
    """Returns the endpoint in the environment, or "" for AWS. Raises StoreError for variables on which obstore would panic."""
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
    def __init__(self, read: Callable[[int, int], bytes]) -> None:
        self._read = read
        self._offset = 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        assert whence != io.SEEK_END
        self._offset = offset + (self._offset if whence == io.SEEK_CUR else 0)
        return self._offset

    def readinto(self, buffer: Any) -> int:
        data = self._read(self._offset, len(buffer))
        buffer[: len(data)] = data
        self._offset += len(data)
        return len(data)


class _Pieces(io.RawIOBase):
    """A stream that passes what is written to the thread of an upload."""

    def __init__(self, pieces: Queue[bytes | BaseException], upload: Future[None]) -> None:
        self._pieces = pieces
        self._upload = upload

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        if data:
            self.hand_over(bytes(data))
        return len(data)

    def hand_over(self, piece: bytes | BaseException) -> None:
        """Gives the upload a piece, b"" for its end, or an exception that aborts it. Raises StoreError if it has failed."""
        while not self._upload.done():
            with suppress(Full):
                self._pieces.put(piece, timeout=0.1)
                return
        self._upload.result()
