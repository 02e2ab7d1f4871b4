"""Models the directory `flushed/` of a simulated machine, which keeps one flush (S13, runtime/flushed_data.py)."""

from collections.abc import Collection

from ringwise.core.cluster.document import Document
from ringwise.storage.backups.old_copies import OpenSnapshot
from ringwise.storage.errors import DataLost
from ringwise.storage.integrity.verification import Verification
from ringwise.storage.store import Store
from sim.engine import Medium, ModelEngine


class KeptFlush:
    """Has the note and the snapshot of a flush, which survive crashes. It keeps nothing unless it `is_on`."""

    def __init__(self) -> None:
        self.is_on = False
        self.prefixes: frozenset[bytes] = frozenset()  # The flush has ended these incarnations.
        self.saved: Medium | None = None  # Until this snapshot is made, the store holds the rows.
        self.opened: OpenSnapshot | None = None
        self._store: Store

    def start(self, store: Store) -> None:
        """Takes the store of a new process, before its node begins."""
        self._store = store
        self.opened = None
        if self.saved is None:
            store.held.update(self.prefixes)

    def hold(self, _before: Document, _after: Document, ended: Collection[bytes]) -> None:
        if self.is_on and not self.prefixes:
            self.prefixes = frozenset(ended)
            self._store.held.update(ended)

    def save(self, medium: Medium) -> None:
        """Copies the machine's records after a flush of the memtable, and then lets the store purge the held rows."""

        def copy() -> Medium:
            saved = Medium()
            saved.write(medium.records.items())
            return saved

        def release(saved: Medium | BaseException) -> None:
            if isinstance(saved, Medium) and self.saved is None:
                self.saved = saved
                self._store.release(self.prefixes)

        self._store.checkpoint(copy, release)

    def open(self) -> None:
        """Verifies the snapshot, and opens it for an undo. Raises DataLost."""
        assert self.saved is not None
        engine = ModelEngine(self.saved)
        verification = Verification(engine)
        for _ in verification.pages():
            if verification.damage:
                raise DataLost(verification.damage[0])
        self.opened = OpenSnapshot(engine, verification.contents, self.prefixes)
