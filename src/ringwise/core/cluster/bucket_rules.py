"""Buckets (T2): namespaces with their own rules. All owners need the same rules, so a change of them is a new document.

    name or number ─▶ create, change, drop, flush_all: functions of the present document ─▶ Paxos ─▶ bucket_catalog.py

Numbers 0 to 15 always exist, as in Redis, so clients need no agreement before their first write. A bucket with a name has to be
created. It gets a number that none had before, so a node that missed the end of one bucket cannot confuse it with another.

The rules are N, the policy for siblings, the default R and W, the default time to live, and the engine.

N of bucket 0 is that of all buckets that have none of their own. A bucket that was created with another N has slots of its own
(bucket_slots.py). If N changes, the owners follow by moves (slot_moves.py). A grouped bucket has slots of its own, too.
"""

from __future__ import annotations

import re
from collections.abc import Collection

import msgspec
from msgspec import structs

from ringwise.core.cluster.bucket_slots import (
    GROUPED,
    OWN_NUMBERS,
    OWN_NUMBERS_EACH,
    is_grouped,
    own_range,
    slots_of_bucket,
)
from ringwise.core.cluster.copies import Copies, copies_in, label_of, least_copies
from ringwise.core.cluster.document import NUMBERED_BUCKETS, BucketRules, Document
from ringwise.core.cluster.document_changes import (
    ChangeRefused,
    change_members,
    make_table,
    next_incarnation,
    with_planned_table,
    with_rules,
)
from ringwise.core.cluster.placement import plan
from ringwise.core.cluster.ring import OWN_RANGES, OWN_SLOTS
from ringwise.core.consistency import QUORUM, STRONG, Level
from ringwise.core.data.keys import ENGINES, MEMORY, first_incarnation
from ringwise.core.errors import Failure

SIBLINGS = "siblings"
LWW = "lww"
POLICIES = (SIBLINGS, LWW)
MERGE = "merge:"  # a prefix: the name of the function follows (core/replication/merge_functions.py)
LRU, LFU = EVICTIONS = "lru", "lfu"
MEMORY_MB_DEFAULT = 256
MEMORY_MB_MAX = 1024 * 1024  # more is a mistake in the unit
QUOTA_MB_MAX = 1024**3  # a pebibyte
NAMED_MAX = 1000  # each needs some kilobytes on every node, and slows the listing of a slot down
N_MAX = 15  # more copies would only make every write slower
CACHE_MS_MAX = 60_000
TTL_S_MAX = 10 * 365 * 86_400  # ten years: a longer one is a mistake in the unit

_MERGED = re.compile(MERGE + r"[A-Za-z0-9_.-]{1,64}")
_NAME = re.compile(r"[a-z][a-z0-9_.-]{0,63}")


class NeedsEmpty(ChangeRefused):
    """Refuses a change of rules that only an empty bucket can take."""


class Settings(msgspec.Struct, frozen=True):
    """The rules to change. None leaves a rule as it is."""

    n: Copies | None = None
    r: str | None = None
    w: str | None = None
    policy: str | None = None
    ttl_s: int | None = None
    cache_ms: int | None = None
    engine: str | None = None
    max_mb: int | None = None
    eviction: str | None = None
    log: bool | None = None
    conditions: str | None = None
    atomic: bool | None = None
    quota_mb: int | None = None
    grouped: bool | None = None  # is in the number of the bucket (bucket_slots.py)


def find(document: Document, label: str) -> BucketRules | None:
    return next((rules for rules in document.all_buckets() if rules.label == label), None)


def is_name(label: str) -> bool:
    return _NAME.fullmatch(label) is not None


def is_label(label: str) -> bool:
    """Returns whether the text is a valid name for a bucket, or one of the numbers 0 to 15."""
    return is_name(label) or label in map(str, range(NUMBERED_BUCKETS))


def create(document: Document, name: str, settings: Settings, waiting: Collection[str] = ()) -> Document | None:
    """Adds a bucket, or returns None if it exists with these settings. Raises ChangeRefused if it cannot be added.

    `waiting` has the data centres whose nodes wait to join. N may name these, too, which lets them in (T7).
    """
    if not is_name(name):
        raise ChangeRefused(
            "a bucket's name has 1 to 64 of a-z, 0-9, '_', '-', '.', and begins with a letter; "
            f"the numbers 0 to {NUMBERED_BUCKETS - 1} are there already"
        )
    _check_datacenters(document, settings.n, waiting, None)
    present = find(document, name)
    if present is not None:
        if _new_rules(present, settings) == present and settings.grouped in (None, is_grouped(present.number)):
            return None
        raise ChangeRefused(f"there is a bucket {name} already, with other rules: ringwise bucket show {name}")
    if sum(bool(rules.name) for rules in document.buckets) >= NAMED_MAX:
        raise ChangeRefused(f"there are {NAMED_MAX:,} buckets, the most there can be")
    # A bucket that names its data centres must not follow bucket 0 to other ones.
    if settings.n not in (None, document.replicas) or isinstance(settings.n, dict) or settings.grouped:
        rules = _new_rules(BucketRules(name=name, n=document.replicas), settings)
        return _with_own_slots(document, rules, bool(settings.grouped))
    number = NUMBERED_BUCKETS + document.named
    if number >= OWN_NUMBERS:
        raise ChangeRefused(
            f"{document.named:,} buckets were created so far, the most there can be; flush one instead of dropping it"
        )
    rules = _new_rules(BucketRules(number, name, document.replicas), settings)
    return structs.replace(with_rules(document, [rules]), named=document.named + 1)


def _new_rules(rules: BucketRules, settings: Settings) -> BucketRules:
    """Returns the rules with these settings applied. If the settings change the engine or make the bucket grouped, the
    defaults for that kind of bucket are applied first.
    """
    if settings.grouped and not is_grouped(rules.number):
        rules = structs.replace(rules, conditions="ordered", r=rules.r or STRONG.name, w=rules.w or STRONG.name)
    engine = settings.engine if settings.engine in ENGINES else rules.engine
    if engine == rules.engine:
        return with_settings(rules, settings)
    incarnation = first_incarnation(engine) + rules.flushes
    policy = SIBLINGS if rules.evicts else rules.policy
    rules = structs.replace(
        rules, engine=engine, incarnation=incarnation, policy=policy, max_mb=0, eviction="", log=True
    )
    if engine == MEMORY:
        rules = structs.replace(rules, policy=LWW, max_mb=MEMORY_MB_DEFAULT, eviction=LRU)
    return with_settings(rules, settings)


def _with_own_slots(document: Document, rules: BucketRules, grouped: bool) -> Document:
    """Adds a bucket with a free range of slots and an unused number. The slots hold no data, so they get their owners at once."""
    if document.table.routes:
        raise ChangeRefused("slots are moving to other members: wait for them", again=True)
    taken = {own_range(rules.number) for rules in document.buckets}
    named = [*document.own_named, *[0] * (OWN_RANGES - len(document.own_named))]
    most = OWN_NUMBERS_EACH - grouped  # the very last number is that of hints
    own = next((each for each in range(OWN_RANGES) if each not in taken and named[each] < most), None)
    if own is None:
        raise ChangeRefused(f"{OWN_RANGES} buckets are grouped or have an N of their own, the most there can be")
    rules = structs.replace(rules, number=OWN_NUMBERS + own * OWN_NUMBERS_EACH + named[own] + GROUPED * grouped)
    named[own] += 1
    while not named[-1]:
        named.pop()
    members = [member for member in document.members if member.weight]
    first = slots_of_bucket(rules.number).start
    owners = document.owners()
    changed = document.changed()
    owners[first : first + OWN_SLOTS] = plan(members, rules.n, None, OWN_SLOTS)
    filling = set(document.bootstrapping)
    if any(len(filling.intersection(each)) > 1 for each in owners[first : first + OWN_SLOTS]):  # T4
        raise ChangeRefused(
            "several of its owners are being filled in the place of lost ones: wait for them", again=True
        )
    changed[first : first + OWN_SLOTS] = [document.epoch + 1] * OWN_SLOTS
    table = make_table(document.members, owners, changed)
    return structs.replace(with_rules(document, [rules]), table=table, own_named=named)


def change(
    document: Document, label: str, settings: Settings, is_empty: bool = False, waiting: Collection[str] = ()
) -> Document | None:
    """Changes the rules of a bucket, or returns None if it has these settings. `waiting` is as for `create`.

    Raises ChangeRefused if the change is invalid, or impossible now. Some changes, such as another engine, raise NeedsEmpty
    unless the caller has found that the bucket `is_empty`.
    """
    rules = _existing(document, label)
    _check_datacenters(document, settings.n, waiting, rules.n)
    changed = _new_rules(rules, settings)
    grouped = is_grouped(rules.number) if settings.grouped is None else settings.grouped
    regroups = grouped != is_grouped(rules.number)
    if changed == rules and not regroups:
        return None
    if regroups and not rules.number:
        raise ChangeRefused("bucket 0 is always spread over all nodes: group another one, such as 1, and SELECT that")
    datacenters = sum(copies_in(rules.n, datacenter) > 0 for datacenter in document.datacenters)
    is_spread = datacenters > 1 or (document.settled and len(document.datacenters) > 1)
    # V10: a linearizable bucket does not ask each data centre for its ordinary writes.
    skips_writes = document.formed and is_spread and level_of(changed).linearizable and not level_of(rules).linearizable
    needs_slots = regroups or (changed.n != rules.n and 0 < rules.number < NUMBERED_BUCKETS)
    anew = "an N of its own" if needs_slots else "another engine" if changed.engine != rules.engine else ""
    anew = "another grouping" if regroups else anew
    anew = anew or ("this level, since a write may be in one data centre only" if skips_writes else "")
    # Linearizable keys stay so in an ordered bucket. The other way, SET NX would take keys out of the steps that they share.
    if not is_empty and (anew or (rules.conditions, changed.conditions) == ("ordered", "agreed")):
        what = anew or "agreed conditions"
        raise NeedsEmpty(
            f"bucket {label} has keys, so it cannot take {what}: empty it with FLUSHDB, or create a new bucket"
        )
    if anew:
        changed = structs.replace(next_incarnation(changed), remade=True)
    if needs_slots:
        others = [each for each in document.buckets if each.number != rules.number]
        rules = structs.replace(changed, name=label)
        return _with_own_slots(structs.replace(document, buckets=others), rules, grouped)
    return with_rules(document, [changed]) if changed.n == rules.n else _with_other_copies(document, rules, changed)


def _with_other_copies(document: Document, rules: BucketRules, changed: BucketRules) -> Document:
    """Gives a bucket the N of its `changed` rules. If the cluster holds data, later documents move the slots."""
    if copies_decided_by(rules.number) != rules.number:
        raise ChangeRefused(
            f"bucket {rules.label} has the N of bucket 0: change that one, or create another bucket with the N that you need"
        )
    if document.settled:
        raise ChangeRefused("slots are moving: wait for them, or run 'ringwise abort' first", again=True)
    others = document.buckets[1:] if rules.number == 0 else []
    same = [with_settings(each, Settings(n=changed.n)) for each in others if not copies_decided_by(each.number)]
    following = with_rules(document, [*same, changed])
    if document.formed:
        # R and W have to be possible until the copies are there.
        with_settings(changed, Settings(n=min(rules.n, changed.n, key=least_copies)))
        before = {copies_decided_by(each.number): each.n for each in document.buckets}
        changes = {"buckets": following.buckets, "settled_copies": list(before.items())}
        return change_members(document, document.members, **changes)
    return with_planned_table(structs.replace(following, epoch=document.epoch), document.members)


def _check_datacenters(document: Document, n: Copies | None, waiting: Collection[str], before: Copies | None) -> None:
    """Raises ChangeRefused if `n` names a data centre that has neither members nor nodes that are `waiting` to join.

    Waiting nodes may never join. So if `n` names their data centre, it must still put as many copies on the present members
    as the earlier N, `before`, did. A new bucket needs one such copy.
    """
    if not isinstance(n, dict):
        return
    present = {member.dc for member in document.members if member.weight}
    names = ", ".join(sorted(map(label_of, present)))
    needed = 1 if before is None else sum(copies_in(before, each) for each in present)
    for datacenter in sorted(n.keys() - present):
        label = label_of(datacenter)
        if datacenter not in waiting:
            raise ChangeRefused(f"no member is in a data centre {label}; the members are in {names}")
        if sum(copies_in(n, each) for each in present) < needed:
            raise ChangeRefused(
                f"the nodes of {label} have not joined yet: first let them in with an N that also keeps the copies in {names}"
            )


def copies_decided_by(number: int) -> int:
    """Returns the number of the bucket whose N applies to this bucket: its own if it has slots of its own, and otherwise 0."""
    return 0 if own_range(number) is None else number


def drop(document: Document, label: str) -> Document:
    """Removes a named bucket, and gives up its data (T5). Raises ChangeRefused for an unknown or a numbered bucket."""
    rules = _existing(document, label)
    if rules.is_numbered:
        raise ChangeRefused(f"bucket {label} is always there; FLUSHDB empties it")
    return document.successor(buckets=[each for each in document.buckets if each.number != rules.number])


def flush_all(document: Document) -> Document:
    """Empties every bucket, by giving it its next incarnation."""
    return with_rules(document, [next_incarnation(rules) for rules in document.all_buckets()])


def level_of(rules: BucketRules, default: Level = QUORUM) -> Level:
    """Returns the level of operations that ask for none. `default` supplies an R or W that the rules leave unset."""
    return Level.of((rules.r or default.name).encode(), (rules.w or default.name).encode())


def _existing(document: Document, label: str) -> BucketRules:
    rules = find(document, label)
    if rules is None:
        raise ChangeRefused(f"there is no bucket {label!r}; `ringwise bucket list` shows all")
    return rules


def with_settings(rules: BucketRules, settings: Settings) -> BucketRules:
    """Returns the rules with these settings. Raises ChangeRefused if the result is invalid."""
    changes = {name: value for name, value in structs.asdict(settings).items() if value is not None}
    is_one_group = changes.pop("grouped", is_grouped(rules.number))
    changed = structs.replace(rules, **changes)
    n = least_copies(changed.n)
    policy = changed.policy
    if not 1 <= n <= N_MAX or (isinstance(changed.n, dict) and min(changed.n.values()) < 1):
        raise ChangeRefused(f"N, the number of copies, is 1 to {N_MAX}")
    for which, text in (("R", changed.r), ("W", changed.w)):
        if text.isdigit() and int(text) > n:
            raise ChangeRefused(f"{which} = {text} is too many: a key has N = {n} owners")
    try:
        level_of(changed).check(n)
    except Failure as error:
        raise ChangeRefused(
            f"R and W are levels such as quorum, a number up to N, or both linearizable: {error}"
        ) from error
    if policy not in POLICIES and not _MERGED.fullmatch(policy):
        raise ChangeRefused(f"there is no policy {policy!r}; there are {', '.join(POLICIES)}, {MERGE}NAME")
    if changed.conditions not in ("agreed", "ordered"):
        raise ChangeRefused(f"conditions are agreed or ordered, not {changed.conditions!r}")
    if is_one_group and (changed.conditions != "ordered" or level_of(changed).linearizable or policy not in POLICIES):
        raise ChangeRefused(
            "a grouped bucket cannot be linearizable, or have agreed conditions or a merge function: "
            "its keys share transactions"
        )
    _check_engine(changed)
    if not 0 <= changed.ttl_s <= TTL_S_MAX:
        raise ChangeRefused(f"a time to live is 0 (for ever) to {TTL_S_MAX:,} seconds")
    if not 0 <= changed.cache_ms <= CACHE_MS_MAX:
        raise ChangeRefused(f"a read may be answered again for 0 (never) to {CACHE_MS_MAX:,} milliseconds")
    if not 0 <= changed.quota_mb <= QUOTA_MB_MAX:
        raise ChangeRefused(f"a quota is 0 (none) to {QUOTA_MB_MAX:,} MiB")
    return changed


def _check_engine(rules: BucketRules) -> None:
    if rules.engine not in ENGINES:
        raise ChangeRefused(f"there is no engine {rules.engine!r}; there are {', '.join(ENGINES)}")
    if rules.engine != MEMORY:
        if rules.max_mb or rules.eviction or not rules.log:
            raise ChangeRefused("--max-mb, --eviction and --log are for buckets with --engine memory")
    elif not 1 <= rules.max_mb <= MEMORY_MB_MAX:
        raise ChangeRefused(f"a bucket may have 1 to {MEMORY_MB_MAX:,} MiB of memory on each node")
    elif rules.eviction not in EVICTIONS:
        raise ChangeRefused(f"there is no eviction {rules.eviction!r}; there are {', '.join(EVICTIONS)}")
    elif rules.policy != LWW:
        raise ChangeRefused("a bucket that evicts keys cannot tell siblings from old values, so its policy is lww")
    elif level_of(rules).linearizable:
        raise ChangeRefused("linearizable keys cannot be evicted: give this bucket the engine lsm or btree")
