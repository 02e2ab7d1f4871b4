"""Our asyncio client beside redis-py's, on the same node, in one run: 100 callers, alternating, the median of the ratios.

Ours reads all siblings with their context (RW.GET, RW.PUT); redis-py reads and writes a plain value (GET, SET).

    python -m bench.client --port 7379 [--callers 100] [--calls 20000] [--pairs 7]
"""

import asyncio
import time
from collections.abc import Awaitable, Callable

import redis.asyncio
from harness.repetitions import PAIR_HEADINGS, alternating, pair_cells
from harness.trials import Parser, Trial

from ringwise import AsyncClient

VALUE = b"x" * 100
KEYS = 10_000

Call = Callable[[str], Awaitable[object]]


async def rate(call: Call, callers: int, calls: int) -> float:
    """Calls a second of so many callers, each with one call under way."""
    numbers = iter(range(calls))

    async def caller() -> None:
        for number in numbers:
            await call(f"bench:{number * 7919 % KEYS}")

    begun = time.perf_counter()
    await asyncio.gather(*(caller() for _ in range(callers)))
    return calls / (time.perf_counter() - begun)


async def compare(trial: Trial, port: int, callers: int, calls: int, pairs: int) -> None:
    theirs = redis.asyncio.Redis(port=port, max_connections=callers)
    async with AsyncClient([f"127.0.0.1:{port}"], max_connections=callers, timeout=60) as ours, theirs:
        await ours.put_many({f"bench:{number}": VALUE for number in range(KEYS)})
        both: dict[str, tuple[Call, Call]] = {
            "get": (ours.get, theirs.get),
            "put": (lambda key: ours.put(key, VALUE), lambda key: theirs.set(key, VALUE)),
        }
        rows = []
        for name, systems in both.items():
            for system in systems:  # connections are made before anything is measured
                await rate(system, callers, callers * 10)
            rates: tuple[list[float], list[float]] = [], []
            for _, which in alternating(pairs, (1, 0)):
                rates[which].append(await rate(systems[which], callers, calls))
            rows.append([name, *pair_cells(*rates)])
    trial.table("Calls a second", ("operation", "AsyncClient", "redis-py asyncio", *PAIR_HEADINGS), rows)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--port", type=int, default=7379)
    parser.add_argument("--callers", type=int, default=100)
    parser.add_argument("--calls", type=int, default=20_000)
    parser.add_argument("--pairs", type=int, default=7)
    parser.run(lambda trial, **options: asyncio.run(compare(trial, **options)))
