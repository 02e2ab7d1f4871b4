"""Gathers the overview of the cluster for the live page: in a thread, and once for all viewers that are the same user."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import TypeAlias

from ringwise.core.cluster.document import Document, Member
from ringwise.core.config import NodeConfig
from ringwise.core.node import Node
from ringwise.runtime.settings import StartError
from ringwise.server.access.rights import Rights
from ringwise.server.http.message import RETRY_SOON_S, Refusal

# admin/overview.py, which lies above this package. It gets the viewer's password, the file of the authority, and the user.
Gather: TypeAlias = Callable[[Document, Member, str | None, Path | None, NodeConfig, str], bytes]

FRESH_S = 1.0
FRESH_FOR_MEMBER_S = 0.05  # each member costs the node a few milliseconds, so a large cluster is asked less often


class Overview:
    def __init__(self, loop: asyncio.AbstractEventLoop, node: Node, tls_ca: Path | None, gather: Gather) -> None:
        self._loop = loop
        self._node = node
        self._tls_ca = tls_ca
        self._gather = gather
        self._last: dict[Rights, asyncio.Task[bytes | str]] = {}

    async def __call__(self, rights: Rights, password: str | None) -> bytes:
        """Returns the overview as JSON, which viewers with the same rights share for at least FRESH_S. Raises Refusal (503)."""
        if rights not in self._last:
            self._last[rights] = self._loop.create_task(self._gathered(rights, password))
        result = await asyncio.shield(self._last[rights])  # one viewer may leave while others wait
        if isinstance(result, str):
            raise Refusal(503, "not_ready", result, {"Retry-After": str(RETRY_SOON_S)})
        return result

    async def _gathered(self, rights: Rights, password: str | None) -> bytes | str:
        """Returns the overview as bytes, or the reason for a failure as a str, and schedules its removal from the cache."""
        document = self._node.topology.document
        user = rights.name.decode("utf-8", "surrogateescape")
        me = document.member(self._node.id) if document is not None else None
        try:
            if document is None or me is None:
                return "this node is a member of no cluster"
            return await asyncio.to_thread(self._gather, document, me, password, self._tls_ca, self._node.config, user)
        except (StartError, OSError) as error:
            return f"this node cannot ask the members: {error}"
        finally:
            fresh_s = max(FRESH_S, FRESH_FOR_MEMBER_S * len(document.members)) if document is not None else 0.0
            self._loop.call_later(fresh_s, self._last.pop, rights)
