"""Copies the keys of a source into the cluster, and compares the two.

Each key has three states: in the source, in the cluster, and in the journal, which says how the last run left the key.

    cluster = source     nothing is written
    cluster = journal    only the source has changed: the key is written or deleted
    otherwise            a conflict: somebody else has changed the key in the cluster. It stays, unless `replace` is set

Invariants:
* A key that neither the source nor the journal has is never changed. Neither is one that is left out.
* Without `replace`, a key is not deleted while another source claims it, and the value of another source is not overwritten.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from enum import StrEnum, auto
from itertools import chain
from typing import NamedTuple

from ringwise.admin.transfer.entry import Entry, Limits, Source, Target
from ringwise.admin.transfer.fingerprint import ABSENT, Fingerprint
from ringwise.admin.transfer.journal import RELEASED, WRITING, Claim, Journal, either, states_in

BATCH_BYTES = 4 * 1024 * 1024  # the values that wait in memory may take so much, apart from the last one


@dataclass
class Findings:
    """Counts keys for a report, and keeps the first `listed_max` of them as (bucket, key, reason). With None, it keeps all."""

    listed_max: int | None
    count: int = 0
    listed: list[tuple[str, bytes, str]] = field(default_factory=list)

    def add(self, bucket: str, key: bytes, reason: str) -> None:
        self.count += 1
        if self.listed_max is None or self.count <= self.listed_max:
            self.listed.append((bucket, key, reason))


class Verdict(StrEnum):
    EQUAL = auto()  # the cluster had this value already
    COPIED = auto()  # written or deleted
    OVERTAKEN = auto()  # it has changed or expired in the cluster between the read and the write
    DIFFERENT = auto()
    LEFT_OUT = auto()
    ONLY_IN_CLUSTER = auto()


class Outcome(NamedTuple):
    entry: Entry  # the key as the source has it
    verdict: Verdict
    reason: str = ""


class Importer:
    """One run of an import. `progress` is called with the name of a phase, and with how many more keys are done."""

    def __init__(
        self,
        source: Source,
        journal: Journal,
        limits: Limits,
        progress: Callable[[str, int], None],
        *,
        replace: bool,
        listed_max: int | None,
    ) -> None:
        self._source = source
        self._journal = journal
        self._limits = limits
        self._progress = progress
        self._replace = replace
        self._refusals: dict[tuple[str, bytes], str] = {}  # why the cluster has refused keys, by bucket and key
        self.written = self.deleted = self.equal = 0
        self.left_out = Findings(None)
        self.differing = Findings(listed_max)
        self.only_in_cluster = Findings(listed_max)

    def copy(self, target: Target) -> None:
        """Brings a bucket up to date with the source, and remembers which keys the cluster has refused."""
        for outcomes in self.copy_all(target):
            for entry, verdict, reason in outcomes:
                if verdict is Verdict.LEFT_OUT and not entry.refusal:
                    self._refusals[target.label, entry.key] = reason
            self._progress("copying", len(outcomes))

    def copy_all(self, target: Target) -> Iterator[list[Outcome]]:
        """Brings all keys of a bucket up to date as the caller iterates, and yields their outcomes in batches. The keys that
        the source has deleted since the last run come first.
        """
        deleted = (self._source.missing(target.label, keys) for keys in self._journal.pages())
        yield from self.copy_pages(target, chain(deleted, self._source.pages(target.label)))
        self._journal.finish()

    def copy_pages(self, target: Target, pages: Iterable[list[bytes]]) -> Iterator[list[Outcome]]:
        """Brings the keys in `pages` up to date as the caller iterates, and yields their outcomes in batches."""
        self._journal.select(target.label, target.incarnation)
        for batch in self._batches(target.label, pages):
            outcomes = [Outcome(entry, Verdict.LEFT_OUT, entry.refusal) for entry in batch if entry.refusal]
            for pairs in _bounded(self._pairs(target, batch), lambda pair: pair[0].memory_bytes()):
                outcomes += self._copy_keys(target, pairs)
            yield outcomes

    def _copy_keys(self, target: Target, pairs: list[tuple[Entry, Entry]]) -> Iterable[Outcome]:
        changes: list[tuple[Entry, Entry]] = []
        before: dict[bytes, Fingerprint] = {}
        after: dict[bytes, Fingerprint] = {}
        outcomes: dict[bytes, Outcome] = {}
        for old, new in pairs:
            before[new.key] = last = self._journal.get(new.key)
            present = old.fingerprint()
            wanted = new.fingerprint()
            must_write, result = self._decide(new.key, present, wanted, last)
            if must_write:
                changes.append((old, new))
            if must_write or result != last:
                after[new.key] = result
            if present.matches(wanted):
                outcomes[new.key] = Outcome(new, Verdict.EQUAL)
            else:
                outcomes[new.key] = Outcome(new, Verdict.COPIED) if must_write else self._difference(old, new, present)
        self._journal.update({new.key: either(before[new.key], after[new.key]) for _, new in changes})
        refusals = target.write(changes, overwrites=self._replace)
        self._journal.update(after | {key: before[key] for key in refusals})
        for _, new in changes:
            if refusal := refusals.get(new.key):
                verdict = Verdict.OVERTAKEN if refusal.is_overtaken else Verdict.LEFT_OUT
                outcomes[new.key] = Outcome(new, verdict, refusal.reason)
            else:
                self.written += bool(new.versions)
                self.deleted += not new.versions
        return outcomes.values()

    def _decide(
        self, key: bytes, present: Fingerprint, wanted: Fingerprint, last: Fingerprint
    ) -> tuple[bool, Fingerprint]:
        """Returns whether the key must be changed in the cluster, and the fingerprint that the journal should then have for
        it. The arguments are the key's fingerprints in the cluster (`present`), the source (`wanted`) and the journal
        (`last`).
        """
        if wanted == ABSENT:
            return self._release(key, present, last)
        if present != ABSENT and present.matches(wanted):
            return False, present
        if self._replace or _is_ours(present, last):
            return True, wanted
        if _holders(present, self._journal.claims(key)):
            return present == ABSENT, wanted  # the claim keeps the other source from deleting the key
        return False, last

    def _release(self, key: bytes, present: Fingerprint, last: Fingerprint) -> tuple[bool, Fingerprint]:
        """Returns whether to delete a key that the source lacks, and the journal's next fingerprint of it. It also updates
        what the journal has for other sources. Without `replace`, the key stays if a client has changed it, or another source
        claims it.
        """
        claims = self._journal.claims(key)
        holders = _holders(present, claims)
        if last == ABSENT or any(holder.is_newer for holder in holders):
            return False, ABSENT
        is_ours = _is_ours(present, last)
        if present == ABSENT or self._replace or (is_ours and not claims):
            if is_ours or self._replace:
                self._journal.hand_over(key, ABSENT)
            return present != ABSENT, ABSENT
        if is_ours and not holders:
            self._journal.hand_over(key, present)
        return False, RELEASED if is_ours or holders else last

    def compare(self, target: Target) -> None:
        """Reads one bucket again on both sides, and notes each key that is not equal."""
        bucket = target.label
        self._journal.select(bucket, target.incarnation)
        for batch in self._comparable(bucket):
            for old, new in self._pairs(target, batch):
                self._compare_key(bucket, old, new)
        for keys in target.pages():
            imported = []
            for key in self._source.missing(bucket, keys):
                if self._journal.get(key) != ABSENT:
                    imported.append(key)
                else:
                    self.note(bucket, self.not_imported(key))
            for old in target.read(imported):
                self._compare_key(bucket, old, Entry(old.key))
            self._progress("comparing", 0)

    def not_imported(self, key: bytes) -> Outcome:
        """Returns the outcome for a key that only the cluster has. It names any other source that the key came from."""
        claims = self._journal.claims(key)
        reason = f"it came from {claims[0].source}" if claims else "it stays"
        return Outcome(Entry(key), Verdict.ONLY_IN_CLUSTER, reason)

    def note(self, bucket: str, outcome: Outcome) -> None:
        """Counts a key for the report as different, left out or only in the cluster, as its verdict says."""
        findings = {
            Verdict.DIFFERENT: self.differing,
            Verdict.LEFT_OUT: self.left_out,
            Verdict.ONLY_IN_CLUSTER: self.only_in_cluster,
        }
        findings[outcome.verdict].add(bucket, outcome.entry.key, outcome.reason)

    def compare_absent(self, bucket: str) -> None:
        """Notes all importable keys of the source's bucket as different, because the cluster has no such bucket."""
        for entry in chain.from_iterable(self._comparable(bucket)):
            self.differing.add(bucket, entry.key, "the cluster has no such bucket; the next import creates it")

    def _comparable(self, bucket: str) -> Iterator[list[Entry]]:
        """Yields in batches the entries that the cluster should have, and notes those that cannot be imported as left out."""
        for batch in self._batches(bucket, self._source.pages(bucket)):
            for entry in batch:
                if entry.refusal:
                    self.left_out.add(bucket, entry.key, entry.refusal)
            yield [entry for entry in batch if entry.versions]
            self._progress("comparing", len(batch))

    def _compare_key(self, bucket: str, old: Entry, new: Entry) -> None:
        present = old.fingerprint()
        if present.matches(new.fingerprint()):
            self.equal += bool(new.versions)
        else:
            self.note(bucket, self._difference(old, new, present))

    def _difference(self, old: Entry, new: Entry, present: Fingerprint) -> Outcome:
        holders = _holders(present, self._journal.claims(new.key))
        if not new.versions and (newer := [holder for holder in holders if holder.is_newer]):
            return Outcome(new, Verdict.ONLY_IN_CLUSTER, f"it came from {newer[0].source}")
        if len(new.versions) > 1 and old.of_newest() == new.of_newest():
            reason = "the cluster has its newest value, but not the same siblings"
        elif _is_ours(present, self._journal.get(new.key)):
            reason = "the source is ahead; the next import catches up"
        elif holders and new.versions:
            reason = f"{holders[0].source} had another value; if the key has moved, import that source, then this one"
        elif holders:
            reason = f"it is gone here, but {holders[0].source} had it; import that source, or delete it with --replace"
        else:
            reason = "it was written, deleted or evicted in the cluster; --replace overrides that"
        return Outcome(new, Verdict.DIFFERENT, reason)

    def _batches(self, bucket: str, pages: Iterable[list[bytes]]) -> Iterator[list[Entry]]:
        def checked(entry: Entry) -> Entry:
            refusal = self._refusals.get((bucket, entry.key))
            return Entry(entry.key, refusal=refusal) if refusal else self._limits.checked(entry)

        for keys in pages:
            yield from _bounded(map(checked, self._source.read(bucket, keys)), Entry.memory_bytes)

    def _pairs(self, target: Target, batch: list[Entry]) -> Iterator[tuple[Entry, Entry]]:
        """Reads the keys of a batch from the cluster, and returns pairs (entry in the cluster, entry in the source). It skips
        the entries that cannot be imported.
        """
        possible = [entry for entry in batch if not entry.refusal]
        return zip(target.read([entry.key for entry in possible]), possible, strict=True)


def _bounded[T](items: Iterable[T], bytes_of: Callable[[T], int]) -> Iterator[list[T]]:
    batch = []
    size_bytes = 0
    for item in items:
        batch.append(item)
        if (size_bytes := size_bytes + bytes_of(item)) >= BATCH_BYTES:
            yield batch
            batch = []
            size_bytes = 0
    yield batch


def _holders(present: Fingerprint, claims: list[Claim]) -> list[Claim]:
    """Returns those of the other sources' `claims` on a key whose fingerprint matches the key's `present` value in the
    cluster.
    """
    return [claim for claim in claims if _is_ours(present, claim.fingerprint)]


def _is_ours(present: Fingerprint, last: Fingerprint) -> bool:
    """Returns whether the `present` key is still as an import has left it, by the journal's note `last`."""
    return any(
        present == ABSENT if state in (ABSENT, RELEASED) else state == WRITING or present.matches(state)
        for state in states_in(last)
    )
