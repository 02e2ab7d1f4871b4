"""B4: work in slices waits for the disk on its own stack."""

from threading import Event

from ringwise.core.slices import reading
from ringwise.server.execute.threaded_slices import ThreadedSlices


def test_other_work_goes_on_during_a_slow_read():
    slices, disk, happened = ThreadedSlices(), Event(), []

    def read():
        with reading.get()():
            disk.wait(60)
        happened.append("read")

    slices.run(read, lambda: happened.append("ended"))
    slices.run(lambda: happened.append("other"), disk.set)
    while slices._new or slices._under_way:
        slices.go_on()
    assert happened == ["other", "read", "ended"]
