"""A slow test that is renamed does not slip back into `make test`."""

import tomllib
from pathlib import Path

LONG = tomllib.loads(Path(__file__).with_name("long.toml").read_text())


def test_long_toml_names_only_tests_that_are_there():
    root = Path(__file__).parent.parent
    missing = [
        f"{file}::{name}" for file in LONG for name in LONG[file] if f"def {name}(" not in (root / file).read_text()
    ]
    assert not missing
