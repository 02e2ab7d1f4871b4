"""The documentation names only pages, headings and files that are there."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from scripts.generate_reference import cli_page

ROOT = Path(__file__).parent.parent
MANUAL = sorted((ROOT / "docs").rglob("*.md"))
PAGES = [
    *sorted(ROOT.glob("*.md")),
    ROOT / "checks" / "README.md",
    ROOT / "examples" / "README.md",
    ROOT / "tests" / "traps.md",
    *MANUAL,
]
RULE_INDEX = ROOT / "docs" / "internals" / "protocol.md"
RULE_PAGES = sorted((ROOT / "docs" / "internals" / "protocol").glob("*.md"))
LINK = re.compile(r"\]\((?!https?:)([^)#\s]*)(?:#([^)\s]+))?\)")
# The target of links such as [V5], which stands once on a page.
TARGET = re.compile(r"^\[\w+\]: (?!https?:)([^#\s]*)(?:#(\S+))?$", re.MULTILINE)
# A file or directory in backticks: relative to the repository, or to src/ringwise.
FILE = re.compile(
    r"`((?:admin|bench|checks|harness|cli|core|deploy|docs|examples|scripts|server|sim|src|storage|tests|wire)/[\w./]*)`"
)


def anchors_of(page: Path) -> set[str]:
    """The headings of a page, as code hosts make anchors of them."""
    headings = re.findall(r"^#+ (.*)$", page.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_lead_somewhere(page: Path) -> None:
    text = page.read_text()
    for file, anchor in LINK.findall(text) + TARGET.findall(text):
        target = page.parent / file if file else page
        assert target.exists(), file
        assert not anchor or anchor in anchors_of(target), f"{file}#{anchor}"


@pytest.mark.parametrize("page", [RULE_INDEX, *RULE_PAGES], ids=lambda page: page.name)
def test_each_rule_in_brackets_is_a_link(page: Path) -> None:
    text = page.read_text()
    assert set(re.findall(r"\[([A-Z]\d+)\](?![(:])", text)) == set(re.findall(r"^\[(\w+)\]:", text, re.MULTILINE))


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_files_are_there(page: Path) -> None:
    for file in FILE.findall(page.read_text()):
        assert (ROOT / file).exists() or (ROOT / "src" / "ringwise" / file).exists(), file


def test_the_readme_lists_every_page() -> None:
    listed = {ROOT / file for file, _ in LINK.findall((ROOT / "README.md").read_text())}
    assert set(MANUAL) - set(RULE_PAGES) - listed == {ROOT / "docs" / "README.md"}


def test_the_index_of_the_protocol_lists_every_page_and_rule() -> None:
    index = RULE_INDEX.read_text()
    for page in RULE_PAGES:
        assert f"(protocol/{page.name})" in index
        for rule in re.findall(r"^## ([A-Z]\d+) ", page.read_text(), re.MULTILINE):
            assert f"\n[{rule}]: protocol/{page.name}#{rule.lower()}-" in index


def test_the_code_names_only_pages_that_are_there() -> None:
    for file in (
        file for folder in ("src", "sim", "bench", "checks", "examples") for file in (ROOT / folder).rglob("*.py")
    ):
        for page in re.findall(r"\bdocs/[\w/-]+\.md", file.read_text()):
            assert (ROOT / page).exists(), f"{file}: {page}"


def test_the_page_of_the_command_line_is_its_help() -> None:
    assert (ROOT / "docs" / "reference" / "cli.md").read_text() == cli_page(), "run: make docs"
