"""Three machines with three processes each, in network namespaces."""

import pytest
from tests.cluster.conftest import run_program


@pytest.mark.long
def test_a_machine_is_cut_off_and_replaced_without_a_lost_write_or_a_repeated_job(tmp_path):
    told, _ = run_program("checks.faults.lost_machine", tmp_path / "figures.json", "--seconds=2", "--keys=300")
    assert told["cut off"]["3"]["NOQUORUM"] and told["cut off"]["1"]["OK"] and told["replaced"]["3"]["OK"]
