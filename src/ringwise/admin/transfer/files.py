"""Opens the file of an import as an RDB file or as JSON Lines, by its first bytes, and has advice for what is neither."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from errno import EDQUOT, ENOSPC
from pathlib import Path
from typing import IO, TypeAlias

from ringwise.admin.transfer.entry import Limits, TransferError
from ringwise.admin.transfer.json_lines import FileSource
from ringwise.admin.transfer.rdb_file import AOF_ADVICE, is_rdb
from ringwise.admin.transfer.rdb_source import RdbSource
from ringwise.runtime.text_files import NoText, lines_of, unpacked

LoadedFile: TypeAlias = FileSource | RdbSource

_DOWNLOADS = {"s3": "aws s3 cp URL -", "gs": "gcloud storage cat URL", "http": "curl -fL URL", "https": "curl -fL URL"}
_BACKUP_ADVICE = "for a backup of Ringwise, use 'ringwise restore'"


def check_origin(origin: str) -> None:
    """Raises TransferError with advice if the origin of an import is a directory or the URL of a file, and OSError if the path
    cannot be examined. The error quotes no URL, which may hold a secret.
    """
    scheme, is_url, _ = origin.lower().partition("://")
    if is_url and scheme in _DOWNLOADS:
        advice = f"download the file, or pipe it: {_DOWNLOADS[scheme]} | ringwise import -"
        raise TransferError(f"the import does not read {scheme}://; {advice}; {_BACKUP_ADVICE}")
    if is_url or origin == "-" or not (folder := Path(origin)).is_dir():
        return
    if any(folder.glob("*.manifest")) or any(folder.glob("appendonlydir/*.manifest")):
        raise TransferError(f"{origin} is a directory with an append-only file; {AOF_ADVICE}")
    example = min(folder.glob("*.rdb"), default=folder / "dump.rdb")
    raise TransferError(f"{origin} is a directory; name one file, such as {example}; {_BACKUP_ADVICE}")


@contextmanager
def loaded(stream: IO[bytes], limits: Limits, listed_max: int | None, name: str = "") -> Iterator[LoadedFile]:
    """Reads and checks a whole file, which may be compressed, and gives it to the block as a source. Raises TransferError for bad
    input, and OSError or sqlite3.Error if the input or its temporary copy fails.
    """
    source: LoadedFile
    try:
        with ExitStack() as stack:
            with unpacked(stream) as (head, content):
                if is_rdb(head):
                    source = rdb = stack.enter_context(closing(RdbSource(limits.value_bytes, listed_max)))
                    rdb.load(content, name)
                else:
                    source = lines = stack.enter_context(closing(FileSource(listed_max)))
                    lines.load(lines_of(content))
            stack.pop_all()
    except NoText as error:
        raise TransferError(f"nothing was imported: the input {error}") from error
    except OSError as error:
        if error.errno not in (ENOSPC, EDQUOT):
            raise
        raise TransferError(
            f"the temporary copy of the input: {error.strerror}; TMPDIR chooses its directory"
        ) from error
    with closing(source):
        yield source
