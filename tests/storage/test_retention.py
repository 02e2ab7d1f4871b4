"""Which backups `--keep` removes (S8)."""

import random
from types import SimpleNamespace

from ringwise.storage.backups.catalog import SavedBackup, State, catalog_of
from ringwise.storage.backups.retention import Keep, outdated, prune

STATES = {"C": State.COMPLETE, "A": State.ALL_WRITES, "P": State.PARTIAL, "U": State.UNFINISHED}


def series(text):
    """A letter stands for the state of a backup, and a word for a day."""
    return [
        SavedBackup(f"202601{day:02}-{hour:02}0000.000", "", STATES[letter])
        for day, word in enumerate(text.split(), 1)
        for hour, letter in enumerate(word)
    ]


def left_of(text, *keep):
    """Returns the text with a dot for each backup that goes."""
    backups = series(text)
    removed, each = outdated(backups, backups[-1].name, Keep(*keep)), iter(backups)
    return "".join("." if letter != " " and next(each) in removed else letter for letter in text)


def test_a_partial_backup_does_not_count_and_goes_in_its_turn():
    assert left_of("PCPCC", 2) == "...CC"
    assert left_of("CPC", 2) == "CPC"


def test_partial_and_unfinished_backups_have_bounds_of_their_own():
    assert left_of("CCC AAAA AUUUA", 2) == ".CC .... A.UUA"
    assert left_of("AAAA", 2) == "..AA"


def test_the_last_backup_with_all_writes_outlasts_those_that_lack_some():
    assert left_of("CC AAPPP", 2) == "CC .A.PP"


def test_old_backups_thin_out_to_one_a_day():
    assert left_of("CCC CCC CCA CCC", 2, 3) == "... ..C .C. .CC"
    assert left_of("CCC AAP PPP CCC", 2, 3) == "..C .A. ..P .CC"
    assert left_of("AAA AAA CCC", 2, 3) == "..A ..A .CC"
    assert left_of("AAA CCC CCC", 2, 2) == "... ..C .CC"


def test_a_run_removes_no_backup_that_began_after_it():
    backups = series("CCCC")
    assert outdated(backups, backups[1].name, Keep(1)) == backups[:1]


def test_a_backup_that_cannot_be_read_stays_with_a_warning(tmp_path, monkeypatch):
    document = SimpleNamespace(former_ids=frozenset(), members=[SimpleNamespace(id=bytes(6))])
    snapshot, names = "n1-" + bytes(6).hex(), [each.name for each in series("C C C")]
    for name in names:
        (tmp_path / name / snapshot).mkdir(parents=True)
    unreadable = catalog_of(tmp_path)[0]  # It has no manifest.
    others = [SavedBackup(name, "", State.COMPLETE, snapshots=(snapshot,)) for name in names[1:]]
    monkeypatch.setattr("ringwise.storage.backups.retention.catalog_of", lambda _: [unreadable, *others])
    warnings = []
    assert prune(tmp_path, document, names[2], Keep(1, 1), warnings.append) == [names[1]]
    assert (tmp_path / names[0] / snapshot).exists()
    [warning] = warnings
    assert names[0] in warning and "manifest cannot be read" in warning


def test_any_schedule_keeps_its_complete_backups_and_stays_bounded():
    rng = random.Random(1)
    for _ in range(200):
        keep, left, complete = Keep(rng.randint(1, 4), rng.randint(0, 3)), [], []
        days = ("".join(rng.choices("CAPU", [rng.choice((0, 5)), 2, 1, 1], k=6)) for _ in range(8))
        for backup in series(" ".join(days)):
            left.append(backup)
            complete += [backup] * (backup.state == State.COMPLETE)
            if backup.state == State.UNFINISHED:
                continue
            removed = outdated(left, backup.name, keep)
            left = [each for each in left if each not in removed]
            daily = sorted({each.name[:8]: each for each in complete}.values(), reverse=True)[: keep.days]
            assert {each for each in left if each.state == State.COMPLETE} == {*complete[-keep.last :], *daily}
            assert backup in left and len(left) <= 3 * keep.last + 2 * keep.days + 1
