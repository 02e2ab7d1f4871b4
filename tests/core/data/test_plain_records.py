"""What looks at many rows at once agrees with what looks at one."""

import random

import pytest

from ringwise.core.cluster.bucket_slots import slot_of_row, slots_of_rows
from ringwise.core.data.keys import BucketIncarnation
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.versions import Write, max_stamp
from ringwise.core.data.plain_records import are_plain, greatest_stamp, have_own_checksums


@pytest.mark.parametrize("seed", range(5))
def test_forms_checksums_and_stamps(seed):
    rng, dots = random.Random(seed), DotSource(b"writer", b"inc1")
    records = [dots.put(b"", rng.randbytes(size), rng.getrandbits(50)) for size in range(20)]
    assert are_plain(records) and have_own_checksums(records)
    assert greatest_stamp(records) == max(map(max_stamp, records))
    for other in (b"", records[0][:8], dots.write(b"", Write(b"v", expiry_ms=5), 1)):
        assert not are_plain([*records, other])
    records[rng.randrange(20)] += b"rot"
    assert not have_own_checksums(records)


def test_slots():
    rng = random.Random(1)
    row_keys = [BucketIncarnation(0, 1).row_key(bytes(rng.choices(b"ab{}", k=rng.randrange(7)))) for _ in range(300)]
    assert slots_of_rows(row_keys) == list(map(slot_of_row, row_keys))
