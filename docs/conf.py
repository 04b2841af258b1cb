"""The settings of Sphinx, with which `make docs` builds the manual's site from the Markdown as it is.

The pages use nothing that only Sphinx understands. The hook below adds that while a page is read: the navigation
comes from the lists in the index pages, and a block's `title=` becomes its caption.
"""

import re
from typing import Any

project = "Edgewater"
root_doc = "docs/index"
extensions = ["myst_parser"]
include_patterns = [
    "docs/**",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "SECURITY.md",
    "THIRD_PARTY_NOTICES.md",
    "benchmarks/README.md",
]
exclude_patterns = [".*", "build", "dist", "tests"]
myst_heading_anchors = 4
highlight_language = "text"
html_theme = "furo"
html_title = "Edgewater"
html_show_copyright = False
html_show_sourcelink = False
html_copy_source = False
html_extra_path = ["site"]
html_theme_options = {"top_of_page_buttons": []}

_FENCE = re.compile(r"^```(?P<language>\w+)(?: background| title=(?P<title>\S+))?$", re.MULTILINE)
_LEXERS = {"sh": "console", "csv": "text", "sql": "postgresql"}
_INDEX_ENTRY = re.compile(r"^- \[(?P<title>[^]]+)\]\((?P<page>[^)#]+)\.md\)", re.MULTILINE)


def _convert_fence(match: re.Match[str]) -> str:
    lexer = _LEXERS.get(match["language"], match["language"])
    caption = f":caption: {match['title']}\n" if match["title"] else ""
    return f"```{{code-block}} {lexer}\n:force:\n{caption}"


def _build_navigation(index: str) -> str:
    """Return a table of contents for each section of the index, with the pages that begin its list items."""
    tables = []
    for section in index.split("\n## ")[1:]:
        caption = section.partition("\n")[0]
        entries = "\n".join(f"{entry['title']} <{entry['page']}>" for entry in _INDEX_ENTRY.finditer(section))
        tables.append(f"```{{toctree}}\n:hidden:\n:caption: {caption}\n\n{entries}\n```\n")
    return "\n".join(tables)


def _convert_page(_app: Any, name: str, source: list[str]) -> None:
    text = _FENCE.sub(_convert_fence, source[0])
    if name == root_doc:
        text += "\n" + _build_navigation(text)
    elif name == "docs/internals/index":
        # Only CONTRIBUTING.md links to the internals, which keeps them out of the users' navigation.
        text = f"---\norphan: true\n---\n{text}\n{_build_navigation(text)}"
    elif name == "docs/adr/index":
        text += "\n```{toctree}\n:hidden:\n:glob:\n\n0*\n```\n"
    source[0] = text


def setup(app: Any) -> None:
    app.connect("source-read", _convert_page)
