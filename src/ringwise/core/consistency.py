"""Consistency levels: how many owners have to answer a read (R) and acknowledge a write (W). Each request may choose one (R2).

| level    | R        | W        | reads repair before they answer |
| -------- | -------- | -------- | ------------------------------- |
| `one`    | 1        | 1        | no                              |
| `quorum` | majority | majority | no                              |
| `all`    | N        | N        | yes                             |
| `strong` | majority | majority | yes: reads never go back (R3)   |
| `r=,w=`  | number   | number   | no; a missing number is that of `quorum` |

`eventual` is another name of `one`. Nodes neither store nor send it, since earlier versions do not know it (`canonical`).

These count the owners of all data centres together. `local_one`, `local_quorum` and `local_strong` count only those in the data
centre of the coordinator, and `each_quorum` needs a majority in every one (R10).

At `linearizable`, all operations on the key take effect one after another (core/consensus/linearizable_keys.py).

`one`, `quorum`, `local_one` and `local_quorum` are sloppy: if an owner cannot be reached, a fallback node counts
(core/handoff/fallbacks.py). All others count owners only.

A step that needs a majority *raises* a sloppy level (R23). It then runs as at `strong`, but keeps its write barrier (R11).

If R + W > N, every read meets every acknowledged write. If W + W > N, a later `SET` wins over an earlier one (V5).
"""

import re
from functools import lru_cache

import msgspec

from ringwise.core.errors import ImpossibleLevel, UnknownLevel

MAJORITY = 0
ALL_OWNERS = -1
# The scopes of a level: all owners together, those of one data centre, or each data centre by itself. NEAR is all owners
# together, with enough of this data centre among them to meet each of its majorities.
EVERYWHERE, LOCAL, EACH, NEAR = range(4)

_COUNT = rb"((?:local_)?(?:one|quorum|strong)|each_quorum|all|[1-9][0-9]?)"
_R_AND_W = re.compile(rb"(r|w)=%b(?:,(?!\1)(r|w)=%b)?" % (_COUNT, _COUNT))
_WORD = re.compile(rb"\w+")


def canonical(text: bytes) -> bytes:
    """Returns the text of a level in lower case, and with aliases replaced: `r=Eventual,w=2` gives `r=one,w=2`."""
    return _WORD.sub(lambda word: LEVELS[word[0]].name.encode() if word[0] in LEVELS else word[0], text.lower())


def needed(count: int, n: int) -> int:
    """Returns how many of a key's `n` owners `count` stands for. `count` is a number, MAJORITY or ALL_OWNERS."""
    if count == MAJORITY:
        return n // 2 + 1
    return n if count == ALL_OWNERS else count


def _count_code(count: int, scope: int) -> int:
    """Encodes R or W with its scope in one byte. Counts are below 100, and scopes but EVERYWHERE allow only 1 or MAJORITY."""
    return (count + 100 * scope) & 0xFF


class Level(msgspec.Struct, frozen=True):
    """A consistency level. `r` and `w` are each a number of owners, MAJORITY or ALL_OWNERS."""

    r: int
    w: int
    repair: bool
    name: str
    sloppy: bool = False  # fallback nodes count
    linearizable: bool = False  # R and W do not matter
    read_scope: int = EVERYWHERE
    write_scope: int = EVERYWHERE
    synced: bool = False  # that of the reads and steps on linearizable keys: owners answer with what is on their disks
    is_raised: bool = False  # its client has asked for a sloppy level, whose writes may end on fallback nodes (R11)
    is_default: bool = False  # It is, or was raised from, the `local_quorum` that nobody has chosen (R23).
    code: int = 0  # a small number for each level, by which the hot path groups operations

    def __post_init__(self) -> None:
        r = _count_code(self.r, self.read_scope)
        w = _count_code(self.w, self.write_scope)
        is_special = self.sloppy or self.linearizable or self.is_raised  # `repair` and `synced` tell these apart
        code = self.synced << 18 | is_special << 17 | r << 9 | w << 1 | self.repair
        msgspec.structs.force_setattr(self, "code", code)

    @classmethod
    def parse(cls, text: bytes) -> Level:
        """Returns the level with this name, such as `quorum` or `r=1,w=3`, in any letter case. Raises UnknownLevel."""
        text = text.lower()
        level = LEVELS.get(text)
        if level is not None:
            return level
        match = _R_AND_W.fullmatch(canonical(text))
        counts = {match[1]: match[2], match[3]: match[4]} if match else {}
        r = counts.get(b"r", b"")
        w = counts.get(b"w", b"")
        if w and text.startswith(b"r=") and not (r + w).isdigit():
            return cls.of(r, w)
        if not (r + w).isdigit():
            raise UnknownLevel(text.decode("utf-8", "replace"))
        name = ",".join(f"{which}={count.decode()}" for which, count in (("r", r), ("w", w)) if count)
        return cls(r=int(r or MAJORITY), w=int(w or MAJORITY), repair=False, name=name)

    @classmethod
    def of(cls, r: bytes, w: bytes) -> Level:
        """Returns the level that reads as `r` and writes as `w`, each a number or a name. It is sloppy only if both are.
        Raises UnknownLevel if a name is unknown, or only one of the two is `linearizable`.
        """
        reads, writes = (cls.parse(text if not text.isdigit() else b"r=%b,w=%b" % (text, text)) for text in (r, w))
        if reads == writes:
            return reads
        name = canonical(b"r=%b,w=%b" % (r, w)).decode()
        if reads.linearizable or writes.linearizable:  # an order of all operations has no halves
            raise UnknownLevel(name)
        sloppy = reads.sloppy and writes.sloppy
        return cls(reads.r, writes.w, reads.repair, name, sloppy, False, reads.read_scope, writes.write_scope)

    def needed_reads(self, n: int) -> int:
        return needed(self.r, n)

    def needed_writes(self, n: int) -> int:
        return needed(self.w, n)

    def has_majority(self, n: int) -> bool:
        """Returns whether the level reads and writes a majority of all `n` owners. `one` and local levels never do."""
        if LOCAL in (self.read_scope, self.write_scope) or 1 in (self.r, self.w):
            return False
        return 2 * min(needed(self.r, n), needed(self.w, n)) > n

    def check(self, n: int) -> None:
        """Raises ImpossibleLevel if the level needs more than `n` owners."""
        if self.r > n or self.w > n:
            raise ImpossibleLevel(self.name, max(self.r, self.w), n)


@lru_cache(maxsize=256)
def without_fallbacks(level: Level) -> Level:
    """Returns a variant of the level that counts only owners, and no fallback nodes.

    A write at this variant must not be forwarded: only the level's name travels, and that is unchanged.
    """
    return msgspec.structs.replace(level, sloppy=False, code=level.code & ~(level.sloppy << 17))


@lru_cache(maxsize=256)
def with_sync(level: Level, n: int) -> Level:
    """Returns the level for a `MULTI` or script at `level` that uses a linearizable key beside other keys. It needs at least a
    majority of the `n` owners, and these answer only with what is on their disks.
    """
    both = covering((STRONG, RAISED_QUORUM if level is RAISED_DEFAULT else level), n, True)
    if level.synced or (both.r == both.w == MAJORITY and both.read_scope == both.write_scope == EVERYWHERE):
        return SYNCED
    return Level(both.r, both.w, True, both.name, False, False, both.read_scope, both.write_scope, True)


@lru_cache(maxsize=256)
def covering(levels: tuple[Level, ...], n: int, spans_datacenters: bool) -> Level:
    """Returns a level that gives the guarantees of all `levels`, for a transaction that combines commands at these levels.

    That is the first of `levels` that gives them all. If none does, it is the weakest level with enough of the `n` owners and
    without fallback nodes. That level may lack read repair, which a transaction does anyway (R2).
    """

    def is_enough(count: int, scope: int, asked: int, asked_scope: int, is_sloppy: bool) -> bool:
        """Returns whether `count` owners in `scope` are at least as strong as `asked` owners in `asked_scope`.

        A majority of all owners need not include a local majority. It is enough for a sloppy level, though, which promises one
        only while the local owners answer, and these are always asked first.
        """
        is_implied = asked == 1 or (asked_scope == LOCAL and (is_sloppy or not spans_datacenters))
        is_as_wide = is_implied or count == ALL_OWNERS or scope in (asked_scope, EACH)
        return is_as_wide and needed(count, n) >= min(needed(asked, n), n)

    def reads_enough(level: Level) -> bool:
        return all(is_enough(level.r, level.read_scope, each.r, each.read_scope, each.sloppy) for each in levels)

    def writes_enough(level: Level) -> bool:
        return all(is_enough(level.w, level.write_scope, each.w, each.write_scope, each.sloppy) for each in levels)

    if any(each.linearizable for each in levels):
        return LINEARIZABLE
    may_be_raised = all(each.sloppy or each.is_raised for each in levels)
    for level in filter(reads_enough, filter(writes_enough, levels)):
        is_as_strict = all(level.repair >= each.repair and level.sloppy <= each.sloppy for each in levels)
        if is_as_strict and level.is_raised <= may_be_raised:
            return level
    numbers = [b"%d" % count for count in range(needed(MAJORITY, n) + 1, n)]
    names = b"local_strong", b"strong", b"each_quorum", *numbers, b"all"
    reads = next(name for name in names if reads_enough(Level.of(name, name)))
    return Level.of(reads, next(name for name in names if writes_enough(Level.of(name, name))))


@lru_cache(maxsize=256)
def with_majority(level: Level, n: int, spans_datacenters: bool) -> Level:
    """Returns the client's `level`, raised if necessary so that it reads from and writes to a majority of all `n` owners."""
    if level.is_default:
        return RAISED_DEFAULT
    both = covering((level, STRONG), n, spans_datacenters)
    return RAISED_QUORUM if both is STRONG and (level.sloppy or level.is_raised) else both


@lru_cache(maxsize=256)
def level_named(name: bytes) -> Level:
    """Returns the level that a peer has named in a message. Raises UnknownLevel."""
    return _RAISED.get(name) or Level.parse(name)


ONE = Level(r=1, w=1, repair=False, name="one", sloppy=True)
QUORUM = Level(r=MAJORITY, w=MAJORITY, repair=False, name="quorum", sloppy=True)
ALL = Level(r=ALL_OWNERS, w=ALL_OWNERS, repair=True, name="all")
STRONG = Level(r=MAJORITY, w=MAJORITY, repair=True, name="strong")
LINEARIZABLE = Level(r=MAJORITY, w=MAJORITY, repair=True, name="linearizable", linearizable=True, synced=True)
# A node uses these for `linearizable`, and for any level on a linearizable key. They set no linearizable flag, and keep the
# name for other nodes.
SYNCED, SYNCED_IN_EACH = (
    Level(MAJORITY, MAJORITY, True, LINEARIZABLE.name, False, False, scope, scope, True) for scope in (EVERYWHERE, EACH)
)
LOCAL_ONE, LOCAL_QUORUM, LOCAL_STRONG = (
    Level(level.r, level.w, level.repair, f"local_{level.name}", level.sloppy, read_scope=LOCAL, write_scope=LOCAL)
    for level in (ONE, QUORUM, STRONG)
)
LOCAL_BY_DEFAULT = msgspec.structs.replace(LOCAL_QUORUM, is_default=True)
EACH_QUORUM = Level(r=MAJORITY, w=MAJORITY, repair=False, name="each_quorum", read_scope=EACH, write_scope=EACH)
# No other level has such a name, because `parse` shortens it.
RAISED_QUORUM, RAISED_LOCAL_QUORUM = (
    Level(MAJORITY, MAJORITY, True, f"r={name},w={name}", read_scope=scope, write_scope=scope, is_raised=True)
    for name, scope in ((STRONG.name, EVERYWHERE), (LOCAL_STRONG.name, LOCAL))
)
# It also meets the reads and writes of its data centre that have stayed at the default level.
RAISED_DEFAULT = Level(
    MAJORITY,
    MAJORITY,
    True,
    RAISED_QUORUM.name.upper(),
    read_scope=NEAR,
    write_scope=NEAR,
    is_raised=True,
    is_default=True,
)
_RAISED = {level.name.encode(): level for level in (RAISED_QUORUM, RAISED_LOCAL_QUORUM, RAISED_DEFAULT)}

LEVELS = {
    level.name.encode(): level
    for level in (ONE, QUORUM, ALL, STRONG, LINEARIZABLE, LOCAL_ONE, LOCAL_QUORUM, LOCAL_STRONG, EACH_QUORUM)
} | {b"eventual": ONE}
