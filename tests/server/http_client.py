"""An HTTP client on a fake node."""

from __future__ import annotations

import asyncio
import json
from typing import Any

from tests.server.fake import FakeNode

from ringwise.server.access.rights import OF_ADMIN
from ringwise.server.http.app import App
from ringwise.server.http.message import Answer, Refusal
from ringwise.server.http.operations import Operations


class Headers(dict[str, str]):
    """Names without regard to case, as aiohttp has them."""

    def __init__(self, items: dict[str, str]) -> None:
        super().__init__({name.lower(): value for name, value in items.items()})

    def __contains__(self, name: object) -> bool:
        return super().__contains__(str(name).lower())

    def __getitem__(self, name: str) -> str:
        return super().__getitem__(name.lower())

    def get(self, name: str, default: Any = None) -> Any:
        return super().get(name.lower(), default)


class Http:
    """A client of one app."""

    def __init__(self, node: FakeNode | None = None) -> None:
        self.node = node or FakeNode()
        self.turns = 0
        self.stopping: str | None = None

    def __call__(self, method: str, target: str, body: bytes | object = None, **headers: str) -> Answer:
        named = Headers({name.replace("_", "-"): value for name, value in headers.items()})
        data = b"" if body is None else body if isinstance(body, bytes) else json.dumps(body).encode()
        if body is not None:
            named.setdefault("content-type", "text/plain" if isinstance(body, bytes) else "application/json")
            named["content-length"] = str(len(data))
        return asyncio.run(self._run(method, target, named, data))

    async def _run(self, method: str, target: str, headers: Headers, body: bytes) -> Answer:
        ask = Operations(self.node, self._enter, asyncio.get_running_loop().create_future)
        app = App(ask, lambda: self.stopping, lambda: b"")
        try:
            match = app.match(method, target, headers)
        except Refusal as refusal:
            return refusal.answer()
        match.request.body = body
        return await app.answer(match, OF_ADMIN)

    def _enter(self) -> None:
        self.turns += 1


def told(answer: Answer) -> Any:
    assert answer.content_type == "application/json"
    return json.loads(answer.body)
