"""`ringwise import --follow`: its status line, and its end by a signal."""

from __future__ import annotations

import signal
import sys
import threading
import time
from contextlib import ExitStack

from ringwise.admin.transfer.following.follower import Follower, Status
from ringwise.cli.jobs import LINE_EVERY_S, status_line
from ringwise.cli.output import counted, printable, warn

PAUSE_S = 0.2  # between two rounds, and between two checks of the status


def follow_until_stopped(follower: Follower, warnings: list[str]) -> None:
    """Keeps the follower copying until SIGINT or SIGTERM, and then catches up for the last time. A second signal raises
    KeyboardInterrupt. So does the first during a comparison of all keys, which may take hours.
    """
    is_stopping = False

    def stop(*_: object) -> None:
        nonlocal is_stopping
        if is_stopping or follower.status().behind_s is None:
            raise KeyboardInterrupt
        is_stopping = True

    for warning in warnings:
        warn(warning)
    with ExitStack() as stack:
        for number in (signal.SIGINT, signal.SIGTERM):
            stack.callback(signal.signal, number, signal.signal(number, stop))
        has_ended = threading.Event()
        display = threading.Thread(target=_show_status, args=(follower, has_ended), daemon=True)
        display.start()
        stack.callback(display.join)
        stack.callback(has_ended.set)
        while not is_stopping:
            follower.catch_up()
            time.sleep(PAUSE_S)
        follower.finish()


def _show_status(follower: Follower, has_ended: threading.Event) -> None:
    """Keeps the status line up to date until `has_ended` is set. It runs in its own thread, so a silent server cannot stall
    it. If stderr is no terminal, it prints a line for each new phase, and otherwise every LINE_EVERY_S.
    """
    shown_phase = ""
    shown_s = 0.0
    with status_line(shows_all=True) as show:
        while not has_ended.wait(PAUSE_S):
            phase, details = _describe(follower.status())
            if sys.stderr.isatty() or phase != shown_phase or time.monotonic() - shown_s >= LINE_EVERY_S:
                show(phase + details)
                shown_phase = phase
                shown_s = time.monotonic()


def _describe(status: Status) -> tuple[str, str]:
    """Returns the status line in two pieces: the name of the phase, such as "following", and the details that follow it."""
    has_findings = status.different or status.left_out
    findings = f"{status.different:,} different, {status.left_out:,} left out"
    ending = f"; {findings}" if has_findings else ""
    if status.refusal:
        return "waiting", f": {printable(status.refusal)}"
    if status.behind_s is None:
        return "copying", f": {status.compared:,} of about {status.total:,} keys{ending}"
    if status.source_problem:
        return "the source is behind", f": {status.source_problem}{ending}"
    if not status.is_caught_up:
        return "following", f": {status.behind_s:.1f} s behind, {counted(status.waiting, 'key')} waiting{ending}"
    if has_findings:
        return "caught up", f", but {findings}; Ctrl-C ends the import and lists them"
    return "nothing is left", "; Ctrl-C ends the import"
