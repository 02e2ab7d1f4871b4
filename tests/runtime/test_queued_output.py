"""The queue in front of a pipe. tests/cluster/faults/test_stalled_output.py has it in real processes."""

import io
import logging
import os
import sys

import pytest

from ringwise.runtime import log, queued_output
from ringwise.runtime.queued_output import LineQueue, queued


@pytest.fixture
def pipe():
    reading, writing = os.pipe()
    with os.fdopen(reading, "rb") as reader, os.fdopen(writing, "w") as writer:
        yield reader, writer


@pytest.mark.parametrize("is_blocking", [True, False])
def test_lines_beyond_the_limit_are_counted_and_the_others_arrive_in_order(pipe, monkeypatch, is_blocking):
    reader, writer = pipe
    os.set_blocking(writer.fileno(), is_blocking)
    lines = [b"x" * 2_000_000 + b"\n", b"second\n", b"dropped\n"]
    monkeypatch.setattr(queued_output, "QUEUE_BYTES_MAX", len(lines[0]) + 1)
    queue = LineQueue(writer.fileno())
    queue.writelines(lines)
    queue.drain(0)
    assert queue.is_stalled and queue.overflowed == 1
    assert [reader.readline(), reader.readline()] == lines[:2]
    queue.write(b"later\n")
    assert reader.readline() == b"later\n"


def test_the_lines_for_a_reader_that_has_ended_are_counted(pipe):
    reader, writer = pipe
    reader.close()
    queue = LineQueue(writer.fileno())
    queue.writelines([b"a\n", b"b\n"])
    queue.drain(60)
    assert queue.failed == 2 and not queue.is_stalled


def test_an_audit_line_is_written_before_its_command_runs(pipe, monkeypatch):
    reader, writer = pipe
    os.set_blocking(reader.fileno(), False)
    monkeypatch.setattr(sys, "stderr", queued(writer))
    monkeypatch.setattr(log, "_logger", logging.Logger("of this test"))
    monkeypatch.setattr(log, "AUDIT_WAIT_S", 60)
    log.set_up("n1")
    for number in range(50):
        log.audit("audit", number=number)
        assert reader.read().endswith(b" n1 audit number=%d\n" % number)


def test_files_need_no_queue(tmp_path):
    with (tmp_path / "log").open("w") as file:
        assert all(queued(stream) is stream for stream in (file, io.StringIO(), None))
