"""Run the tests that are nearest to the changes since a commit, and name the changed files that have none.

    python -m tools.changed_tests              the uncommitted changes
    python -m tools.changed_tests main         those and the commits since this branch left main
    python -m tools.changed_tests --list       print the selection instead of running it

The nearest tests are those that import a changed file, and the unit and component tests in the folders that mirror it.
Indirect imports are not followed, because they lead to almost half of all tests. So this does not replace `.ci/run`.
"""

import argparse
import ast
import os
import subprocess
import sys
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path, PurePosixPath

import pytest

from tests.repository.sources import PACKAGES, ROOT, walk_statements
from tools.suite_parts import PYTEST

_MIRRORS = ("tests/unit", "tests/component")
_MANUAL_TEST = "tests/repository/test_docs.py"
_STATIC_FOLDER = "edgewater_server/console/static/"
_STATIC_SERVER = "edgewater_server/console/pages.py"
_CONSOLE_INPUTS = (
    _STATIC_FOLDER,
    "tests/console_scripts/",
    "biome.json",
    "package.json",
    "package-lock.json",
    "tsconfig.json",
)
"""The folders and files that `make console` checks or is configured by."""


@dataclass
class Selection:
    """What to run for a change, and the changed files for which there is nothing to run."""

    tests: set[str] = field(default_factory=set)
    checks_console: bool = False
    untested: list[str] = field(default_factory=list)


def _list_git_files(root: Path, command: str, *arguments: str) -> list[str]:
    output = subprocess.check_output(["git", command, "-z", *arguments], cwd=root, encoding="utf-8")
    return [name for name in output.split("\0") if name]


def list_changes(root: Path, base: str) -> list[str]:
    """Return the files that were edited, added or deleted since HEAD left `base`. A renamed file has both names."""
    tracked = _list_git_files(root, "diff", "--name-only", "--no-renames", "--merge-base", base, "--")
    untracked = _list_git_files(root, "ls-files", "--others", "--exclude-standard")
    return sorted({*tracked, *untracked})


def read_tests(root: Path) -> dict[str, str]:
    """Return the text of each test file, by its path from the root."""
    paths = sorted((root / "tests").rglob("test_*.py"))
    return {path.relative_to(root).as_posix(): path.read_text("utf-8") for path in paths}


def _list_imports(test: str, text: str) -> set[str]:
    """Return the names that a test imports. `from a import b` gives `a` and `a.b`, since either can be the module."""
    names: set[str] = set()
    for statement in walk_statements(ast.parse(text, test)):
        if isinstance(statement, ast.Import):
            names.update(alias.name for alias in statement.names)
        elif isinstance(statement, ast.ImportFrom) and statement.module:
            names.add(statement.module)
            names.update(f"{statement.module}.{alias.name}" for alias in statement.names)
    return names


def find_importers(file: str, tests: Mapping[str, str]) -> set[str]:
    """Return the tests that import a file directly."""
    if not file.endswith(".py"):
        return set()

    module = file.removesuffix(".py").removesuffix("/__init__").replace("/", ".")
    package, _, name = module.rpartition(".")
    # Searching the texts first saves parsing most of them.
    candidates = [test for test, text in tests.items() if package in text and name in text]
    return {test for test in candidates if module in _list_imports(test, tests[test])}


def _find_nearest(file: str, tests: Mapping[str, str]) -> set[str]:
    path = PurePosixPath(file)
    if file in tests:
        return {file} | find_importers(file, tests)
    if path.name == "conftest.py":
        return {test for test in tests if PurePosixPath(test).is_relative_to(path.parent)}
    if path.suffix == ".md":
        return {_MANUAL_TEST}
    if file.startswith(_STATIC_FOLDER):
        return _find_nearest(_STATIC_SERVER, tests)

    # tests/component/support tests tests/support.
    folder = file.removeprefix("tests/").rpartition("/")[0]
    mirrors = {f"{mirror}/{folder}" for mirror in _MIRRORS}
    return {test for test in tests if test.rpartition("/")[0] in mirrors} | find_importers(file, tests)


def select_tests(root: Path, changes: Iterable[str], tests: Mapping[str, str]) -> Selection:
    """Return what to run for the changed files. A deleted file needs no test, but what still imports it must fail."""
    selection = Selection()
    for file in changes:
        is_console_input = file.startswith(_CONSOLE_INPUTS)
        selection.checks_console |= is_console_input
        # The reference is generated from the source, so a new setting or command outdates it.
        if file.endswith(".py") and file.partition("/")[0] in PACKAGES:
            selection.tests.add(_MANUAL_TEST)

        if not (root / file).exists():
            selection.tests |= find_importers(file, tests)
            continue

        nearest = _find_nearest(file, tests)
        selection.tests |= nearest
        if not nearest and not is_console_input:
            selection.untested.append(file)
    return selection


def _sort_quickest_first(tests: Iterable[str]) -> list[str]:
    return sorted(tests, key=lambda test: (not test.startswith("tests/unit/"), test.startswith("tests/e2e/"), test))


def run_selection(root: Path, selection: Selection) -> bool:
    """Run all that is selected, also after a failure. Return True if it has passed."""
    passed = True
    if selection.checks_console:
        passed = subprocess.call(["make", "--no-print-directory", "console"], cwd=root) == 0
    if selection.tests:
        command = [*PYTEST, "-m", "not extended", *_sort_quickest_first(selection.tests)]
        status = subprocess.call(command, cwd=root, env={**os.environ, "PYTHONHASHSEED": "0"})
        # A file may have only extended tests.
        passed &= status in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED)
    return passed


def main() -> int:
    """Run the tests for the changes, and return 0 if none has failed."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("base", nargs="?", default="HEAD", help="the commit or branch to compare with")
    parser.add_argument("--list", action="store_true", help="print the selection instead of running it")
    options = parser.parse_args()
    try:
        changes = list_changes(ROOT, options.base)
    except subprocess.CalledProcessError:
        parser.error(f"Git cannot list the changes since {options.base!r}; name a commit or a branch of this clone")
    if not changes:
        print(f"Nothing has changed since {options.base}. To include commits, run `make test-changed BASE=main`.")
        return 0

    tests = read_tests(ROOT)
    selection = select_tests(ROOT, changes, tests)
    also = ", and `make console`" if selection.checks_console else ""
    print(f"Selected {len(selection.tests)} of {len(tests)} test files{also}.", flush=True)

    passed = True
    if options.list:
        for test in _sort_quickest_first(selection.tests):
            print(test)
    else:
        passed = run_selection(ROOT, selection)

    # These lines come last, so that pytest's output does not hide them.
    for file in selection.untested:
        print(f"No test was found for {file}")
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
