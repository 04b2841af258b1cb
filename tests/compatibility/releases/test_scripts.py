"""Run each released page that pipes, redirects or captures a command's output, as users' scripts do."""

from __future__ import annotations

import re
import subprocess

import pytest

from tests.support.data.wheels import offline_pip_variables, pack_installed_package
from tests.support.pages import blocks_of, run_page
from tests.support.processes import ROOT
from tests.support.required import requires
from tests.support.services.released_wheels import RELEASES

PAGES = {
    "7cdfd8e": ["brokers", "devices", "identities", "jobs", "lake", "running"],
    "b4a9e3b": ["devices", "jobs", "scale", "security", "tutorial"],
    "ce631682": ["deploy", "device-life", "devices", "jobs", "scale", "security", "tutorial"],
    "7dff7b80": ["deploy", "scale", "security", "sensors", "tutorial"],
    "a9dbad88": ["deploy", "scale", "security", "sensors", "tutorial"],
    "f47f83a9": ["deploy", "mappings", "operator/scale", "operator/security", "tutorial"],
    "1c86a67c": ["deploy", "mappings", "operator/scale", "operator/security", "tutorial"],
    "51d716c7": ["deploy", "mappings", "operator/scale", "operator/security", "tutorial"],
    "cf45a514": ["controls", "deploy", "mappings", "operator/scale", "operator/security", "tutorial"],
}


def list_pages(release: str) -> list[str]:
    return [f"{release}:docs/{name}.md" for name in PAGES[release]]


def run_git(*arguments: str) -> str:
    return subprocess.check_output(["git", *arguments], cwd=ROOT, encoding="utf-8")


def uses_output(command: str) -> bool:
    unquoted = re.sub(r"\"[^\"]*\"|'[^']*'", "", command)  # SQL has these operators too.
    return "$(edgewater" in command or re.search(r"\bedgewater .*( \| | >)", unquoted, re.DOTALL) is not None


@pytest.mark.parametrize("release", RELEASES)
def test_every_released_page_that_uses_the_output_of_a_command_is_listed(release):
    requires("released-wheels")
    pages = set()
    for page in run_git("grep", "-l", "```sh", release, "--", "README.md", "docs/*.md").splitlines():
        for block in blocks_of(run_git("show", page)):
            if block.words[:1] == ["sh"] and any(uses_output(command) for command, _ in block.commands()):
                pages.add(page)

    assert pages == set(list_pages(release))


@pytest.mark.extended
@pytest.mark.timeout(600)
@pytest.mark.parametrize("page", [page for release in PAGES for page in list_pages(release)])
def test_released_page_runs_as_written(page, tmp_path, monkeypatch):
    requires("released-wheels")
    requires("openssl")
    text = run_git("show", page)
    if "$ edgewater kafka up" in text:
        requires("kafka")

    wheels = pack_installed_package(tmp_path / ".wheels", "pymodbus").parent
    for variable, value in (offline_pip_variables(tmp_path / ".uv") | {"PIP_FIND_LINKS": str(wheels)}).items():
        monkeypatch.setenv(variable, value)

    path = tmp_path / page.rpartition("/")[2]
    # A reader takes more than a second from creating a lake to asking for its past, but a fast machine does not.
    query_of_the_past = '$ edgewater lake query --at "1 second ago"'
    path.write_text(text.replace(query_of_the_past, f"$ sleep 1\n{query_of_the_past}"), "utf-8")
    assert run_page(path, tmp_path) > 0
