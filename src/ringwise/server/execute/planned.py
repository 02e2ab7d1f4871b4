"""A command on the node, the cluster or a whole bucket, such as SCAN or RW.MEMBERS. It gets its call in the place of a view."""

from __future__ import annotations

from collections.abc import Callable
from typing import cast

from ringwise.server.execute.call import Call, Handler
from ringwise.server.execute.parser import Parser
from ringwise.server.execute.plan import PlanView
from ringwise.server.execute.view import Ending, View


def planned(body: Callable[..., Ending]) -> Handler:
    """The parameters of `body` are its grammar (parser.py). It returns its reply, or a plan (plan.py)."""
    parse = Parser(body, None).parse

    def handler(call: Call) -> None:
        PlanView.of(call).run(body(call, *parse(cast("View", call))))

    return handler
