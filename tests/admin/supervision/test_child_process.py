"""A supervisor learns the true exit code of each process."""

import asyncio
import os
import signal
import threading

from ringwise.admin.supervision.supervisor import ChildProcess


def test_a_signal_to_a_process_that_has_just_ended_leaves_its_exit_code(monkeypatch):
    """Without pidfd, asyncio collects the code in a thread, which is late here."""
    monkeypatch.delattr(os, "pidfd_open", raising=False)
    signalled, waitpid = threading.Event(), os.waitpid
    monkeypatch.setattr(os, "waitpid", lambda *arguments: signalled.wait() and waitpid(*arguments))

    async def scenario():
        child = ChildProcess(["--help"])
        await child.start()
        try:
            os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
            child.kill(signal.SIGTERM)
        finally:
            signalled.set()
        return await child.wait()

    assert asyncio.run(scenario()) == 0
