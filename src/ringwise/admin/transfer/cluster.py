"""The cluster as the source of an export and as the target of an import."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from typing import Any, TypeAlias

from ringwise.admin.bucket_defaults import UNCHANGED
from ringwise.admin.node_client import DECISION_TIMEOUT_S, Credentials, NodeClient, NodeError
from ringwise.admin.transfer.entry import (
    COLLECTIONS,
    PAGE_KEYS,
    Collector,
    Entry,
    Limits,
    Rules,
    TransferError,
    Version,
    Words,
)
from ringwise.admin.transfer.members import PAGE_MEMBERS, Members, by_hash, fits_one_record, in_order, in_pages
from ringwise.client import Client, commands
from ringwise.client.errors import InvalidRequest, NoSuchBucket, NotAuthenticated, QuorumNotReached, RingwiseError
from ringwise.client.pipeline import BATCH_BYTES, batches
from ringwise.core.cluster.bucket_rules import copies_decided_by
from ringwise.core.data.types.stream_rows import GROUPS
from ringwise.core.errors import RECOVER

PATIENCE_S = 60.0  # for a cluster that is overloaded or has lost its quorum: enough for the restart of a node
PAUSE_S = 0.5
READ_AT_ONCE: dict[str, Words] = {"list": (b"0", b"-1"), "stream": ()}  # with these arguments
Step: TypeAlias = Words | list[Words]  # the commands of a list may be applied in any order
ONE_COPY = ("one", "local_one")  # levels
NEEDS_MAJORITY = f"a linearizable key, such as one made by SET NX, needs a majority of its owners: {RECOVER}"
EXPORT_ONE = "'ringwise export --level one' saves what the members that are up have"


class Cluster:
    """The buckets and limits of a cluster. Raises CallError or TransferError."""

    def __init__(self, node: NodeClient, level: str, warn: Callable[[str], None]) -> None:
        """`warn` is told why a request has to wait."""
        self._node = node
        self._warn = warn
        self._level = level
        self._buckets = {each["bucket"]: each for each in node.json("RW.BUCKET", "LIST", timeout_s=DECISION_TIMEOUT_S)}
        self._addresses = [f"[{node.host}]:{node.port}", *node.json("RW.MEMBERS", timeout_s=DECISION_TIMEOUT_S)]
        settings = node.json("CONFIG", "GET", "rw.*", timeout_s=DECISION_TIMEOUT_S)
        self.limits = Limits(*(int(settings[f"rw.{noun}-bytes-max"]) for noun in ("key", "value", "collection")))

    def buckets(self) -> dict[str, Rules]:
        """The rules by bucket. A bucket that follows the N of bucket 0 has no rule `n`, and so fits any cluster."""
        return {label: rules_in(description) for label, description in self._buckets.items()}

    def open(self, bucket: str, *, exports: bool = False) -> BucketClient:
        """`exports`: nothing is written, so at level `one` a linearizable key may come from one copy, as all others do."""
        if bucket not in self._buckets:
            raise TransferError(f"there is no bucket {bucket!r}; `ringwise bucket list` shows all")
        takes_copies = exports and self._level.lower() in ONE_COPY
        credentials = self._node.credentials
        return BucketClient(self._addresses, credentials, self._buckets[bucket], self._level, self._warn, takes_copies)

    def ensure_bucket(self, bucket: str, rules: Rules) -> Rules:
        """Creates a bucket, or gives an unused numbered one these rules. Returns the rules that the bucket lacks then."""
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
    """Of a bucket as RW.BUCKET describes it."""
    others = {"bucket", "number", "flushes"} | (set() if copies_decided_by(description["number"]) else {"n"})
    return {name: value for name, value in description.items() if name not in others}


class BucketClient(Client):
    """Reads and writes whole entries, through another node if one fails. All methods raise TransferError."""

    def __init__(
        self,
        addresses: list[str],
        credentials: Credentials,
        description: dict[str, Any],
        level: str,
        warn: Callable[[str], None],
        takes_copies: bool,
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
        self.incarnation = f"{description['number']}.{description['flushes']}"
        self.unagreed = 0  # linearizable keys that were read from one copy
        self._knows_cursors = True  # RW.DUMP of release 0.4.0 does not (T6)
        self._has_ttl = bool(description["ttl"])
        self._warn = warn
        self._takes_copies = takes_copies

    def pages(self) -> Iterator[list[bytes]]:
        """All keys that exist throughout the iteration, each once."""
        cursor = b""
        while cursor != b"0":
            cursor, keys = self._checked(*self._ask([(b"SCAN", cursor or b"0", b"COUNT", b"%d" % PAGE_KEYS)]))
            yield keys

    def read(self, keys: list[bytes]) -> Iterator[Entry]:
        """An entry for each key, in order. A large collection is read only when the caller gets there."""
        for key, (command, reply) in zip(keys, self._first_dumps(keys), strict=True):
            while (entry := self._entry(key, command, *self._checked(reply))) is None:
                ((command, reply),) = self._first_dumps([key])
            self.unagreed += command == b"RW.DUMPCOPY"
            yield entry

    def _first_dumps(self, keys: list[bytes]) -> list[tuple[bytes, Any]]:
        """The replies, each behind the command that has got it."""
        replies = self._dump(b"RW.DUMP", keys, b"", waits_for_quorum=not self._takes_copies)
        dumps = [(b"RW.DUMP", reply) for reply in replies]
        failed = [at for at, reply in enumerate(replies) if isinstance(reply, QuorumNotReached)]
        for at, reply in zip(failed, self._dump(b"RW.DUMPCOPY", [keys[at] for at in failed], b""), strict=True):
            if isinstance(reply, InvalidRequest) and "unknown command" in str(reply):  # T6
                raise TransferError(f"bucket {self.label}: {_cause(replies[at])}; {NEEDS_MAJORITY}")
            dumps[at] = b"RW.DUMPCOPY", reply
        return dumps

    def _dump(self, command: bytes, keys: list[bytes], cursor: bytes, *, waits_for_quorum: bool = True) -> list[Any]:
        if self._knows_cursors:
            replies = self._ask([(command, key, cursor) for key in keys], waits_for_quorum=waits_for_quorum)
            if not any(
                isinstance(each, InvalidRequest) and "wrong number of arguments" in str(each) for each in replies
            ):
                return replies
            self._knows_cursors = False
        return self._ask([(command, key) for key in keys], waits_for_quorum=waits_for_quorum)

    def _entry(self, key: bytes, command: bytes, context: bytes, *dumped: list[Any]) -> Entry | None:
        """None if a collection was deleted or replaced while its pages were read."""
        versions = []
        for type_name, value, expiry_ms, content_type, flags, *paging in dumped:
            version: Version | None = Version(
                kind := type_name.decode(), value, expiry_ms, content_type.decode(), flags
            )
            if kind in COLLECTIONS:
                found = self._scanned(key, kind) if value is None else self._paged(key, kind, command, value, *paging)
                version = found.version(expiry_ms)
            if version is None:
                return None
            versions.append(version)
        return Entry(key, versions, context)

    def _paged(
        self, key: bytes, kind: str, command: bytes, page: list[bytes], cursor: bytes = b"", expiries_ms: Any = ()
    ) -> Collector:
        """Empty if the key has lost its type. A list or a stream that has changed meanwhile is read again at once, if it fits
        into a reply: an element may have moved past the reader."""
        found, first, has_changed = Collector(kind), b"", False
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
        return self._scanned(key, kind) if may_have_moved and fits_one_record(found.members) else found

    def _scanned(self, key: bytes, kind: str) -> Collector:
        """By the commands that every release has."""
        found, cursor = Collector(kind), b""
        while cursor != b"0":
            words = READ_AT_ONCE.get(kind, (cursor or b"0", b"COUNT", b"%d" % PAGE_MEMBERS))
            (reply,) = self._ask([(COLLECTIONS[kind].scan, key, *words)])
            if isinstance(reply, InvalidRequest) and str(reply).startswith("WRONGTYPE"):
                return Collector(kind)
            cursor, page = (b"0", self._checked(reply)) if kind in READ_AT_ONCE else self._checked(reply)
            found.add(page)
        return found

    def write(self, changes: list[tuple[Entry, Entry]]) -> dict[bytes, str]:
        """Turns the first entry of each pair, which `read` has returned, into the second one.

        Returns the keys that the cluster has refused, with its reasons. These keys are deleted, so that no half of a value stays.
        """
        plans = {new.key: self._commands(old, new) for old, new in changes}
        refusals: dict[bytes, str] = {}
        # One step for each key at a time, so that a command that is sent again cannot overtake the next one.
        while steps := {key: step for key, plan in plans.items() if (step := next(plan, None))}:
            sent = [
                (key, words) for key, step in steps.items() for words in (step if isinstance(step, list) else [step])
            ]
            for (key, _), reply in zip(sent, self._ask([words for _, words in sent]), strict=True):
                if isinstance(reply, InvalidRequest):
                    refusals[key] = str(reply).removeprefix("ERR ")
                    plans.pop(key, None)
        for reply in self._ask([(b"DEL", key) for key in refusals]):
            self._checked(reply)
        return refusals

    def _commands(self, old: Entry, new: Entry) -> Iterator[Step]:
        key = new.key
        delete = (b"RW.DEL", key, b"CONTEXT", old.context)
        if not new.versions:
            yield delete
            return
        visible = new.versions[0]
        if visible.type == "string":
            for version in reversed(new.versions):  # writes with the same context become siblings
                assert isinstance(version.value, bytes)
                labels = (b"TYPE", version.content_type.encode(), b"FLAGS", b"%d" % version.flags)
                expiry = (b"PXAT", b"%d" % version.expiry_ms) if version.expiry_ms else ()
                yield (b"RW.PUT", key, version.value, b"CONTEXT", old.context, *labels, *expiry)
        else:
            members = _reusable_members(old, visible.type)
            if old.versions and not members:
                yield delete
            if isinstance(visible.value, bytes):
                yield (b"RW.PFLOAD", key, visible.value)
            elif visible.type == "list":
                yield from _element_commands(key, visible.value)
            elif visible.type == "stream":
                yield from _in_parts((COLLECTIONS["stream"].add, key), _stream_rows(visible.value))
            else:
                expiring = old.versions[0].field_expiries if members else {}
                yield from _member_commands(key, visible.type, members, visible.value, expiring)
                yield from _expiry_commands(key, visible.field_expiries)
            if visible.expiry_ms:
                yield (b"PEXPIREAT", key, b"%d" % visible.expiry_ms)
        if self._has_ttl and not visible.expiry_ms:
            yield (b"PERSIST", key)

    def _ask(self, requests: list[Words], *, waits_for_quorum: bool = True) -> list[Any]:
        """The reply to each request, or its InvalidRequest. No harm stays if a request here is applied twice."""
        prepared = [
            commands.request(words, self._level, True, lambda reply: reply, idempotent=True) for words in requests
        ]
        replies: list[Any] = []
        for batch in batches(prepared):
            deadline = time.monotonic() + PATIENCE_S
            outcomes = self._run(batch, self._deadline(None)).outcomes
            has_warned = False
            while failed := [
                at for at, outcome in enumerate(outcomes) if self._is_transient(outcome, waits_for_quorum)
            ]:
                error = outcomes[failed[0]]
                if time.monotonic() > deadline:
                    raise TransferError(f"bucket {self.label}: {_cause(error)}; {self._advice(error)}")
                if not has_warned:
                    has_warned = True
                    self._warn(f"bucket {self.label}: {_cause(error)}; trying again for up to {PATIENCE_S:.0f} s")
                time.sleep(PAUSE_S)
                again = self._run([batch[at] for at in failed], self._deadline(None)).outcomes
                for at, outcome in zip(failed, again, strict=True):
                    outcomes[at] = outcome
            replies += outcomes
        return replies

    def _advice(self, error: object) -> str:
        if not isinstance(error, QuorumNotReached):
            return "see `ringwise status`, then run this command again"
        if self._takes_copies:
            return f"too few owners of some keys are up: {RECOVER}"
        if self._level is None or self._level.lower() in ONE_COPY:
            return f"{NEEDS_MAJORITY}; {EXPORT_ONE}"
        return f"{RECOVER}; {EXPORT_ONE}"

    def _is_transient(self, outcome: object, waits_for_quorum: bool) -> bool:
        """Whether this is an error that a later attempt may not meet. Raises errors that concern the whole bucket."""
        if isinstance(outcome, NoSuchBucket | NotAuthenticated):
            self._checked(outcome)
        if isinstance(outcome, QuorumNotReached):
            return waits_for_quorum
        return isinstance(outcome, RingwiseError) and not isinstance(outcome, InvalidRequest)

    def _checked(self, reply: Any) -> Any:
        if isinstance(reply, RingwiseError):
            raise TransferError(f"bucket {self.label}: {reply}")
        return reply


def _cause(error: object) -> str:
    """A node's error without its advice, which is meant for applications."""
    return str(error).partition("; try again")[0]


def _reusable_members(old: Entry, kind: str) -> Members:
    """The members that need not be written again. A collection with an expiry has none: it could expire during the write."""
    match old.versions:
        case [Version(type=old_kind, value=members, expiry_ms=0)] if old_kind == kind not in READ_AT_ONCE:
            return {} if isinstance(members, bytes) else members
    return {}


def _member_commands(key: bytes, kind: str, old: Members, new: Members, expiring: Members) -> Iterator[Words]:
    """The `expiring` ones of the old fields are written again, which clears their expiry."""
    yield from _in_parts((COLLECTIONS[kind].remove, key), ((name,) for name in old if name not in new))
    added = (
        (name,) if kind == "set" else (name, value) if kind == "hash" else (value, name)
        for name, value in by_hash(new)
        if old.get(name) != value or name in expiring
    )
    yield from _in_parts((COLLECTIONS[kind].add, key), added)


def _expiry_commands(key: bytes, expiries: Members) -> Iterator[list[Words]]:
    for page in in_pages(by_hash(expiries)):
        by_time = defaultdict(list)
        for name, expiry_ms in page:
            by_time[expiry_ms].append(name)
        yield [(b"HPEXPIREAT", key, ms, b"FIELDS", b"%d" % len(names), *names) for ms, names in by_time.items()]


def _stream_rows(members: Members) -> Iterator[Words]:
    """The entries come before the groups that have read them."""
    for are_groups in (False, True):
        yield from ((name + rest,) for name, rest in in_order(members) if name.startswith(GROUPS) == are_groups)


def _element_commands(key: bytes, elements: Members) -> Iterator[Words]:
    """If a push is applied twice, the command after it removes the repetition."""
    length = 0
    for words in _in_parts((COLLECTIONS["list"].add, key), ((element,) for _, element in in_order(elements))):
        yield words
        length += len(words) - 2
        yield (COLLECTIONS["list"].remove, key, b"0", b"%d" % (length - 1))


def _in_parts(head: Words, members: Iterator[Words]) -> Iterator[Words]:
    words: list[bytes] = []
    size_bytes = 0
    for member in members:
        words += member
        size_bytes += sum(map(len, member))
        if len(words) >= PAGE_MEMBERS * len(member) or size_bytes >= BATCH_BYTES:
            yield (*head, *words)
            words, size_bytes = [], 0
    if words:
        yield (*head, *words)
