"""Pipelines in batches, and the results or errors that a call ends with."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from ringwise.client.commands import Command
from ringwise.client.errors import PartialFailure, RingwiseError
from ringwise.client.exchange import Exchange
from ringwise.client.results import Reply, Sibling, Written

# A client and a node that each wait for the other to read would wait for ever. So a batch fits into the buffers of sockets, or
# its replies are short.
BATCH_COMMANDS = 128
BATCH_BYTES = 256 * 1024
MERGES_MAX = 8  # merges in one `get`; a key that still has siblings after so many is written all the time


def batches[T](commands: Sequence[Command[T]]) -> Iterator[list[Command[T]]]:
    batch: list[Command[T]] = []
    size = 0
    for command in commands:
        if batch and (len(batch) == BATCH_COMMANDS or size + len(command.wire) > BATCH_BYTES):
            yield batch
            batch = []
            size = 0
        batch.append(command)
        size += len(command.wire)
    if batch:
        yield batch


def single_result[T](exchange: Exchange[T]) -> T:
    """Returns the result of an exchange that has one command, or raises that command's error."""
    outcome = exchange.outcomes[0]
    if isinstance(outcome, RingwiseError):
        raise outcome
    return outcome


def results_by_key[K, T](keys: Sequence[K], outcomes: Sequence[T | RingwiseError]) -> dict[K, T]:
    """Returns a dict from each key to its result. Raises PartialFailure if any outcome is an error."""
    results: dict[K, T] = {}
    failed: dict[K, RingwiseError] = {}
    for key, outcome in zip(keys, outcomes, strict=True):
        if isinstance(outcome, RingwiseError):
            failed[key] = outcome
        else:
            results[key] = outcome
    if failed:
        raise PartialFailure(results, failed)  # type: ignore[arg-type]  # a mapping's keys are invariant
    return results


def merged_reply(newest: Sibling, value: bytes, written: Written) -> Reply:
    """Returns what a read would give after `value` has replaced all siblings, if nobody else has written meanwhile."""
    assert written.version is not None and written.context is not None
    merged = Sibling(value, written.version, newest.stamp, newest.ttl, newest.content_type, newest.flags)
    return Reply((merged,), written.context)
