"""Steps that race on one key, or on some keys of a group (R11, R12).

serial     one Redis would give their replies for some order of them, in which each comes after those that ended before it began.
           A step with an unknown outcome is in that order as a whole, or not at all. Without faults, all steps succeed
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, TypeAlias, cast

from sim.checks.linearizability import OK, Call, Command, Model, Reply, check
from sim.history import Operation, Violation

State: TypeAlias = tuple[tuple[bytes, Any], ...]  # keys and values: bytes, a frozenset or a tuple
READS = frozenset({b"GET", b"MGET", b"SMEMBERS", b"LRANGE", b"EXISTS", b"SUNION"})
NO_SUCH_KEY = "ERR no such key"  # RENAME has run, and the model replies None.


def check_serial_order(operations: Sequence[Operation], has_faults: bool = False) -> Iterator[Violation]:
    """Yields a violation if no serial order of the racing operations on a single Redis would give their replies.

    The keys must have been absent before. The last operation is a read that must succeed. Without `has_faults`, all
    operations must succeed.
    """
    key = operations[0].key
    operations = [replace(each, outcome="ok") if each.error == NO_SUCH_KEY else each for each in operations]
    added = {each.reply for each in operations if each.call[0] == b"XADD" and each.outcome == "ok"}
    # Only a read tells the id of an XADD with an unknown outcome.
    added |= {id_ for each in operations if each.call[0] == b"XRANGE" for id_, _ in each.reply or ()}
    ids = sorted(added, key=lambda each: [*map(int, each.split(b"-"))])
    if failed := [each for each in operations[-1 if has_faults else 0 :] if each.outcome != "ok"]:
        yield Violation("serial", key, f"{failed[0]} fails, although no fault is active", (failed[0],))
    elif explanation := check(filter(None, [_call_of(each, ids) for each in operations]), Keys()):
        yield Violation("serial", key, str(explanation))


def _call_of(operation: Operation, ids: list[bytes]) -> Call | None:
    """Converts an operation to a call for the linearizability search. Returns None if it had no effect and showed nothing.

    `ids` are the ids of all entries that were added to the stream, in ascending order.
    """
    lines = [line.split() for line in operation.command.encode().split(b";")]
    replies = operation.reply if len(lines) > 1 else [operation.reply]
    if operation.outcome == "refused" or (operation.outcome == "ok" and lines[0][0] == b"WATCH" and not replies[-1]):
        return None
    outcome = operation.outcome
    if [b"MULTI"] in lines:
        first = lines.index([b"MULTI"]) + 1
        # The read between WATCH and MULTI still holds at EXEC.
        watched = [1] if outcome == "ok" and first > 1 and not _has_error(replies[:first]) else []
        lines = [lines[each] for each in watched] + lines[first:-1]
        replies = replies and [replies[each] for each in watched] + replies[-1]
    command = tuple(b" ; ".join(map(b" ".join, lines)).split())
    if outcome != "ok":
        is_read = all(line[0] in READS for line in lines)
        return None if is_read else Call(operation.number, operation.began_ms, 0.0, command, None, "unknown")
    shown = [
        frozenset(each) if line[0] in (b"SMEMBERS", b"SUNION") else each
        for line, each in zip(lines, replies, strict=True)
    ]
    return Call(operation.number, operation.began_ms, operation.ended_ms, command, _frozen(shown, ids))


def _has_error(replies: Sequence[object]) -> bool:
    return any(isinstance(each, Exception) for each in replies)


def _frozen(reply: Any, ids: list[bytes]) -> Reply:
    """Returns a hashable form of a reply, in which each stream id is replaced by its rank in `ids`, as the model numbers
    entries.
    """
    if isinstance(reply, list):
        return tuple(_frozen(each, ids) for each in reply)
    if isinstance(reply, Exception):
        return repr(reply).encode()
    return ids.index(reply) if reply in ids else cast("Reply", reply)


class Keys(Model[State]):
    """Some keys of one Redis. A command is a step: lines with their keys, and ; between them. No string is written twice."""

    absent = ()

    def replies(self, state: State, command: Command) -> Mapping[Reply, State]:
        keys = dict(state)
        replies = tuple(_run(keys, line.split()) for line in b" ".join(command).split(b";"))
        return {replies: tuple(sorted((key, value) for key, value in keys.items() if value))}

    def hides_change(self, call: Call) -> bool:
        return call.command[0] == b"SUNIONSTORE"


def _run(keys: dict[bytes, Any], line: Sequence[bytes]) -> Any:
    """Runs one command on the model's keys, which it changes in place, and returns the reply that Redis would give."""

    def run(*line: bytes) -> Any:
        return _run(keys, line)

    match line:
        case b"MGET", *names:
            return tuple(map(keys.get, names))
        case b"DEL", *names:
            return sum(keys.pop(name, None) is not None for name in names)
        case b"EXISTS", *names:
            return sum(name in keys for name in names)
        case b"SUNION", *names:
            return frozenset(member for name in names for member in keys.get(name, ()))
        case b"SUNIONSTORE", target, *names:
            keys[target] = run(b"SUNION", *names)
            return len(keys[target])
        case b"SMOVE", source, target, member:
            if is_member := member in keys.get(source, ()):
                keys[source] -= {member}
                run(b"SADD", target, member)
            return int(is_member)
        case b"RENAME", source, target:
            if source not in keys:
                return None
            keys[target] = keys.pop(source)
            return OK
        case b"MSET", *pairs:
            keys.update(zip(pairs[::2], pairs[1::2], strict=True))
            return OK
        case b"MSETNX", first, value, second, other:
            if is_free := keys.keys().isdisjoint((first, second)):
                keys.update({first: value, second: other})
            return int(is_free)
        case b"LMOVE" | b"BLMOVE", source, target, b"LEFT", b"RIGHT", *_:
            if element := run(b"LPOP", source):
                run(b"RPUSH", target, element)
            return element
        case b"BLPOP", name, _:
            return (element := run(b"LPOP", name)) and (name, element)
        case b"XGROUP", b"CREATE", name, *_:
            keys.setdefault(name, ((), 0))
            return OK
        case b"XREADGROUP", *_, name, b">":
            entries, given = keys.get(name, ((), 0))
            keys[name] = entries, min(given + 1, len(entries))
            return ((name, (entries[given],)),) if given < len(entries) else None
        case b"EVAL", b"getset", _, name, value:  # `SCRIPTS` in sim/mixed_workload.py
            return run(b"GETSET", name, value)
        case b"EVAL", b"release", _, name, token:
            return run(b"DEL", name) if keys.get(name) == token else 0
        case b"EVAL", b"transfer", _, source, target, amount:
            if int(keys.get(source, 0)) < int(amount):
                return None
            return run(b"DECRBY", source, amount), run(b"INCRBY", target, amount)
        case b"EVAL", b"extend", _, source, target, suffix:
            keys[source] = keys[target] = keys.get(source, b"") + suffix
            return keys[source]
    name, key, *arguments = line
    keys[key], reply = _run_on_key(keys.get(key), (name, *arguments))
    if not keys[key]:
        del keys[key]
    return reply


def _run_on_key(state: Any, call: tuple[bytes, ...]) -> tuple[Any, Any]:
    """Returns the next state of one key and Redis's reply, for a command that is given without its key. None is an absent key."""
    match call:
        case (b"GET",):
            return state, state
        case (b"SMEMBERS",):
            return state, state or frozenset()
        case b"SET", value:
            return value, OK
        case b"SET", value, b"NX", *_:
            return (state, None) if state else (value, OK)
        case (b"PERSIST",):  # its keys have no time to live
            return state, 0
        case b"GETSET", value:
            return value, state
        case b"SETNX", value:
            return state or value, int(state is None)
        case (b"GETDEL",):
            return None, state
        case (b"INCR",):
            return _run_on_key(state, (b"INCRBY", b"1"))
        case b"DECRBY", amount:
            return _run_on_key(state, (b"INCRBY", b"-" + amount))
        case b"INCRBY", amount:
            return b"%d" % (number := int(state or 0) + int(amount)), number
        case b"APPEND", suffix:
            return (value := (state or b"") + suffix), len(value)
        case b"SETRANGE", offset, part:
            edited = bytearray((state or b"").ljust(start := int(offset), b"\0"))
            edited[start : start + len(part)] = part
            return bytes(edited), len(edited)
        case b"SETBIT", offset, b"1":
            at = int(offset) // 8
            mask = 0x80 >> int(offset) % 8
            edited = bytearray((state or b"").ljust(at + 1, b"\0"))
            was_set = bool(edited[at] & mask)
            edited[at] = edited[at] | mask
            return bytes(edited), int(was_set)
        case b"SADD", *members:
            return (larger := frozenset({*(state or ()), *members})), len(larger) - len(state or ())
        case b"LRANGE", *_:
            return state, state or ()
        case b"XADD", b"*", *fields:  # a stream is its entries, and how many of them its group has given out
            entries, given = state or ((), 0)
            return ((*entries, (rank := len(entries), tuple(fields))), given), rank
        case b"XRANGE", *_:
            return state, state[0] if state else ()
        case b"RPUSH", *elements:
            return (longer := (*(state or ()), *elements)), len(longer)
        case b"LPUSH", element:
            return (longer := (element, *(state or ()))), len(longer)
        case (b"LPOP",):
            return (state[1:], state[0]) if state else (None, None)
        case (b"RPOP",):
            return (state[:-1], state[-1]) if state else (None, None)
    raise ValueError(f"no model of {call}")
