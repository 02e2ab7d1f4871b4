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
    """The parameters of `body` are its grammar (parser.py). It runs on a fiber (plan.py), and returns its reply."""
    parse = Parser(body, None).parse

    def handler(call: Call) -> None:
        values = parse(cast("View", call))
        PlanView.of(call).start(lambda _view: body(call, *values))

    return handler
