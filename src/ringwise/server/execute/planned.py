"""A command on the node, the cluster or a whole bucket, such as SCAN or RW.MEMBERS. It gets its call in the place of a view."""

from __future__ import annotations

from collections.abc import Callable
from typing import cast

from ringwise.server.execute.call import Call, Handler
from ringwise.server.execute.parser import Parser
from ringwise.server.execute.plan import PlanView
from ringwise.server.execute.view import View
from ringwise.wire.replies import Value


def planned(body: Callable[..., Value]) -> Handler:
    """Returns a handler that parses the arguments of `body` (parser.py), runs it on a fiber, and replies with its result."""
    parse = Parser(body, None).parse

    def handler(call: Call) -> None:
        values = parse(cast("View", call))
        PlanView.of(call).start(lambda _view: body(call, *values))

    return handler
