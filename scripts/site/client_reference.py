"""A Sphinx extension that adds each class of `ringwise.client.__all__` to its section of docs/reference/python.md.

autodoc expects reStructuredText, but the docstrings are Markdown. So each is wrapped in a directive that parses Markdown.
"""

import inspect
import re
from dataclasses import is_dataclass

from docutils.nodes import Node
from docutils.utils import new_document
from myst_parser.parsers.sphinx_ import MystParser
from sphinx.application import Sphinx
from sphinx.util.docutils import SphinxDirective

from ringwise import client
from ringwise.client.access import AccessOptions

PAGE = "docs/reference/python"
# AccessOptions is not exported, but it lists keyword arguments of the clients.
CLASSES = {name: getattr(client, name) for name in client.__all__} | {"AccessOptions": AccessOptions}
ERROR_OPTIONS = [":show-inheritance:"]
OPTIONS = [
    ":inherited-members: object, tuple, dict",  # all but those of these classes
    ":special-members: __contains__, __delitem__, __getitem__, __iter__, __len__, __setitem__",
]
CLASS_NAME = re.compile(rf"`({'|'.join(CLASSES)})`")
PAGE_NAME = re.compile(r"\bdocs/[\w/-]+\.md")


class Markdown(SphinxDirective):
    """A block of Markdown within reStructuredText."""

    has_content = True

    def run(self) -> list[Node]:
        document = new_document(self.state.document["source"], self.state.document.settings)
        MystParser().parse("\n".join(self.content), document)
        return document.children


def section_of(kind: type) -> str:
    if issubclass(kind, Exception):
        return "Errors"
    if is_dataclass(kind) or issubclass(kind, tuple | dict):
        return "Options and results"
    return "For asyncio" if kind.__name__.startswith("Async") else "For threads"


def autoclass(name: str) -> str:
    """Returns the directive that describes a class. It shows the constructor only of the clients: programs call no other."""
    kind = CLASSES[name]
    module = client.__name__ if name in client.__all__ else kind.__module__
    arguments = "" if kind in (client.Client, client.AsyncClient) else "()"
    options = ERROR_OPTIONS if issubclass(kind, Exception) else OPTIONS
    lines = [f".. autoclass:: {module}.{name}{arguments}", ":members:", ":undoc-members:", *options]
    return "\n```{eval-rst}\n" + "\n   ".join(lines) + "\n```\n"


def add_classes(_app: Sphinx, page: str, source: list[str]) -> None:
    """Appends the classes to their sections, in the order of the source."""
    if page == PAGE:
        introduction, *parts = re.split(r"^## (.*)", source[0], flags=re.MULTILINE)
        sections = dict(zip(parts[::2], parts[1::2], strict=True))
        for name, kind in sorted(
            CLASSES.items(), key=lambda item: (item[1].__module__, inspect.getsourcelines(item[1])[1])
        ):
            sections[section_of(kind)] += autoclass(name)
        source[0] = introduction + "".join(f"## {title}{text}" for title, text in sections.items())


def read_as_markdown(_app: Sphinx, _what: str, _name: str, _object: object, _options: object, lines: list[str]) -> None:
    """Wraps a docstring in the directive `markdown`, and turns the classes and pages that it names into links."""
    if lines:
        text = CLASS_NAME.sub(r"{py:class}`.\1`", "\n".join(lines))
        text = PAGE_NAME.sub(r"[](/\g<0>)", text)
        lines[:] = [".. markdown::", "", *(f"   {line}" for line in text.splitlines()), ""]


def setup(app: Sphinx) -> None:
    app.add_directive("markdown", Markdown)
    app.connect("source-read", add_classes)
    app.connect("autodoc-process-docstring", read_as_markdown)
