"""The README, the tutorial, the recipes and other pages, as their readers go through them."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
from scripts.transcript import ROOT, run
from tests.cluster.conftest import free_base


@pytest.mark.parametrize(
    ("page", "commands"),
    [
        ("README.md", 5),
        ("docs/operate/datacenters.md", 14),
        ("docs/start/first-hour.md", 24),
        ("docs/operate/resize.md", 8),
        ("docs/use/recipes.md", 17),
        ("docs/use/locks.md", 11),
        ("docs/internals/pictures.md", 13),
    ],
)
@pytest.mark.usefixtures("usual_pauses")
def test_everything_goes_as_the_page_says(page: str, commands: int, tmp_path: Path) -> None:
    missing = [tool for tool in ("redis-cli", "curl") if shutil.which(tool) is None]
    if missing:
        pytest.skip(f"not on this machine: {', '.join(missing)}")
    assert run(ROOT / page, free_base(6), tmp_path / "data") >= commands
