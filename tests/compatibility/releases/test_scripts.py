"""Run pages of the latest release's manual, as they were written, with today's code."""

import re
import subprocess

import pytest

from tests.support.data.wheels import offline_pip_variables, pack_installed_package
from tests.support.pages import blocks_of, run_page
from tests.support.processes import ROOT
from tests.support.required import requires
from tests.support.services.released_wheels import LATEST_RELEASE

SCRIPTED_PAGES = ["deploy", "mappings", "reference/services", "tutorial"]
"""These pipe, redirect or capture a command's output, as users' scripts do."""
GUIDES = ["alarms", "arrays", "calls", "controls", "functions", "jobs", "steps"]
"""These show the function files, jobs and settings that users have copied."""


def name_in_git(page: str) -> str:
    return f"{LATEST_RELEASE}:docs/{page}.md"


def run_git(*arguments: str) -> str:
    return subprocess.check_output(["git", *arguments], cwd=ROOT, encoding="utf-8")


def uses_output(command: str) -> bool:
    unquoted = re.sub(r"\"[^\"]*\"|'[^']*'", "", command)  # SQL has these operators too.
    return "$(edgewater" in command or re.search(r"\bedgewater .*( \| | >)", unquoted, re.DOTALL) is not None


def test_every_released_page_that_uses_the_output_of_a_command_is_listed():
    requires("released-wheels")
    pages = set()
    for page in run_git("grep", "-l", "```sh", LATEST_RELEASE, "--", "README.md", "docs/*.md").splitlines():
        for block in blocks_of(run_git("show", page)):
            if block.words[:1] == ["sh"] and any(uses_output(command) for command, _ in block.commands()):
                pages.add(page)

    assert pages == set(map(name_in_git, SCRIPTED_PAGES))


@pytest.mark.extended
@pytest.mark.timeout(600)
@pytest.mark.parametrize("page", SCRIPTED_PAGES + GUIDES)
def test_released_page_runs_as_written(page, tmp_path, monkeypatch):
    requires("released-wheels")
    requires("openssl")
    text = run_git("show", name_in_git(page))
    if "$ edgewater kafka up" in text:
        requires("kafka")

    wheels = pack_installed_package(tmp_path / ".wheels", "pymodbus").parent
    for variable, value in (offline_pip_variables(tmp_path / ".uv") | {"PIP_FIND_LINKS": str(wheels)}).items():
        monkeypatch.setenv(variable, value)

    path = tmp_path / "page.md"
    path.write_text(text, "utf-8")
    assert run_page(path, tmp_path) > 0
