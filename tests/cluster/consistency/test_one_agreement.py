"""R12 on real nodes: a late holder, a linearizable key in a group, and a plain SET beside a long script."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from harness import servers
from harness.clients import client_of
from tests.cluster.conftest import behind_a_false_clock, run_program

APPENDS = "for _ = 1, 1100 do redis.call('APPEND', KEYS[1], 'x') end"
TRANSFER = "redis.call('DECR', KEYS[1]) return redis.call('INCR', KEYS[2])"


@pytest.mark.long
def test_a_node_that_is_paused_at_each_message_fits_a_serial_order(tmp_path):
    told, _ = run_program(
        "checks.consistency.late_steps", tmp_path / "figures.json", "--races", "a stock of one,a blocking pop"
    )
    assert len(told["races"]) >= 6


@pytest.mark.long
def test_no_reader_sees_half_a_transfer_from_a_linearizable_key(tmp_path):
    with ExitStack() as stack, ThreadPoolExecutor(2) as pool:
        clients = [stack.enter_context(client_of(node.port)) for node in servers.serve(stack, tmp_path, count=5)]
        assert clients[0].setnx("{t}a", 0) and clients[0].set("{t}b", 0)
        writers = [
            pool.submit(lambda: [clients[1].pipeline().decr("{t}a").incr("{t}b").execute() for _ in range(150)]),
            pool.submit(lambda: [clients[2].eval(TRANSFER, 2, "{t}a", "{t}b") for _ in range(150)]),
        ]
        sums = []
        while not all(each.done() for each in writers):
            sums.append(sum(map(int, clients[3 + len(sums) % 2].pipeline().get("{t}a").get("{t}b").execute())))
        assert [len(each.result()) for each in writers] == [150, 150]
        assert set(sums) == {0} and clients[0].mget("{t}a", "{t}b") == ["-300", "300"]


@pytest.mark.long
def test_a_long_script_hides_no_set_while_a_clock_is_ahead(tmp_path):
    (clock := tmp_path / "clock").write_text("+0.8s\n")  # From a second on, the node would use the time of the others.
    with ExitStack() as stack, ThreadPoolExecutor(1) as pool:
        nodes = servers.serve(stack, tmp_path, count=5)
        nodes[4].stop()
        nodes[4].start(behind_a_false_clock(clock))
        servers.until(nodes[4].takes_writes, "the node whose clock is ahead takes writes")
        clients = [stack.enter_context(client_of(node.port)) for node in nodes]
        for number in range(50):  # twice each pair of nodes
            key = f"k{number}"
            clients[4].set(key, "old")
            script = pool.submit(clients[number % 5].eval, APPENDS, 1, key)
            for _ in range(number % 4):
                clients[0].get(key)
            assert clients[number // 5 % 5].set(key, "new")
            script.result()
            assert clients[0].get(key) in ("new", "new" + "x" * 1100), key
