"""Which machines `--no-rejoin` keeps out."""

import pytest
from tests.core.cluster.documents import formed

from ringwise.admin.supervision import processes
from ringwise.core.cluster.document import LEFT, REMOVED, Former
from ringwise.storage.identity import TOPOLOGY_FILE, Summary

MEMBER = None


@pytest.mark.parametrize(
    ("ends", "stays_out"), [((), False), ((LEFT, LEFT), True), ((LEFT, MEMBER), False), ((REMOVED, REMOVED), False)]
)
def test_only_a_machine_whose_members_have_all_left_stays_out(monkeypatch, tmp_path, ends, stays_out):
    how = {f"p{number}": end for number, end in enumerate(ends, 1)}
    former = [Former(b"former", name, 1, end) for name, end in how.items() if end is not MEMBER]
    for name in how:
        (tmp_path / name).mkdir()
        (tmp_path / name / TOPOLOGY_FILE).touch()

    def summary_of(directory):
        name = directory.name
        return Summary(name, name in how and how[name] is MEMBER, how.get(name) is not MEMBER)

    monkeypatch.setattr(processes, "summary_of", summary_of)
    monkeypatch.setattr(processes, "saved_document", lambda _: formed(3).successor(former=former))
    assert processes.ProcessSupervisor(2, list, {"data_dir": tmp_path})._has_left() == stays_out
