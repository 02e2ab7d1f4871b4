"""deploy/ringwise.toml loads, also with all of its optional keys, and shows the true defaults."""

import re
from pathlib import Path

from ringwise.cli.serve import serve
from ringwise.runtime.settings import Settings

EXAMPLE = Path(__file__).parents[2] / "deploy" / "ringwise.toml"
OPTIONAL = re.compile(r"^# (?=([a-z-]+) = )", re.MULTILINE)


def options_in(file):
    return serve.make_context("serve", ["--config", str(file)]).params


def test_the_file_loads_as_it_is():
    options = options_in(EXAMPLE)
    assert (options["host"], options["expect"], options["join"][0]) == ("0.0.0.0", 3, ("db1", 9379))


def test_each_optional_key_loads_and_shows_its_default_unless_it_is_an_example(tmp_path):
    text = EXAMPLE.read_text()
    (tmp_path / "all.toml").write_text(OPTIONAL.sub("", text))
    options = options_in(tmp_path / "all.toml")
    paragraphs = [each for each in text.split("\n\n") if "An example:" not in each]
    names = [key.replace("-", "_") for each in paragraphs for key in OPTIONAL.findall(each)]
    defaults = Settings(tmp_path)
    assert len(names) > 5
    assert {name: options[name] for name in names} == {name: getattr(defaults, name) for name in names}
