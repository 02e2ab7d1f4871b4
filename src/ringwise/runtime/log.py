"""Log lines for people and programs: time, level, node, event, then key=value pairs.

    2025-11-21 01:19:02.123 info  n1 link_up peer=n2 address=127.0.0.1:9380

Only the runtime logs. The core returns its decisions as data.
"""

from __future__ import annotations

import logging
import sys
import time

from ringwise.core.errors import Overloaded
from ringwise.core.status_conditions import Condition, Conditions
from ringwise.runtime.queued_output import QUEUE_BYTES_MAX, queue_of_stderr

AUDIT_WAIT_S = 0.02  # A stall of stderr holds the event loop for so long, once.

_logger = logging.getLogger("ringwise")


class _Formatter(logging.Formatter):
    def __init__(self, node: str) -> None:
        super().__init__()
        self._node = node

    def format(self, record: logging.LogRecord) -> str:
        moment = time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(record.created))
        text = f"{moment}.{int(record.msecs):03d} {record.levelname.lower():<7} {self._node} {record.getMessage()}"
        if record.exc_info:
            text += "\n" + self.formatException(record.exc_info)
        return text


def set_up(node: str) -> None:
    """Directs the log of this process to stderr, with the name of its node in each line."""
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(_Formatter(node))
    _logger.handlers[:] = [handler]
    _logger.setLevel(logging.INFO)
    _logger.propagate = False


def info(event: str, **fields: object) -> None:
    _logger.info(_text(event, fields))


def warning(event: str, **fields: object) -> None:
    _logger.warning(_text(event, fields))


def error(event: str, cause: BaseException | None = None, **fields: object) -> None:
    """Logs an event at the level `error`. `cause` adds its traceback, and is meant for bugs of the program."""
    _logger.error(_text(event, fields), exc_info=cause)


def audit(event: str, **fields: object) -> None:
    """Logs an event for the audit trail, and waits briefly until the line is written, unless stderr has stalled. Raises
    Overloaded if the line was dropped, because the queue of stderr is full.
    """
    if (queue := queue_of_stderr()) is None:
        info(event, **fields)
        return
    overflowed = queue.overflowed
    info(event, **fields)
    if queue.overflowed != overflowed:
        raise Overloaded("stderr", QUEUE_BYTES_MAX)
    if not queue.is_stalled:
        queue.drain(AUDIT_WAIT_S)


def dropped_lines() -> int:
    queue = queue_of_stderr()
    return 0 if queue is None else queue.overflowed + queue.failed


class LimitedWarning:
    """A rate-limited warning, for events that strangers can cause at will. It is logged at most once in `PAUSE_S`, with the
    number of events so far.
    """

    PAUSE_S = 10.0

    def __init__(self, event: str) -> None:
        self._event = event
        self._total = 0
        self._next_s = 0.0

    def log(self, **fields: object) -> None:
        self._total += 1
        now_s = time.monotonic()
        if now_s >= self._next_s:
            self._next_s = now_s + self.PAUSE_S
            warning(self._event, **fields, total=self._total)


class ConditionLog:
    """Logs each condition of a node when it appears, when it changes, and when it is over."""

    def __init__(self, conditions: Conditions) -> None:
        self._conditions = conditions
        self._revision = 0
        self._logged_conditions: dict[str, Condition] = {}

    def update(self) -> None:
        if self._conditions.changed.count == self._revision:
            return
        self._revision = self._conditions.changed.count
        conditions = {condition.name: condition for condition in self._conditions.all()}
        for name, condition in conditions.items():
            if self._logged_conditions.get(name) != condition:
                warning("condition", name=name, message=condition.message, remedy=condition.remedy)
        for name in self._logged_conditions.keys() - conditions.keys():
            info("condition_over", name=name)
        self._logged_conditions = conditions


def _text(event: str, fields: dict[str, object]) -> str:
    return " ".join([event, *(f"{key}={_value(value)}" for key, value in fields.items())])


def _value(value: object) -> str:
    text = value.hex() if isinstance(value, bytes) else str(value)
    return repr(text) if not text or " " in text or not text.isprintable() else text
