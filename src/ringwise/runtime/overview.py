"""Gathers the overview of the cluster for the live page: in a thread, and once for all viewers."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import TypeAlias

from ringwise.core.cluster.document import Document, Member
from ringwise.core.config import NodeConfig
from ringwise.core.node import Node
from ringwise.runtime.settings import StartError
from ringwise.server.http.message import RETRY_SOON_S, Refusal

# admin/overview.py, which lies above this package. The text is the viewer's password, and the path that of the authority.
Gather: TypeAlias = Callable[[Document, Member, str | None, Path | None, NodeConfig], bytes]

FRESH_S = 1.0
FRESH_FOR_MEMBER_S = 0.05  # each member costs the node a few milliseconds, so a large cluster is asked less often


class Overview:
    def __init__(self, loop: asyncio.AbstractEventLoop, node: Node, tls_ca: Path | None, gather: Gather) -> None:
        self._loop = loop
        self._node = node
        self._tls_ca = tls_ca
        self._gather = gather
        self._last: asyncio.Task[bytes | str] | None = None
        self._stale_at_s = 0.0

    async def __call__(self, password: str | None) -> bytes:
        """As JSON; raises Refusal."""
        if self._last is None or (self._last.done() and self._loop.time() >= self._stale_at_s):
            self._last = self._loop.create_task(self._gathered(password))
        result = await asyncio.shield(self._last)  # one viewer may leave while others wait
        if isinstance(result, str):
            raise Refusal(503, "not_ready", result, {"Retry-After": str(RETRY_SOON_S)})
        return result

    async def _gathered(self, password: str | None) -> bytes | str:
        """The overview, or why there is none."""
        document = self._node.topology.document
        me = document.member(self._node.id) if document is not None else None
        if document is None or me is None:
            return "this node is a member of no cluster"
        try:
            return await asyncio.to_thread(self._gather, document, me, password, self._tls_ca, self._node.config)
        except (StartError, OSError) as error:
            return f"this node cannot ask the members: {error}"
        finally:
            self._stale_at_s = self._loop.time() + max(FRESH_S, FRESH_FOR_MEMBER_S * len(document.members))
