"""Each file in transcripts/ is a scenario of a protocol, with the output that it must have."""

import pytest
from tests.core.transcript import FOLDER, INDENT, play


@pytest.mark.parametrize("name", sorted(str(file.relative_to(FOLDER)) for file in FOLDER.rglob("*.txt")))
def test_transcript(name, pytestconfig):
    expected = (FOLDER / name).read_text()
    played = play(expected)
    assert f"\n{INDENT}" in played, "it shows nothing"
    if pytestconfig.getoption("--rewrite"):
        (FOLDER / name).write_text(played)
    else:
        assert played == expected, "if the new output is right, write it with --rewrite"
