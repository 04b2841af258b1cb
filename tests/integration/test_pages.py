"""Run the commands and files on every documentation page exactly as written."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.kit.pages import Block, blocks_of, run_page
from tests.kit.processes import ROOT
from tests.kit.required import requires

PAGES = sorted(
    path
    for path in [ROOT / "README.md", *(ROOT / "docs").glob("*.md")]
    if any(block.words[:1] == ["sh"] and block.commands() for block in blocks_of(path.read_text("utf-8")))
)

KAFKA = "$ edgewater kafka up"


@pytest.mark.story
@pytest.mark.long
@pytest.mark.parametrize(
    "page",
    [pytest.param(page, marks=[pytest.mark.real] if KAFKA in page.read_text("utf-8") else []) for page in PAGES],
    ids=lambda page: str(page.relative_to(ROOT)),
)
def test_documentation_page_runs_as_written(page: Path, tmp_path: Path) -> None:
    if "curl " in page.read_text("utf-8"):
        requires("curl")
    if "agent enroll" in page.read_text("utf-8"):
        requires("openssl")
    if KAFKA in page.read_text("utf-8"):
        requires("kafka")
    assert run_page(page, tmp_path, executed=page.name == "README.md") > 0


def test_introductory_pages_are_among_the_pages_that_are_run() -> None:
    names = {page.name for page in PAGES}
    assert {"README.md", "tutorial.md", "functions.md", "jobs.md", "query.md"} <= names


def test_code_blocks_are_parsed_with_titles_commands_and_line_numbers() -> None:
    page = "text\n\n```python title=a.py\nx = 1\n```\n<!-- until: 3 -->\n```sh\n$ echo 3\n3\n$ false  # exits 1\n```\n"
    first, second = blocks_of(page)
    assert (first.title, first.text, first.line) == ("a.py", "x = 1\n", 4)
    assert second == Block("sh", "$ echo 3\n3\n$ false  # exits 1\n", 8, "3")
    assert second.commands() == [("echo 3", 0), ("false", 1)]


@pytest.mark.slow
def test_run_page_fails_with_page_and_line_on_unexpected_exit_status(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text("```sh\n$ exit 3\n```\n")
    with pytest.raises(AssertionError, match=r"page\.md:2: exit 3"):
        run_page(page, tmp_path)
    page.write_text("```sh\n$ exit 3  # exits 3\n```\n```python\nprint(1)\n```\n")
    assert run_page(page, tmp_path) == 2


def test_run_page_fails_when_a_background_command_exits(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text("```sh background\n$ edgewater up --no-such-option\n```\n")
    with pytest.raises(AssertionError, match="ended with 2"):
        run_page(page, tmp_path)
