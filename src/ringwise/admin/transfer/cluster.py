"""The cluster as the source of an export and as the target of an import."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cached_property
from itertools import chain, islice
from typing import Any

from ringwise.admin.bucket_defaults import UNCHANGED
from ringwise.admin.node_client import DECISION_TIMEOUT_S, Credentials, NodeClient, NodeError
from ringwise.admin.transfer import replacement
from ringwise.admin.transfer.entry import (
    COLLECTIONS,
    OVERTAKEN,
    PAGE_KEYS,
    Collector,
    Entry,
    Limits,
    Rules,
    TransferError,
    Unwritten,
    Version,
    Words,
)
from ringwise.admin.transfer.members import fits_one_record
from ringwise.admin.transfer.replacement import Plan, stem_of, temporary_name
from ringwise.client import Client, commands
from ringwise.client.errors import (
    ContextOvertaken,
    InvalidRequest,
    NoSuchBucket,
    NotAuthenticated,
    QuorumNotReached,
    QuotaReached,
    RingwiseError,
)
from ringwise.client.pipeline import batches
from ringwise.core.cluster.bucket_rules import copies_decided_by
from ringwise.core.consistency import canonical
from ringwise.core.errors import START_MEMBERS
from ringwise.core.operations.internal_keys import TEMPORARY, is_temporary
from ringwise.core.operations.saved_values import SavedPart
from ringwise.wire.replies import json_value

PATIENCE_S = 60.0  # for a cluster that is overloaded or has lost its quorum: enough for the restart of a node
PAUSE_S = 0.5
RECOUNT_S = 6.0  # until a quota no longer counts a temporary key that is gone
COPIED_BYTES_PER_S = 50_000  # even a busy node copies a temporary key at least so fast
READ_AT_ONCE: dict[str, Words] = {
    "list": (b"0", b"-1"),
    "stream": (),
}  # types that are read in one request, and its arguments
ONE_COPY = ("one", "local_one")  # the levels that read a single copy
NEEDS_MAJORITY = f"a linearizable key, such as one made by SET NX, needs a majority of its owners: {START_MEMBERS}"
EXPORT_ONE = "'ringwise export --level one' saves what the members that are up have"


class Cluster:
    """The buckets and size limits of the cluster. Its methods raise CallError or TransferError."""

    def __init__(self, node: NodeClient, level: str, warn: Callable[[str], None]) -> None:
        """Asks the node for the buckets, members and limits. `warn` later gets the reason whenever a request has to wait."""
        self._node = node
        self._warn = warn
        self._level = canonical(level.encode()).decode()
        self._buckets = {each["bucket"]: each for each in node.json("RW.BUCKET", "LIST", timeout_s=DECISION_TIMEOUT_S)}
        self._addresses = [f"[{node.host}]:{node.port}", *node.json("RW.MEMBERS", timeout_s=DECISION_TIMEOUT_S)]
        settings = node.json("CONFIG", "GET", "rw.*", timeout_s=DECISION_TIMEOUT_S)
        self.limits = Limits(*(int(settings[f"rw.{noun}-bytes-max"]) for noun in ("key", "value", "collection")))

    def buckets(self) -> dict[str, Rules]:
        """Returns the rules of each bucket. A bucket that follows the N of bucket 0 has no rule `n`, and so fits any cluster."""
        return {label: rules_in(description) for label, description in self._buckets.items()}

    def open(self, bucket: str, *, exports: bool = False) -> BucketClient:
        """Returns a client for a bucket, or raises TransferError if there is none. `exports` says that nothing will be written.
        At level `one`, a linearizable key may then be read from one copy, as all other keys are.
        """
        if bucket not in self._buckets:
            raise TransferError(f"there is no bucket {bucket!r}; `ringwise bucket list` shows all")
        takes_copies = exports and self._level.lower() in ONE_COPY
        credentials = self._node.credentials
        return BucketClient(
            self._addresses,
            credentials,
            self._buckets[bucket],
            self._level,
            self._warn,
            takes_copies,
            self.limits.key_bytes,
        )

    def ensure_bucket(self, bucket: str, rules: Rules) -> Rules:
        """Creates a bucket with these rules, or sets them on an unused numbered bucket. Any other existing bucket stays as it
        is. Returns the wanted rules that the bucket does not have.
        """
        present = self._buckets.get(bucket, {})
        lacking = {name: value for name, value in rules.items() if present.get(name) != value}
        if present and not (lacking and self._is_unused(bucket)):
            return lacking
        words = [word for name, value in lacking.items() for word in (name, str(value))]
        try:
            action = "SET" if present else "CREATE"
            self._buckets[bucket] = self._node.json("RW.BUCKET", action, bucket, *words, timeout_s=DECISION_TIMEOUT_S)
        except NodeError as error:
            advice = "create the bucket with other rules, or change them in the file; no key was imported"
            raise TransferError(f"bucket {bucket}: {error}; {advice}") from error
        return {}

    def _is_unused(self, bucket: str) -> bool:
        if not bucket.isdigit() or not has_default_rules(rules_in(self._buckets[bucket])):
            return False
        with self.open(bucket) as client:
            return not any(client.pages())


def has_default_rules(rules: Rules) -> bool:
    return all(UNCHANGED.get(name, value) == value for name, value in rules.items())


def rules_in(description: Mapping[Any, Any]) -> Rules:
    """Returns a bucket's rules from its description by RW.BUCKET, without `n` if the bucket takes its N from bucket 0."""
    others = {"bucket", "number", "flushes"} | (set() if copies_decided_by(description["number"]) else {"n"})
    return {name: value for name, value in description.items() if name not in others}


class BucketClient(Client):
    """Reads and writes whole keys of one bucket, through another node if one fails. All methods raise TransferError."""

    def __init__(
        self,
        addresses: list[str],
        credentials: Credentials,
        description: dict[str, Any],
        level: str,
        warn: Callable[[str], None],
        takes_copies: bool,
        key_bytes_max: int,
    ) -> None:
        super().__init__(
            addresses,
            timeout=PATIENCE_S / 2,
            level=None if description["w"] == "linearizable" and not takes_copies else level,
            bucket=description["bucket"],
            username=credentials.user or "default",
            password=credentials.password,
            ssl=credentials.tls or False,
        )
        self.label: str = description["bucket"]
        self.incarnation = _incarnation_in(description)
        self.unagreed = 0  # linearizable keys that were read from one copy
        self._warn = warn
        self._takes_copies = takes_copies
        self._key_bytes_max = key_bytes_max
        self._room_due_s = 0.0  # until then, the bucket may be full only because of temporary keys

    def pages(self) -> Iterator[list[bytes]]:
        """Yields the keys in pages, without the temporary keys of imports. A key that exists throughout comes exactly once."""
        return ([key for key in keys if not is_temporary(key)] for keys in self._scan())

    def renew_incarnation(self) -> bool:
        """Fetches the bucket's `incarnation` again, and returns whether a flush has changed it."""
        flat: Any = json_value(self._checked(*self._ask([(b"RW.BUCKET", b"SHOW", self.label.encode())])))
        earlier = self.incarnation
        self.incarnation = _incarnation_in(dict(zip(flat[::2], flat[1::2], strict=True)))
        return self.incarnation != earlier

    def _scan(self, *options: bytes) -> Iterator[list[bytes]]:
        cursor = b""
        while cursor != b"0":
            cursor, keys = self._checked(*self._ask([(b"SCAN", cursor or b"0", b"COUNT", b"%d" % PAGE_KEYS, *options)]))
            yield keys

    def read(self, keys: list[bytes]) -> Iterator[Entry]:
        """Yields an entry for each key, in order. A large collection is read only when the iteration reaches it."""
        for key, (command, reply) in zip(keys, self._first_dumps(keys), strict=True):
            while (entry := self._entry(key, command, *self._checked(reply))) is None:
                ((command, reply),) = self._first_dumps([key])
            self.unagreed += command == b"RW.DUMPCOPY"
            yield entry

    def _first_dumps(self, keys: list[bytes]) -> list[tuple[bytes, Any]]:
        """Reads the first page of each key's value, and returns pairs of the command used and its reply. The command is
        RW.DUMP, or RW.DUMPCOPY if the key lacks its quorum and this client may read single copies.
        """
        replies = self._dump(b"RW.DUMP", keys, b"", waits_for_quorum=not self._takes_copies)
        dumps = [(b"RW.DUMP", reply) for reply in replies]
        failed = [at for at, reply in enumerate(replies) if isinstance(reply, QuorumNotReached)]
        for at, reply in zip(failed, self._dump(b"RW.DUMPCOPY", [keys[at] for at in failed], b""), strict=True):
            dumps[at] = b"RW.DUMPCOPY", reply
        return dumps

    def _dump(self, command: bytes, keys: list[bytes], cursor: bytes, *, waits_for_quorum: bool = True) -> list[Any]:
        return self._ask([(command, key, cursor) for key in keys], waits_for_quorum=waits_for_quorum)

    def _entry(self, key: bytes, command: bytes, context: bytes, *dumped: list[Any]) -> Entry | None:
        """Builds a key's entry from the first reply to `command`, and fetches any further pages of a collection. Returns None
        if the key is replaced meanwhile.
        """
        versions = []
        for type_name, value, expiry_ms, content_type, flags, *paging in dumped:
            version: Version | None = Version(
                kind := type_name.decode(), value, expiry_ms, content_type.decode(), flags
            )
            if kind in COLLECTIONS:
                version = self._paged(key, kind, command, value, *paging).version(expiry_ms)
            if version is None:
                return None
            versions.append(version)
        return Entry(key, versions, context)

    def _paged(
        self, key: bytes, kind: str, command: bytes, page: list[bytes], cursor: bytes, expiries_ms: Any
    ) -> Collector:
        """Collects a collection from its first `page`, and from the further pages that `cursor` leads to. The result is empty
        if the key loses its type.

        A list or a stream that has changed meanwhile is read again in one request, if it fits into a reply, because an
        element may have moved past the reader.
        """
        found = Collector(kind)
        first = b""
        has_changed = False
        found.add(page, expiries_ms)
        while cursor:
            match self._checked(*self._dump(command, [key], cursor)):
                case [context, [name, page, _, _, _, cursor, expiries_ms]] if name.decode() == kind:
                    found.add(page, expiries_ms)
                    first = first or context
                    has_changed = context != first
                case _:
                    return Collector(kind)
        may_have_moved = has_changed and kind in READ_AT_ONCE and command == b"RW.DUMP"
        return self._read_at_once(key, kind) if may_have_moved and fits_one_record(found.members) else found

    def _read_at_once(self, key: bytes, kind: str) -> Collector:
        """Collects a list or a stream with one request. The result is empty if the key has another type by now."""
        found = Collector(kind)
        (reply,) = self._ask([(COLLECTIONS[kind].scan, key, *READ_AT_ONCE[kind])])
        if not (isinstance(reply, InvalidRequest) and str(reply).startswith("WRONGTYPE")):
            found.add(self._checked(reply))
        return found

    def write(self, changes: list[tuple[Entry, Entry]], *, overwrites: bool) -> dict[bytes, Unwritten]:
        """Replaces keys as `Target.write` describes, and returns the reason for each key that stays as it was."""
        temporaries = {
            new.key: temporary_name(new.key, self._key_bytes_max) for _, new in changes if self._needs_temporary(new)
        }
        self._delete_leftovers(temporaries.values())
        plans = {new.key: self._plan(old, new, temporaries.get(new.key, b""), overwrites) for old, new in changes}
        copied_bytes = sum(new.memory_bytes() for _, new in changes if new.key in temporaries)
        errors = self._follow(plans, copied_bytes / COPIED_BYTES_PER_S)
        self._delete([temporaries[key] for key in errors if key in temporaries])
        if temporaries.keys() - errors.keys():
            self._room_due_s = time.monotonic() + RECOUNT_S
        failed = [(old, new) for old, new in changes if new.key in errors]
        # A command may have been refused only when it was repeated.
        return {
            new.key: _reason(errors[new.key])
            for (old, new), present in zip(failed, self.read([new.key for _, new in failed]), strict=True)
            if not _was_written(old, new, present)
        }

    def merge(self, parts: list[tuple[bytes, SavedPart]]) -> list[int | Unwritten]:
        """Merges parts of saved values into their keys with RW.MERGE. Returns for each part the node's `Verdict`, or why the
        node has refused the part.
        """
        replies = self._ask([replacement.merge_command(key, part) for key, part in parts])
        return [_reason(each) if isinstance(each, RingwiseError) else each for each in replies]

    def _needs_temporary(self, new: Entry) -> bool:
        return bool(new.versions) and not replacement.fits_one_command(new)

    def _plan(self, old: Entry, new: Entry, temporary: bytes, overwrites: bool) -> Plan:
        if not new.versions:
            return replacement.deletion(old)
        expected = b"" if overwrites else old.context
        return replacement.by_temporary(new, expected, temporary) if temporary else replacement.at_once(new, expected)

    def _follow(self, plans: dict[bytes, Plan], copy_s: float) -> dict[bytes, RingwiseError]:
        """Sends the commands that replace each key (replacement.py), for all keys side by side, and returns the errors by
        key. The timeout of RW.PLACE is longer by `copy_s`, because it copies a temporary key.
        """
        errors: dict[bytes, RingwiseError] = {}
        # One step for each key at a time, so that a command that is sent again cannot overtake the next one.
        steps = {key: next(plan) for key, plan in plans.items()}
        while steps:
            requests = list(chain.from_iterable(steps.values()))
            is_long = any(words[0] == b"RW.PLACE" for words in requests)
            replies = iter(self._ask(requests, extra_s=copy_s if is_long else 0.0))
            sent = steps
            steps = {}
            for key, step in sent.items():
                own = list(islice(replies, len(step)))
                if refusals := [reply for reply in own if isinstance(reply, RingwiseError)]:
                    errors[key] = refusals[0]
                    continue
                try:
                    with suppress(StopIteration):
                        steps[key] = plans[key].send(own)
                except InvalidRequest as error:
                    errors[key] = error
        return errors

    @cached_property
    def _leftovers(self) -> list[bytes]:
        """Returns the temporary keys that other imports, which may have been interrupted, have left in the bucket."""
        return list(filter(is_temporary, chain.from_iterable(self._scan(b"MATCH", b"*%b*" % TEMPORARY))))

    def _delete_leftovers(self, temporaries: Iterable[bytes]) -> None:
        """Deletes the temporary keys that other imports have left for the keys that this import is about to write through
        `temporaries`. The bucket's quota may have no room for both.
        """
        if stems := set(map(stem_of, temporaries)):
            self._delete([key for key in self._leftovers if stem_of(key) in stems])

    def _delete(self, keys: list[bytes]) -> None:
        for reply in self._ask([(b"DEL", key) for key in keys]):
            if self._checked(reply):
                self._room_due_s = time.monotonic() + RECOUNT_S

    def _level_of(self, words: Words) -> str | None:
        """Returns the consistency level to send with a command, or None to send none. For a temporary key, a weaker level is
        raised to `strong`, because the read that copies the key into place must see all its writes.
        """
        if words[0] == b"RW.BUCKET":  # it takes no level
            return None
        if self._level is None or self._level.lower() in ("all", "linearizable"):
            return self._level
        is_on_temporary_key = any(map(is_temporary, words[1:2]))
        if not is_on_temporary_key:
            return self._level
        return "local_strong" if self._level.lower().startswith("local") else "strong"

    def _ask(self, requests: list[Words], *, waits_for_quorum: bool = True, extra_s: float = 0.0) -> list[Any]:
        """Sends the requests, and returns for each its reply, or the error with which it was refused.

        After a transient error, a request is repeated for up to PATIENCE_S, and then TransferError is raised. So a request
        must do no harm if it is applied twice. `extra_s` lengthens the timeout, for requests that take long.
        """
        prepared = [
            commands.request(words, self._level_of(words), True, lambda reply: reply, idempotent=True)
            for words in requests
        ]
        replies: list[Any] = []
        for batch in batches(prepared):
            deadline = time.monotonic() + PATIENCE_S
            outcomes = self._run(batch, self._deadline(None) + extra_s).outcomes
            has_warned = False
            while failed := [
                at for at, outcome in enumerate(outcomes) if self._is_transient(outcome, waits_for_quorum)
            ]:
                error = outcomes[failed[0]]
                if time.monotonic() > deadline:
                    raise TransferError(f"bucket {self.label}: {_cause(error)}; {self._advice(error)}")
                if not has_warned and not isinstance(error, QuotaReached):
                    has_warned = True
                    self._warn(f"bucket {self.label}: {_cause(error)}; trying again for up to {PATIENCE_S:.0f} s")
                time.sleep(PAUSE_S)
                again = self._run([batch[at] for at in failed], self._deadline(None) + extra_s).outcomes
                for at, outcome in zip(failed, again, strict=True):
                    outcomes[at] = outcome
            replies += outcomes
        return replies

    def _advice(self, error: object) -> str:
        if not isinstance(error, QuorumNotReached):
            return "see `ringwise status`, then run this command again"
        if self._takes_copies:
            return f"too few owners of some keys are up: {START_MEMBERS}"
        if self._level is None or self._level.lower() in ONE_COPY:
            return f"{NEEDS_MAJORITY}; {EXPORT_ONE}"
        return f"{START_MEMBERS}; {EXPORT_ONE}"

    def _is_transient(self, outcome: object, waits_for_quorum: bool) -> bool:
        """Returns whether an outcome is an error that a retry may overcome. Raises TransferError if the bucket is gone or
        denied.
        """
        if isinstance(outcome, NoSuchBucket | NotAuthenticated):
            self._checked(outcome)
        if isinstance(outcome, QuorumNotReached):
            return waits_for_quorum
        if isinstance(outcome, QuotaReached):
            return time.monotonic() < self._room_due_s
        return isinstance(outcome, RingwiseError) and not isinstance(outcome, InvalidRequest | ContextOvertaken)

    def _checked(self, reply: Any) -> Any:
        if isinstance(reply, RingwiseError):
            raise TransferError(f"bucket {self.label}: {reply}")
        return reply


def _incarnation_in(description: Mapping[str, Any]) -> str:
    return f"{description['number']}.{description['flushes']}"


def _cause(error: object) -> str:
    """Returns the text of a node's error without its advice to try again, which is meant for applications."""
    return str(error).partition("; try again")[0]


def _was_written(old: Entry, new: Entry, present: Entry) -> bool:
    """Returns whether a write that changes a key from `old` to `new` was applied, judging by the key's `present` entry. It is
    enough if the key has only the newest sibling of `new`, because some buckets keep no siblings.
    """
    found = present.fingerprint()
    return found.matches(new.fingerprint()) or (found != old.fingerprint() and found.matches(new.of_newest()))


def _reason(error: RingwiseError) -> Unwritten:
    """Turns the error of one key's write into the reason why that key stays as it was. Other keys may have been written."""
    if isinstance(error, ContextOvertaken):
        return OVERTAKEN
    return Unwritten(str(error).removeprefix("ERR ").replace("nothing was changed", "this key was not changed"))
