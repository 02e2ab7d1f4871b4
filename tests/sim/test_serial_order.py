"""The check of racing steps. Each step lasts from 0 to 10, unless it has times of its own. The last one follows them."""

import pytest
from sim.checks.serial_order import check_serial_order
from sim.history import Operation

UNKNOWN, REFUSED = Exception("UNKNOWN"), Exception("TRYAGAIN")
OK, QUEUED = b"OK", b"QUEUED"
TO_B = "MULTI; SET a 0; SET b 10; EXEC"
DONE = [OK, QUEUED, QUEUED, [OK, OK]]


def fits(*steps, has_faults=False):
    operations = []
    for number, (command, reply, *times) in enumerate([*steps[:-1], (*steps[-1], 90, 99)]):
        began_ms, ended_ms = times or (0, 10)
        operation = Operation(number, 0, "n1", "race", b"k", "default", 0, 0, began_ms, command=command)
        operation.call = tuple(command.encode().split())
        operation.end(ended_ms, reply)
        operations.append(operation)
    return not list(check_serial_order(operations, has_faults))


@pytest.mark.parametrize(
    ("racing", "shown", "is_right"),
    [
        ([("INCR k", 2), ("INCR k", 1)], b"2", True),
        ([("INCR k", 2), ("INCR k", 1, 20, 30)], b"2", False),
        ([("INCR k", 1), ("INCR k", 1)], b"2", False),
        ([("GETSET k a", b"b"), ("GETSET k b", None)], b"a", True),
        ([("GETSET k a", b"b"), ("GETSET k b", None)], b"b", False),
        ([("APPEND k a", 1), ("GETDEL k", b"a"), ("DEL k", 0)], None, True),
        ([("APPEND k a", 1), ("GETDEL k", b"a"), ("DEL k", 1)], None, False),
        ([("SADD k a", 1), ("SADD k a", 1), ("DEL k", 1)], None, False),
        ([("SET k 500", OK), ("PERSIST k", 0), ("APPEND k x", 4)], b"500x", True),
        ([("SET k 500", OK), ("PERSIST k", 1), ("APPEND k x", 4)], b"500x", False),
        ([("SET k 500", OK), ("PERSIST k", 0), ("APPEND k x", 2)], b"1x", False),
        ([("SET k a NX", OK), ("SET k b NX", OK)], b"b", False),
        ([("SET k out", OK), ("WATCH k; GET k; MULTI; SET k new; EXEC", [OK, None, OK, QUEUED, [OK]])], b"out", True),
        ([("SET k out", OK), ("WATCH k; GET k; MULTI; SET k new; EXEC", [OK, None, OK, QUEUED, [OK]])], b"new", False),
        ([("WATCH k; GET k; MULTI; SET k new; EXEC", [OK, None, OK, QUEUED, None])], b"new", False),
    ],
)
def test_replies_and_the_last_value_have_to_fit_one_order(racing, shown, is_right):
    assert fits(*racing, ("GET k", shown)) == is_right


def test_only_a_fault_may_let_a_step_fail():
    assert [fits(("INCR k", REFUSED), ("GET k", None), has_faults=each) for each in (True, False)] == [True, False]
    assert not fits(("INCR k", 1), ("GET k", REFUSED), has_faults=True)


@pytest.mark.parametrize(
    ("steps", "last", "is_right"),
    [
        ([(TO_B, UNKNOWN)], [b"0", b"10", None], True),
        ([(TO_B, UNKNOWN)], [b"10", None, None], True),
        ([(TO_B, UNKNOWN)], [b"10", b"10", None], False),
        ([(TO_B, REFUSED)], [b"0", b"10", None], False),
        ([(TO_B, DONE)], [b"10", None, None], False),
        ([(TO_B, DONE), ("MGET a b", [b"0", None])], [b"0", b"10", None], False),
        ([(TO_B, UNKNOWN), ("MGET a b", [b"0", b"10"], 20, 30)], [b"10", None, None], False),
        ([("EVAL transfer 2 a b 10", UNKNOWN), ("EVAL transfer 2 a c 10", [0, 10], 20, 30)], [b"0", None, b"10"], True),
        (
            [("EVAL transfer 2 a b 10", UNKNOWN), ("EVAL transfer 2 a c 10", [0, 10], 20, 30)],
            [b"0", b"10", b"10"],
            False,
        ),
        ([("EVAL transfer 2 a b 10", [0, 10]), ("EVAL transfer 2 a c 10", [0, 10])], [b"-10", b"10", b"10"], False),
    ],
)
def test_a_step_on_a_group_is_whole_or_absent_for_good(steps, last, is_right):
    assert fits(("SET a 10", OK, -9, -1), *steps, ("MGET a b c", last), has_faults=True) == is_right


def test_a_move_is_seen_whole_and_a_rename_without_a_source_is_a_read():
    move = ("SADD a m", 1, -9, -1), ("SMOVE a b m", 1)
    assert fits(*move, ("SUNION a b", [b"m"]), ("EXISTS a b", 1))
    assert not fits(*move, ("SUNION a b", []), ("EXISTS a b", 1))
    assert not fits(*move, ("EXISTS a b", 2), ("EXISTS a b", 1))
    missed = "RENAME a b", Exception("ERR no such key")
    assert fits(("MSET a 1 b 2", OK), missed, ("MGET a b", [b"1", b"2"]))
    assert not fits(("MSET a 1 b 2", OK, -9, -1), missed, ("MGET a b", [b"1", b"2"]))


def test_a_store_that_would_change_nothing_now_may_come_later():
    before = ("SADD a m", 1, -9, -8), ("SUNIONSTORE c a", 1, -7, -6)
    assert fits(*before, ("SUNIONSTORE c a", 1), ("SMOVE c b m", 1), ("SMEMBERS c", [b"m"]))


def test_the_ids_of_a_stream_grow_and_its_group_gives_an_entry_once():
    first, second = [b"9-0", [b"n", b"1"]], [b"10-0", [b"n", b"2"]]
    added, take = [("XADD k * n 1", b"9-0"), ("XADD k * n 2", b"10-0")], "XREADGROUP GROUP g c COUNT 1 STREAMS k >"
    last = "XRANGE k - +", [first, second]
    assert fits(*added, (take, [[b"k", [second]]]), (take, [[b"k", [first]]]), last)
    assert not fits(*added, (take, [[b"k", [first]]]), (take, [[b"k", [first]]]), last)
    assert not fits((*added[0], 20, 30), added[1], last)
    assert fits(("XADD k * n 1", UNKNOWN), added[1], last, has_faults=True)
