"""`make site` builds the manual with search, diagrams and the client's reference, and fails on a broken link."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from ringwise import client

ROOT = Path(__file__).parent.parent


def make_site(pages, site):
    words = ["make", "site", f"PAGES={pages}", f"SITE={site}"]
    return subprocess.run(words, cwd=ROOT, capture_output=True, text=True, check=False)


def check_reference_of_the_client(page):
    described = set(re.findall(r'id="ringwise\.client\.([\w.]+)"', page))
    for name in client.__all__:
        members = {f"{name}.{member}" for member in vars(getattr(client, name)) if not member.startswith("_")}
        assert {name, *members} <= described
    assert "`" not in page
    docstring = page.partition('id="ringwise.client.Client"')[2].partition("</dt>")[2].partition("<dl")[0]
    assert "<li><p><code" in docstring
    assert 'href="../use/python.html"' in docstring
    assert 'href="#ringwise.client.access.AccessOptions"' in docstring


@pytest.mark.skipif(shutil.which("npm") is None, reason="not on this machine: npm")
def test_the_manual_builds_and_a_broken_link_does_not(tmp_path):
    site = tmp_path / "site"
    built = make_site(ROOT, site)
    assert built.returncode == 0, built.stdout + built.stderr
    assert 'href="docs/use/locks.html"' in (site / "index.html").read_text()
    assert '"docs/internals/protocol/updates"' in (site / "searchindex.js").read_text()
    assert "_static/mermaid.min.js" in (site / "docs/internals/architecture.html").read_text()
    assert (site / "_static/mermaid.min.js").exists()
    (example,) = site.glob("_downloads/*/leaderboard.py")
    assert example.read_text() == (ROOT / "examples/leaderboard.py").read_text()
    check_reference_of_the_client((site / "docs/reference/python.html").read_text())

    pages = tmp_path / "pages"
    pages.mkdir()
    links = "no-page.md", "no-file.py", "README.md#no-heading"
    (pages / "README.md").write_text("# Home\n\n" + " ".join(f"[link]({link})" for link in links))
    broken = make_site(pages, tmp_path / "broken")
    assert broken.returncode != 0
    for name in ("no-page", "no-file.py", "no-heading"):
        assert name in broken.stderr
