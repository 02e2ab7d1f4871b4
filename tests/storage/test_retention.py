"""Which backups `--keep` removes (S8)."""

import random

from ringwise.storage.backups.retention import outdated


def test_the_last_complete_backups_and_the_new_one_always_stay():
    rng = random.Random(1)
    for _ in range(2_000):
        names = rng.sample("abcdefghij", rng.randint(1, 10))
        newest, keep = rng.choice((names[0], max(names))), rng.randint(1, 4)
        complete = {name for name in names if rng.random() < 0.6} | {newest}
        left = complete - set(outdated(names, complete, newest, keep))
        assert newest in left and len(left) >= min(keep, len(complete))
        assert newest != max(names) or left == set(sorted(complete)[-keep:])


def test_a_partial_backup_does_not_count_and_goes_in_its_turn():
    assert outdated("abcde", "bde", "e", 2) == ["a", "b", "c"]
    assert outdated("abcde", "ae", "e", 2) == []
