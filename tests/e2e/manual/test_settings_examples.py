"""Every TOML block of the manual passes `edgewater check`, together with the jobs of its page."""

import pickle
import re
import tomllib
from pathlib import Path

import pytest

from tests.support.forked import run
from tests.support.pages import blocks_of
from tests.support.processes import ROOT, edgewater

TELEGRAF = "[[outputs."
"""This block configures another program."""
EXAMPLES = [
    pytest.param(page, block, id=f"{page.relative_to(ROOT)}:{block.line}")
    for page in [ROOT / "README.md", *sorted((ROOT / "docs").glob("**/*.md"))]
    for block in blocks_of(page.read_text("utf-8"))
    if block.words[:1] == ["toml"] and not block.text.startswith(TELEGRAF)
]
LOG = '[to.log]\nfile = "alarms.jsonl"\n'
SURROUNDINGS = {
    'to = "log"': LOG,
    "[controls.": LOG + '[[alarms]]\nname = "problems"\nproblems = true\nto = "log"\n',
    "[mapping]": '[[mappings]]\nname = "sensors"\npreset = "number"\n',
    '"customer-*"': '[to.customer-oak]\nmail = "oak@example.com"\nsite = "oak"\n',
}
"""The settings that a page takes for granted, by the words of an excerpt that needs them."""


def write_project(page, example):
    """Write the example, and what a reader has besides it: the page's earlier jobs and decoders, and SURROUNDINGS."""
    earlier = [block for block in blocks_of(page.read_text("utf-8")) if block.line < example.line]
    jobs = {block.title: block.text for block in earlier if is_job(block)}
    settings = tomllib.loads(example.text)
    listed = settings["project"].get("files", ()) if "project" in settings else jobs
    # The functions are left out, because they need packages and hardware. `test_pages.py` runs them.
    files = [name for name in listed if name in jobs]
    for name in files:
        Path(name).write_text(jobs[name])
    for block in earlier:
        if f'format = "{block.title}:' in example.text:
            Path(block.title).write_text(block.text)
    Path("model.joblib").write_bytes(pickle.dumps(None))  # A job loads it, and `check` calls no step.

    text = re.sub(r"(?m)^files = .*\n", "", example.text)
    if "project" not in settings:
        text += "[project]\n"
    text = text.replace("[project]\n", f"[project]\nfiles = {files}\n")
    if "[to.log]" not in text:
        text += "".join(addition for words, addition in SURROUNDINGS.items() if words in example.text)

    Path("edgewater.toml").write_text(text)
    Path("edgewater.toml").chmod(0o644)


def is_job(block):
    if block.title.endswith(".sql"):
        return not block.text.startswith("CREATE TABLE alarms (")  # That table is in a receiver's PostgreSQL.
    return block.title.endswith(".py") and "= Job(" in block.text


def list_findings(*options):
    done = run(edgewater("check", *options))
    lines = done.stdout.splitlines()
    assert "error" in lines[-1], done.stderr
    return [line for line in lines if line.startswith(("error:", "warning:")) and "a secret is not checked" not in line]


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("EDGEWATER_PROJECT", raising=False)


@pytest.mark.parametrize(("page", "example"), EXAMPLES)
def test_example_has_no_error_and_no_warning(page, example):
    write_project(page, example)
    options = ["--host", "0.0.0.0"] if "grants =" in example.text else []  # As its page says. Nothing listens.

    assert list_findings(*options) == []


def test_rule_of_an_example_is_checked_against_the_jobs_of_its_page():
    page, example = next(one.values for one in EXAMPLES if "left the area" in one.values[1].text)
    write_project(page, example)
    settings = Path("edgewater.toml")
    settings.write_text(settings.read_text().replace('"outside"', '"tracks"'))

    (finding,) = list_findings()

    assert "tracks is the name of a job" in finding
