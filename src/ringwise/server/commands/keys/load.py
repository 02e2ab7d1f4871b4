"""Has the commands by which `ringwise import` and `restore --bucket` write keys.

RW.LOAD and RW.PLACE replace a key in one step (core/operations/load.py). RW.MERGE adds to it (core/operations/saved_merge.py).
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from msgspec import msgpack

from ringwise.core.config import WHOLE_BYTES_MAX
from ringwise.core.data.causal_context import Context
from ringwise.core.data.merging import reading
from ringwise.core.data.record import Sibling, size_of
from ringwise.core.data.types import hyperloglog
from ringwise.core.data.types.counter import is_session
from ringwise.core.data.types.or_list import EDITED, is_sort_key
from ringwise.core.data.types.or_map import HASH, LIST, SORTED, STREAM, entry_of, score_bytes
from ringwise.core.data.types.or_set import MEMBER
from ringwise.core.errors import BadContext, CopyTooLarge, OverLimit, ValueTooLong, WrongType
from ringwise.core.fibers import wait
from ringwise.core.operations.copy import copied_entries, copied_values
from ringwise.core.operations.large_copy import content_of
from ringwise.core.operations.load import load_collection, load_entries, load_staged, load_strings
from ringwise.core.operations.saved_merge import decode_part, is_valid, merge_part
from ringwise.core.slices import paced
from ringwise.server.commands.collections.sorted_sets import score_in
from ringwise.server.commands.keys.versions import content_type_of
from ringwise.server.errors import SYNTAX, CommandError
from ringwise.server.execute import large_copies
from ringwise.server.execute.arguments import FLAGS_MAX, integer_of
from ringwise.server.execute.function import always
from ringwise.server.execute.parser import Data, Key
from ringwise.server.execute.plan import PlanView, after_writes
from ringwise.server.execute.shapes import plan
from ringwise.server.execute.view import DONE, View
from ringwise.wire.frame import MALFORMED
from ringwise.wire.replies import Value

_NO_PART = "ERR this is no part of a saved value; use 'ringwise restore --bucket --merge'"
WORDS_MAX = 4_000  # of a value: a few milliseconds


@plan(apart_if=always)
def rw_load(view: View, key: Key, context: bytes, kind: bytes, head: bytes, *words: Data) -> Value:
    """Runs RW.LOAD, which replaces a key by the value of type `kind` in `words`. With a `context`, the key must not have
    changed since the read that returned that context.

    For a collection, `head` is the expiry. For a string, it is a causal context that says which RW.INCR calls have counted.
    """
    expected = _expected(view, key, context)
    if len(words) > WORDS_MAX:
        raise OverLimit(f"RW.LOAD takes a value of at most {WORDS_MAX} arguments")
    if kind.lower() == b"string":
        view.ask(key, load_strings, expected, _sessions(head), _siblings(view, words))
    elif kind.lower() == b"entries":
        view.ask(key, load_entries, expected, view.collection_bytes_max, integer_of(head, least=0), *_entries(words))
    else:
        expiry_ms = integer_of(head, least=0)
        (role, values) = _collection(kind.lower(), words)
        view.ask(key, load_collection, expected, view.collection_bytes_max, expiry_ms, role.encode(), *values)
    return DONE


@plan(apart_if=always)
def rw_merge(view: View, key: Key, *pieces: bytes) -> Value:
    """Merges a part of a backed-up key (`SavedPart`) into the key, and replies with a `Verdict`. The encoded part is split
    into `pieces`, because it may be longer than one argument can be.
    """
    encoded = b"".join(pieces)
    try:
        part = decode_part(encoded)
    except MALFORMED as error:
        raise CommandError(_NO_PART) from error
    if len(part.members) > WORDS_MAX or not is_valid(part):
        raise CommandError(_NO_PART)
    _sessions(part.sessions)
    for _, content_type, flags, _ in part.siblings:
        content_type_of(view, content_type.encode())
        if flags > FLAGS_MAX:
            raise CommandError(_NO_PART)
    values = [each[0] for each in part.siblings] + [word for each in part.members for word in (each.name, each.value)]
    longest = max(map(len, values))
    if longest > view.node.config.value_bytes_max and part.role not in (STREAM.entry, hyperloglog.ESTIMATE):
        raise ValueTooLong(longest, view.node.config.value_bytes_max)
    return view.ask(key, merge_part, view.collection_bytes_max, encoded)


@plan(reads=True, apart_if=always)
def rw_place(view: View, source: Key, key: Key, context: bytes, expiry: bytes) -> Value:
    """Runs RW.PLACE, which replaces a key by the collection under `source`, and then deletes the source. Unlike RENAME, it
    assumes that nobody writes to the source meanwhile.

    If `expiry` is the word STRING, the key becomes a string. The source is then a list of the arguments for RW.LOAD … STRING.
    """
    assert isinstance(view, PlanView), "it is never part of a step"
    expected = _expected(view, key, context)
    view.exclude(source, lasts=True)
    view.fetch([source])
    record = view.read(source)
    shown = view.visible(source)
    if shown is None or reading.is_plain(shown) or source == key:
        raise CommandError("ERR the source must be another key, with a collection")
    if expiry.lower() != b"string":
        _place_collection(view, record, shown, key, expected, integer_of(expiry, least=0))
    elif shown.content_type == LIST.entry:
        sessions, *words = _values(view, record, shown)
        siblings = view.at_length(_siblings, view, words)
        view.ask(key, load_strings, expected, _sessions(sessions), siblings)
    else:
        raise WrongType
    with after_writes(1, "of 2 keys were written"):
        view.delete([source])
    return DONE


def _place_collection(
    view: PlanView, record: bytes, shown: Sibling, key: bytes, expected: bytes, expiry_ms: int
) -> None:
    if view.bucket.has_pages and size_of(record) >= large_copies.FROM_BYTES:
        content = view.at_length(content_of, shown.content_type, record, view.wall_ms)
        staged = wait(partial(view.node.transfer.copying.stage, view.bucket, key, content, view.call.level))
        if staged is not None:
            view.ask(key, load_staged, expected, staged.actor, expiry_ms)
            return
    if shown.content_type == LIST.entry:
        _check_size(record)
        entries = view.at_length(copied_entries, record, view.wall_ms)
        view.ask(key, load_entries, expected, view.collection_bytes_max, expiry_ms, *entries)
        return
    role = shown.content_type.encode()
    values = _values(view, record, shown)
    view.ask(key, load_collection, expected, view.collection_bytes_max, expiry_ms, role, *values)


def _values(view: View, record: bytes, shown: Sibling) -> list[bytes]:
    """Returns the contents of a collection as the arguments of a step. Raises CopyTooLarge if they do not fit into one step."""
    _check_size(record)
    return view.at_length(copied_values, record, shown, view.wall_ms)


def _check_size(record: bytes) -> None:
    if size_of(record) > WHOLE_BYTES_MAX:
        raise CopyTooLarge(WHOLE_BYTES_MAX)


def _entries(words: Sequence[bytes]) -> list[bytes]:
    """Returns the entries of a list for words that are a sort key and an element in turn. Raises CommandError."""
    sort_keys = words[::2]
    if (
        len(words) % 2
        or len(set(sort_keys)) < len(sort_keys)
        or not all(is_sort_key(each, EDITED) for each in sort_keys)
    ):
        raise CommandError(SYNTAX)
    return [entry_of(*pair) for pair in zip(sort_keys, words[1::2], strict=True)]


def _expected(view: View, key: bytes, context: bytes) -> bytes:
    """Returns a context token in the form that the load operations take, or b"" for an empty token. Raises BadContext if the
    token is malformed, or belongs to another key.
    """
    return context and Context.parse(context, view.bucket.context_key(key)).token()


def _sessions(token: bytes) -> bytes:
    if token:
        context = Context.parse(token)
        if context.stamp or not all(is_session(actor) for actor, _ in (*context.vector, *context.cloud)):
            raise BadContext("the context has more than the sessions of RW.INCR")
    return token


def _siblings(view: View, words: Sequence[bytes]) -> bytes:
    if not words or len(words) % 4:
        raise CommandError(SYNTAX)
    siblings = []
    for at in paced(range(0, len(words), 4), WORDS_MAX):
        value, content_type, flags, expiry = words[at : at + 4]
        if not 0 <= integer_of(flags) <= FLAGS_MAX:
            raise CommandError(f"ERR flags are a number from 0 to {FLAGS_MAX}")
        siblings.append((value, content_type_of(view, content_type), int(flags), integer_of(expiry, least=0)))
    return msgpack.encode(siblings)


def _collection(kind: bytes, words: Sequence[bytes]) -> tuple[str, Sequence[bytes]]:
    """Converts words as for SADD, RPUSH, HSET, ZADD or RW.PFLOAD into the content type and values of `load_collection`."""
    match kind:
        case b"set":
            return MEMBER, words
        case b"list":
            return LIST.entry, words
        case b"hash" if not len(words) % 2:
            return HASH.entry, words
        case b"zset" if not len(words) % 2:
            pairs = zip(words[::2], words[1::2], strict=True)
            return SORTED.entry, [part for score, name in pairs for part in (name, score_bytes(score_in(score)))]
        case b"hyperloglog" if len(words) == 1 and hyperloglog.is_redis_dense(words[0]):
            return hyperloglog.ESTIMATE, [hyperloglog.from_redis(words[0])]
    raise CommandError(SYNTAX)
