"""Runs the scenario of one library, and prints its result: LIBRARY URL URL URL. Each imports only its own library."""

import asyncio
import inspect
import json
import sys

import caches
import holders
import large_caches
import limiters
import locks
import queues
import schedulers

name = sys.argv[1].lower().replace("-", "_")
scenario = next(
    getattr(module, name)
    for module in (caches, holders, large_caches, limiters, locks, queues, schedulers)
    if hasattr(module, name)
)
urls = sys.argv[2:] * 2
print(json.dumps(asyncio.run(scenario(urls)) if inspect.iscoroutinefunction(scenario) else scenario(urls)))
