"""Tells the two kinds of file that an import reads apart, by their first bytes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from errno import EDQUOT, ENOSPC
from typing import IO, TypeAlias

from ringwise.admin.transfer.entry import Limits, TransferError
from ringwise.admin.transfer.json_lines import FileSource
from ringwise.admin.transfer.rdb_file import is_rdb
from ringwise.admin.transfer.rdb_source import RdbSource
from ringwise.runtime.text_files import NoText, lines_of, unpacked

LoadedFile: TypeAlias = FileSource | RdbSource


@contextmanager
def loaded(stream: IO[bytes], limits: Limits, listed_max: int | None) -> Iterator[LoadedFile]:
    """Raises TransferError, OSError and sqlite3.Error."""
    source: LoadedFile
    try:
        with ExitStack() as stack:
            with unpacked(stream) as (head, content):
                if is_rdb(head):
                    source = rdb = stack.enter_context(closing(RdbSource(limits.value_bytes, listed_max)))
                    rdb.load(content)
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
