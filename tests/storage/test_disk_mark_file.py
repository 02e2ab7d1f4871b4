"""No crash, flipped bit or full disk takes a saved disk mark away (T9)."""

import itertools
import random
from contextlib import closing, suppress

import pytest
from sim.disk import PowerFailure, TornDisk

from ringwise.core.cluster.lineage import Lineage
from ringwise.storage.disk import OsDisk
from ringwise.storage.disk_mark_file import FILES, DiskMarkFile
from ringwise.storage.errors import DataLost


@pytest.mark.parametrize("seed", range(5))
def test_no_series_of_torn_saves_loses_a_mark_that_was_saved(seed):
    for crashes in itertools.product((0, 1, 2), repeat=4):
        disk, told = TornDisk(random.Random(seed)), Lineage().with_disk_mark(b"first")
        DiskMarkFile(disk).save(told)
        disk.fail_appends = True  # The disk is full.
        for number, crash in enumerate(crashes):
            file, disk.crash_at_overwrite = DiskMarkFile(disk), crash
            with suppress(PowerFailure):
                file.save(lineage := file.lineage.with_disk_mark(b"%d" % number))
                told = lineage
            assert DiskMarkFile(disk).lineage.contains(told.last)


@pytest.mark.parametrize("names", [FILES[:1], FILES[1:], FILES])
def test_one_damaged_file_loses_nothing_and_two_are_an_error(tmp_path, names):
    with closing(OsDisk(tmp_path)) as disk:
        file, lineage = DiskMarkFile(disk), Lineage().with_disk_mark(b"run")
        file.save(lineage)
        inodes = [(tmp_path / name).stat().st_ino for name in FILES]
        file.save(lineage := lineage.with_disk_mark(b"run"))
        assert inodes == [(tmp_path / name).stat().st_ino for name in FILES]
        for name in names:
            disk.overwrite(name, bytes([disk.read(name)[0] ^ 1]))
        if names == FILES:
            with pytest.raises(DataLost, match="marks is damaged"):
                DiskMarkFile(disk)
        else:
            assert DiskMarkFile(disk).lineage == lineage
