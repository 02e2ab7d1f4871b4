"""Contexts as plain sets of dots, and back."""

from ringwise.core.data.causal_context import Context
from ringwise.core.data.record import Record, Sibling, encode

NODE, INCARNATION = b"\1" * 6, b"\1" * 4
NEVER = 0


def plain(context: dict[bytes, int], actor: bytes, stamp: int = 5, value: bytes = b"old") -> bytes:
    one = Sibling(actor, context[actor], stamp, NEVER, 0, "", False, value)
    return encode(Record(sorted(context.items()), [], [one]))


def expand(state: Record) -> set[tuple[bytes, int]]:
    """The obvious form of a context: every dot by itself."""
    return {(actor, n) for actor, counter in state.vector for n in range(1, counter + 1)} | set(state.cloud)


def compact(seen: set[tuple[bytes, int]]) -> tuple[list[tuple[bytes, int]], list[tuple[bytes, int]]]:
    vector: dict[bytes, int] = {}
    for actor, _ in seen:
        reached = 0
        while (actor, reached + 1) in seen:
            reached += 1
        vector[actor] = reached
    context = sorted((actor, counter) for actor, counter in vector.items() if counter)
    return context, sorted((actor, counter) for actor, counter in seen if counter > vector[actor])


def dots_of(context: Context) -> set[tuple[bytes, int]]:
    return {(actor, n) for actor, counter in context.vector for n in range(1, counter + 1)} | set(context.cloud)
