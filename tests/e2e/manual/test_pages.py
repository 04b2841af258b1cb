"""Run the commands and files on every documentation page exactly as written."""

from pathlib import Path

import pytest

from tests.support.data.wheels import offline_pip_variables, pack_installed_package
from tests.support.pages import Block, blocks_of, run_page
from tests.support.processes import ROOT
from tests.support.required import requires

PAGES = sorted(
    path
    for path in [ROOT / "README.md", *(ROOT / "docs").glob("**/*.md")]
    if any(block.words[:1] == ["sh"] and block.commands() for block in blocks_of(path.read_text("utf-8")))
)

KAFKA = "$ edgewater kafka up"
DEPLOYMENT_PAGE = ROOT / "docs" / "deploy.md"
OTHER_PAGES = [page for page in PAGES if page != DEPLOYMENT_PAGE]


@pytest.mark.parametrize("page", OTHER_PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_documentation_page_runs_as_written(page: Path, tmp_path: Path) -> None:
    if "curl " in page.read_text("utf-8"):
        requires("curl")
    if "--host 0.0.0.0" in page.read_text("utf-8") or "agent enroll" in page.read_text("utf-8"):
        requires("openssl")
    if KAFKA in page.read_text("utf-8"):
        requires("kafka")
    assert run_page(page, tmp_path, executed=page.name == "README.md") > 0


def test_page_that_deploys_runs_as_written_and_its_broken_version_rolls_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture
) -> None:
    requires("openssl")
    wheels = pack_installed_package(tmp_path / ".wheels", "pymodbus").parent
    for variable, value in (offline_pip_variables(tmp_path / ".uv") | {"PIP_FIND_LINKS": str(wheels)}).items():
        monkeypatch.setenv(variable, value)
    run_page(DEPLOYMENT_PAGE, tmp_path)
    output = capsys.readouterr().out
    assert "rolled back to revision 3: revision 4 failed 3 times" in output
    assert "KeyError" in output


def test_introductory_pages_are_among_the_pages_that_are_run() -> None:
    names = {page.name for page in PAGES}
    assert {"README.md", "tutorial.md", "functions.md", "jobs.md", "query.md"} <= names


def test_code_blocks_are_parsed_with_titles_commands_and_line_numbers() -> None:
    page = "text\n\n```python title=a.py\nx = 1\n```\n<!-- until: 3 -->\n```sh\n$ echo 3\n3\n$ false  # exits 1\n```\n"
    first, second = blocks_of(page)
    assert (first.title, first.text, first.line) == ("a.py", "x = 1\n", 4)
    assert second == Block("sh", "$ echo 3\n3\n$ false  # exits 1\n", 8, "3")
    assert second.commands() == [("echo 3", 0), ("false", 1)]


@pytest.mark.parametrize(
    ("output", "is_accepted"),
    [
        ("name   value\n-----  -----\nboiler  21.5\nand\nso on\n", True),
        ("name value\n---- -----\nvm 21.5\nmore\n", True),
        ("name value\n---- -----\nvm 21.55\nmore\n", False),
        ("name mean\n---- ----\nvm 21.5\nmore\n", False),
        ("name value\n---- -----\nvm 0\nvm 21.5\nmore\n", False),
        ("", False),
    ],
)
def test_compared_block_accepts_only_the_sample_of_its_last_command(output: str, is_accepted: bool) -> None:
    sample = "name    value\n------  -----\ncellar   21.5\n...\n"
    (block,) = blocks_of(
        f"<!-- compare, ignoring cellar -->\n```sh\n$ first\nits output\n$ last \\\n  one\n{sample}```\n"
    )
    assert block.accepts(output) == is_accepted


def test_run_page_repeats_a_compared_command_until_it_prints_the_sample(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text("<!-- compare -->\n```sh\n$ echo >> calls && wc -l < calls\n3\n```\n")
    run_page(page, tmp_path)
    assert (tmp_path / "calls").read_text() == "\n" * 3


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
