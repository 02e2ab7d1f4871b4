"""Sphinx's settings for `make site`, which builds the Markdown pages of the repository as a site with search.

The pages have no markup of Sphinx. The README is the home page, and its section "Read on" gives the navigation.
A link to a file that is not a page, such as an example program, leads to a copy of that file in the site.
client_reference.py adds the classes of the Python client to their page.
"""

import posixpath
import re
import shutil
import sys
from pathlib import Path

from pygments.lexers.special import TextLexer
from sphinx.application import Sphinx

sys.path[:0] = [str(Path(__file__).parent), str(Path(__file__).parents[2] / "src")]

project = html_title = "Ringwise"
extensions = ["myst_parser", "sphinx.ext.autodoc", "client_reference"]
root_doc = "README"
include_patterns = ["*.md", "docs", "docs/**", "checks", "checks/README.md", "examples", "examples/README.md"]
include_patterns += ["tests", "tests/traps.md"]
myst_heading_anchors = 6  # as code hosts make them
highlight_language = "text"
smartquotes = False  # it would turn the two hyphens of an option into a dash
suppress_warnings = ["misc.highlighting_failure"]  # such a block is still shown, with fewer colours

autodoc_member_order = "bysource"
add_module_names = False
python_use_unqualified_type_names = True
python_maximum_signature_line_length = 80  # a longer signature has one parameter on each line
toc_object_entries_show_parents = "hide"

html_theme = "furo"
html_static_path = ["static", "../../build/site-tools/static"]  # the Makefile puts Mermaid into the second
html_copy_source = html_show_copyright = False

PAGE_LINK = re.compile(r"\]\(([\w/.-]+)\.md\)")
PART = re.compile(r"^\| \*\*(\w+)", re.MULTILINE)


def toctree(pages: list[str], caption: str = "") -> str:
    """Returns the directive that puts these pages into the sidebar."""
    options = [":hidden:", f":caption: {caption}"] if caption else [":hidden:"]
    return "\n".join(["", "```{toctree}", *options, *dict.fromkeys(pages), "```", ""])


def add_navigation(_app: Sphinx, page: str, source: list[str]) -> None:
    """Adds the sidebar's entries to the two pages that list other pages."""
    if page == root_doc:
        _, *parts = PART.split(source[0].partition("## Read on")[2])
        for caption, rows in zip(parts[::2], parts[1::2], strict=True):
            source[0] += toctree(PAGE_LINK.findall(rows), caption)
    elif page == "docs/internals/protocol":
        source[0] += toctree([each for each in PAGE_LINK.findall(source[0]) if posixpath.dirname(each) == "protocol"])
    elif page in ("docs/README", "checks/README", "examples/README"):
        source[0] = "---\norphan: true\n---\n" + source[0]  # only links lead to these


def draw_diagrams(app: Sphinx, _page: str, _template: str, context: dict[str, str], _tree: object) -> None:
    """Loads Mermaid, which is large, on the pages that have a diagram."""
    if "highlight-mermaid" in context.get("body", ""):
        app.add_js_file("mermaid.min.js")
        app.add_js_file("diagrams.js")


def add_index(app: Sphinx, error: Exception | None) -> None:
    """Copies the home page to the name that web servers look for."""
    if error is None:
        shutil.copy(Path(app.outdir, f"{root_doc}.html"), Path(app.outdir, "index.html"))


def setup(app: Sphinx) -> None:
    app.add_lexer("mermaid", TextLexer)
    app.connect("source-read", add_navigation)
    app.connect("html-page-context", draw_diagrams)
    app.connect("build-finished", add_index)
