"""Checks of the repository's conventions: module docstrings, `__all__`, folder names, local paths and dependencies."""

import ast
import re
import tomllib
from pathlib import Path

import pytest

from tests.repository.sources import PACKAGES, ROOT, parse_file, project_files, python_files, relative

VAGUE_NAMES = {"common", "core", "helpers", "models", "utils"}
_TEXT = {".cfg", ".ini", ".json", ".md", ".properties", ".py", ".sh", ".toml", ".txt", ".xml", ".yaml", ".yml", ""}
# The strings are split so that this file does not match the pattern itself.
_MACHINE = re.compile(
    "|".join(["/ro" + "ot/", "/ho" + r"me/\w+/", "/wo" + r"rk/\w+", "/Us" + r"ers/\w+/", "/tm" + "p/w/"])
)


def test_every_python_file_has_a_docstring() -> None:
    files = python_files(*PACKAGES, "tests", "tools", "benchmarks", "examples")
    assert not [relative(path) for path in files if not ast.get_docstring(parse_file(path))], (
        "files without a docstring"
    )


@pytest.mark.parametrize("room", PACKAGES)
def test_names_in_a_packages_dunder_all_exist(room: str) -> None:
    package = __import__(room)
    missing = [name for name in getattr(package, "__all__", []) if not hasattr(package, name)]
    assert not missing, f"{room}.__all__ names {missing}, which are not there"


def test_no_folder_or_file_has_a_vague_name() -> None:
    for path in project_files():
        parts = {*path.relative_to(ROOT).parts[:-1], path.stem}
        assert not parts & VAGUE_NAMES, relative(path)


def test_no_file_contains_a_developers_local_path() -> None:
    for path in project_files():
        if path.suffix not in _TEXT or path.name == "LICENSE":
            continue
        for number, line in enumerate(path.read_text("utf-8", "replace").splitlines(), 1):
            assert not _MACHINE.search(line), f"{relative(path)}:{number}: {line.strip()[:120]}"


def test_lock_file_has_hashes_and_names_no_index() -> None:
    text = (ROOT / "requirements" / "dev.txt").read_text("utf-8")
    assert "http" + "://" not in text
    assert "https" + "://" not in text
    assert "--index-url" not in text
    blocks = re.findall(r"^([a-z0-9].*?==(?:.|\n)*?)(?=^\S|\Z)", text, re.MULTILINE)
    assert len(blocks) > 40
    assert all("--hash=sha256:" in block for block in blocks)


def test_lock_file_has_every_declared_dependency() -> None:
    with (ROOT / "pyproject.toml").open("rb") as file:
        document = tomllib.load(file)
    project = document["project"]
    declared = [*project["dependencies"]]
    for group in document["dependency-groups"].values():
        declared += [entry for entry in group if isinstance(entry, str)]
    for extra in project["optional-dependencies"].values():
        declared += extra
    on_linux = [one for one in declared if "win32" not in one]  # The lock is for developers, who need Linux.
    names = {re.split(r"[\[<>=! ]", one)[0].lower().replace("_", "-") for one in on_linux} - {"edgewater"}
    text = (ROOT / "requirements" / "dev.txt").read_text("utf-8")
    locked = {name.lower() for name in re.findall(r"^([A-Za-z0-9_.-]+)==", text, re.MULTILINE)}
    assert not names - locked, f"run `make lock`: {sorted(names - locked)}"


def test_base_install_depends_only_on_paho_and_msgspec() -> None:
    with (ROOT / "pyproject.toml").open("rb") as file:
        dependencies = tomllib.load(file)["project"]["dependencies"]
    assert [re.split(r"[<>=]", one)[0] for one in dependencies] == ["paho-mqtt", "msgspec"]


def test_lint_suppressions_name_their_rule_and_global_ignores_have_a_comment() -> None:
    bare = re.compile(r"#\s*(noqa(?!:)|type:\s*ignore(?!\[))")
    for path in python_files(*PACKAGES, "tests", "tools", "benchmarks", "examples"):
        if path == Path(__file__):
            continue
        for number, line in enumerate(path.read_text("utf-8").splitlines(), 1):
            assert not bare.search(line), f"{relative(path)}:{number}: name the rule"
    text = (ROOT / "pyproject.toml").read_text("utf-8")
    rules = re.findall(r'^ {4}"([A-Z]+[0-9]*)",(.*)$', text[text.index("ignore = [") :], re.MULTILINE)
    assert rules
    assert all("#" in rest for _, rest in rules), [rule for rule, rest in rules if "#" not in rest]


def test_nothing_advises_installing_edgewater_by_its_name() -> None:
    """The name is not ours on PyPI. `advise_install()` words such advice."""
    by_name = re.compile(
        r"""(install|download|uv add|uvx)( +-[\w-]+)* +[`'"]?edgewater(\[|==|[`'"]|$)"""
        r"""|(pip[3x]?\s+(install|download|run)|uv add|uvx)(\s+-[\w-]+)*\s+[`'"]?edgewater(?![\w/-])""",
        re.MULTILINE,
    )
    files = [path for path in project_files() if path.suffix in {*_TEXT, ".js"} and ROOT / "tests" not in path.parents]
    assert not [relative(path) for path in files if by_name.search(path.read_text("utf-8", "replace"))]
