"""The check of racing updates."""

from dataclasses import replace

import pytest

from ringwise.sim.checks.serial_order import check_serial_order
from ringwise.sim.history import Operation


@pytest.mark.parametrize(
    ("racing", "shown", "fits"),
    [
        ([(b"INCR", 2), (b"INCR", 1)], b"2", True),
        ([(b"INCR", 1), (b"INCR", 1)], b"2", False),
        ([(b"GETSET a", b"b"), (b"GETSET b", None)], b"a", True),
        ([(b"GETSET a", b"b"), (b"GETSET b", None)], b"b", False),
        ([(b"APPEND a", 1), (b"GETDEL", b"a"), (b"DEL", 0)], None, True),
        ([(b"APPEND a", 1), (b"GETDEL", b"a"), (b"DEL", 1)], None, False),
        ([(b"SADD a", 1), (b"SADD a", 1), (b"DEL", 1)], None, False),
        ([(b"SET 500", b"OK"), (b"PERSIST", 0), (b"APPEND x", 4)], b"500x", True),
        ([(b"SET 500", b"OK"), (b"PERSIST", 1), (b"APPEND x", 4)], b"500x", False),
        ([(b"SET 500", b"OK"), (b"PERSIST", 0), (b"APPEND x", 2)], b"1x", False),
    ],
)
def test_replies_and_the_last_value_have_to_fit_one_order(racing, shown, fits):
    update = Operation(0, 0, "n1", "string", b"k", "default", 0, 0, 0.0, ended_ms=1.0, outcome="ok")
    operations = [replace(update, call=tuple(words.split()), reply=reply) for words, reply in racing]
    operations.append(replace(update, call=(b"GET",), reply=shown, began_ms=2.0, ended_ms=3.0))
    assert (not list(check_serial_order(operations))) == fits
