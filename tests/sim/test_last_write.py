"""The check of mixed histories, on histories of a few commands."""

import pytest
from sim.checks.last_write import check_last_write
from sim.history import Operation, Partition

REPLIES = {
    "": 1,
    "0": 0,
    "16": 16,
    "17": 17,
    "20": 20,
    "a": b"a",
    "-1": -1,
    "nil": None,
    "refused": Exception("TRYAGAIN"),
    "unknown": Exception("UNKNOWN"),
}


def violations(kind, commands, shown, levels=(), **options):
    """Commands begin 100 ms apart. One with `&` lasts until after the others; `>` names a reply other than success.
    One with `@` goes to another node."""
    operations = []
    for number, command in enumerate([*commands.split("; "), "READ"]):
        words, _, reply = command.removesuffix(" &").removesuffix(" @").partition(" > ")
        call = tuple(words.encode().split())
        level = levels[number] if number < len(levels) else "default"
        operation = Operation(
            number, 0, "n2" if "@" in command else "n1", kind, b"k", level, 0, 0, 100 * number, call=call
        )
        operation.end(100 * number + (999 if "&" in command else 10), shown if words == "READ" else REPLIES[reply])
        operations.append(operation)
    return [each.check for each in check_last_write(operations[:-1], operations[-1], **options)]


@pytest.mark.parametrize(
    ("commands", "right"),
    [
        ("SET a NX; SET b", {b"b"}),
        ("SET a &; SET b", {b"a", b"b"}),
        ("SET a > unknown; SET b", {b"a", b"b"}),
        ("SET a; SET b > refused", {b"a"}),
        ("SET a; SET b NX > nil", {b"a"}),
        ("SET a; MSET @ b @+ c", {b"b"}),
        ("SET a; MULTI ;SET @ b ;SET @+ c ;EXEC", {b"b"}),
        ("SET a; MULTI ;DEL @ ;SET @+ c ;EXEC", {None}),
        ("SET a; SET b GET > nil", {b"b"}),
        ("SET a; DEL > 0", {None}),
        ("SET a; DEL > unknown", {b"a", None}),
        ("SET a; SET b PX 500", {None}),
        ("SET a PX 500; EXPIRE 999", {b"a", None}),
        ("SET a; PEXPIRE 500", {None}),
        ("SET a; PEXPIRE 500; SET b", {b"b"}),
        ("SET a; DEL; EXPIRE 999", {None}),
    ],
)
def test_the_values_that_a_string_may_show(commands, right):
    assert {shown for shown in (b"a", b"b", b"c", None) if not violations("string", commands, shown)} == right


@pytest.mark.parametrize(
    ("kind", "commands", "right", "wrong"),
    [
        ("set", "SADD a; SADD b", [b"a", b"b"], [b"b"]),
        ("set", "SADD a b; SREM a", [b"b"], [b"a", b"b"]),
        ("list", "RPUSH a; LPUSH b", [b"b", b"a"], [b"b"]),
        ("list", "RPUSH a", [b"a"], [b"a", b"a"]),
        ("list", "RPUSH a b; LPOP > a", [b"b"], [b"a", b"b"]),
        ("list", "RPUSH a b; LPOP > unknown", [b"b"], []),
        ("list", "RPUSH a b; LPOP > unknown", [b"a", b"b"], [b"a"]),
        ("list", "LPUSH a b; RPOP > unknown; RPOP > unknown", [], [b"a"]),
        ("list", "RPUSH a b; RPUSH c d; LPOP > unknown; RPOP > unknown", [b"a", b"d"], [b"b", b"d"]),
        ("list", "RPUSH a b; LPOP > refused", [b"a", b"b"], [b"b"]),
        ("list", "RPUSH a; LINSERT AFTER c b > -1", [b"a"], [b"a", b"b"]),
        ("hash", "HSET f a; HSET f b > 0", [b"f", b"b"], [b"f", b"a"]),
        ("hash", "HSET f a; DEL; HSET g b", [b"g", b"b"], [b"f", b"a", b"g", b"b"]),
        ("counter", "INCRBY 1; INCRBY 4", b"5", b"6"),
        ("counter", "INCRBY 1; SET 4; INCRBY 16", b"20", b"21"),
    ],
)
def test_each_part_of_a_key_counts(kind, commands, right, wrong):
    assert violations(kind, commands, right) == []
    assert violations(kind, commands, wrong) == ["last"]


def test_a_pop_gets_nothing_of_a_refused_push():
    assert violations("list", "RPUSH a > unknown; LPOP > a", []) == []
    assert violations("list", "RPUSH a > refused; LPOP > a", []) == ["last"]


def test_two_pops_get_one_element_only_where_availability_was_chosen():
    commands = "RPUSH a b; LPOP > a &; LPOP > a @"
    assert violations("list", commands, [b"b"]) == ["given"]
    assert violations("list", commands, [b"b"], is_agreed=False) == []
    assert violations("list", commands, [], is_agreed=False) == ["last"]


def test_only_an_update_may_lose_to_an_earlier_write_and_only_right_after_a_fault():
    assert violations("string", "SET a; SET b GET > nil", b"a", faults_ms=[-50]) == []
    assert violations("string", "SET a; SET b GET > nil", b"a", faults_ms=[-5_000, 150]) == ["last"]
    assert violations("string", "SET a; MSET @ b @+ c", b"a", faults_ms=[-50]) == ["last"]


def test_across_data_centres_only_a_strong_update_may_lose_and_only_to_a_local_write():
    def loses(second, *levels, spans_datacenters=True):
        return violations("string", f"SET a; {second}", b"a", levels, spans_datacenters=spans_datacenters)

    assert loses("SET b GET > nil", "default", "strong") == []
    assert loses("SET b GET > nil", "default", "strong", spans_datacenters=False) == ["last"]
    assert loses("SET b GET > nil", "default", "default") == ["last"]
    assert loses("SET b GET > nil", "strong", "strong") == ["last"]
    assert loses("MSET @ b @+ c", "default", "strong") == ["last"]


def test_writes_closer_than_the_skew_are_concurrent():
    assert violations("string", "SET a; SET b", b"a", skew_ms=95) == []
    assert violations("string", "SET a; SET b", b"a", skew_ms=85) == ["last"]


def test_only_a_late_write_is_evicted_without_its_linearizable_key():
    def lacks_second(levels, *partitions):
        return violations("set", "SADD a; SADD b", [b"a"], levels, cache=True, partitions=partitions)

    cut = Partition(["n1"], 50, 150)
    assert lacks_second(["linearizable"], cut) == []
    assert lacks_second(["linearizable"]) == lacks_second([], cut) == ["partial"]
    assert lacks_second(["linearizable"] * 2, cut) == ["partial"]


def test_a_key_of_a_cache_may_be_absent_but_not_old_or_partial():
    assert violations("string", "SET a; SET b", None, cache=True) == []
    assert violations("string", "SET a; SET b", b"a", cache=True) == ["last"]
    assert violations("set", "SADD a; SADD b c", [b"b", b"c"], cache=True) == []
    assert violations("set", "SADD a; SADD b c", [b"a"], cache=True) == ["partial"]
    assert violations("set", "SADD a; SADD b c", [b"b"], cache=True) == ["partial"]


def test_a_key_that_cannot_be_read_is_a_violation():
    assert violations("string", "DEL", REPLIES["refused"]) == ["last"]


@pytest.mark.parametrize(("reply", "found"), [("17", []), ("20", ["last"])])
def test_an_increment_gives_way_to_an_earlier_set_only_if_it_missed_it(reply, found):
    assert violations("counter", f"INCRBY 1; SET 4; INCRBY 16 > {reply}", b"4") == found


def test_a_removed_value_uncovers_an_earlier_one_only_if_another_node_wrote_it():
    assert violations("hash", "HSET f a @; HSET f b; HDEL f", [b"f", b"a"]) == []
    assert violations("hash", "HSET f a; HSET f b; HDEL f", [b"f", b"a"]) == ["last"]
    assert violations("hash", "HSET f a @; HSET f b", [b"f", b"a"]) == ["last"]
    assert violations("hash", "HSET f a @; HSET f b; HDEL f; HSET f c", [b"f", b"a"]) == ["last"]


def test_a_counter_goes_on_past_a_del_only_if_both_replies_say_so():
    assert violations("counter", "INCRBY 1; DEL > 0; INCRBY 16 > 17", b"17") == []
    assert violations("counter", "INCRBY 1; DEL; INCRBY 16 > 17", b"17") == ["last"]
    assert violations("counter", "INCRBY 1; DEL > 0; INCRBY 16 > 16", b"17") == ["last"]
    assert violations("counter", "INCRBY 1; DEL > 0", b"1") == ["last"]
