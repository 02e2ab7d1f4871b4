"""The Python client: `Client` for threads, `AsyncClient` for asyncio. docs/use/python.md shows how to use them.

The modules here have no sockets: they build requests, read replies, choose a node, and decide which requests may be sent again.
`asynchronous/` is the client itself. `scripts/generate_blocking_client.py` writes `blocking/` from it. `backends/` has the code
that differs between the two. Read asynchronous/client.py first.
"""

from ringwise.client.asynchronous.client import AsyncClient
from ringwise.client.asynchronous.handles import (
    AsyncCounter,
    AsyncLeaderboard,
    AsyncList,
    AsyncMap,
    AsyncSet,
    AsyncStream,
)
from ringwise.client.asynchronous.lock import AsyncKeyLock
from ringwise.client.blocking.client import Client
from ringwise.client.blocking.handles import Counter, Leaderboard, List, Map, Set, Stream
from ringwise.client.blocking.lock import KeyLock
from ringwise.client.errors import (
    BadContext,
    ConnectionFailed,
    ContextOvertaken,
    InvalidRequest,
    LockTaken,
    NoSuchBucket,
    NotAuthenticated,
    NotReady,
    Overloaded,
    PartialFailure,
    QuorumNotReached,
    QuotaReached,
    Refused,
    RingwiseError,
    StillConflicting,
    TimedOut,
    UnknownOutcome,
    WriteTimedOut,
)
from ringwise.client.results import Reply, Sibling, Written
from ringwise.client.streams import StreamEntry

__all__ = [
    "AsyncClient",
    "AsyncCounter",
    "AsyncKeyLock",
    "AsyncLeaderboard",
    "AsyncList",
    "AsyncMap",
    "AsyncSet",
    "AsyncStream",
    "BadContext",
    "Client",
    "ConnectionFailed",
    "ContextOvertaken",
    "Counter",
    "InvalidRequest",
    "KeyLock",
    "Leaderboard",
    "List",
    "LockTaken",
    "Map",
    "NoSuchBucket",
    "NotAuthenticated",
    "NotReady",
    "Overloaded",
    "PartialFailure",
    "QuorumNotReached",
    "QuotaReached",
    "Refused",
    "Reply",
    "RingwiseError",
    "Set",
    "Sibling",
    "StillConflicting",
    "Stream",
    "StreamEntry",
    "TimedOut",
    "UnknownOutcome",
    "WriteTimedOut",
    "Written",
]
