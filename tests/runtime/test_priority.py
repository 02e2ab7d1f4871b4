"""S5: compactions give way to the event loop."""

import os
from contextlib import ExitStack
from pathlib import Path

import pytest
from harness import servers

from ringwise.runtime.priority import NICENESS


@pytest.mark.cluster
def test_only_the_threads_of_compactions_have_a_lower_priority(tmp_path):
    with ExitStack() as stack:
        (node,) = servers.serve(stack, tmp_path, "--replicas", "1", count=1)

        def lowered():
            threads = Path(f"/proc/{node.pid}/task").iterdir()
            wanted = min(19, os.getpriority(os.PRIO_PROCESS, node.pid) + NICENESS)
            found = [each for each in threads if os.getpriority(os.PRIO_PROCESS, int(each.name)) == wanted]
            return {(each / "comm").read_text().strip() for each in found}

        servers.until(lowered, "a priority is lowered")
        assert lowered() == {"rocksdb:low"}
