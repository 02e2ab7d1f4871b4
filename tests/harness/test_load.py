"""The threads of a load keep their rate, and hide no error."""

import threading
import time

import pytest
from harness.load import Load
from harness.servers import until


def test_the_error_of_a_role_reaches_the_caller():
    called = threading.Event()

    def fail():
        called.set()
        raise ValueError("a wrong reply")

    with pytest.raises(ValueError, match="a wrong reply"), Load([fail]):
        called.wait()


def test_no_call_comes_before_its_time():
    began_s, calls = time.monotonic(), []
    with Load([lambda: calls.append(time.monotonic())], rate=500):
        until(lambda: len(calls) > 20, "some calls")
    assert calls[20] - began_s >= 19 / 500
