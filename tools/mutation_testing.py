"""Introduce small bugs into the source, one at a time, and check whether the tests detect them.

    python -m tools.mutation_testing --seed 7 --count 60
    python -m tools.mutation_testing --near edgewater/cli/dispatch.py

Each mutation changes a randomly chosen comparison, limit, `and` or call with an unused result. The quick tests that
import the module or its package run first, and `make test` runs only if they pass. The tool edits files, so run it in a
separate clone or worktree.

A mutation is caught if a test fails or the tests hang, provided that they pass on the unchanged code. If pytest ends in
any other way, such as by refusing its arguments, there is no verdict. A mutation that survives may show a missing test.
"""

import argparse
import ast
import os
import random
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import Enum

import pytest

from tests.repository.sources import PACKAGES, ROOT
from tools.suite_parts import PYTEST

# A mutation can break the import of a test file, which then counts as a failed test.
_NEAR_COMMAND = (*PYTEST, "-x", "--continue-on-collection-errors", "-m", "not extended")
_NEAR_TIMEOUT_S = 600
_QUICK_COMMAND = (sys.executable, "-m", "tools.run_suites", "--quick")
"""What `make test` runs. Make itself would hide pytest's status."""
_QUICK_TIMEOUT_S = 1800
_OTHER: dict[type[ast.cmpop], str] = {
    ast.Lt: "<=",
    ast.LtE: "<",
    ast.Gt: ">=",
    ast.GtE: ">",
    ast.Eq: "!=",
    ast.NotEq: "==",
    ast.Is: "is not",
    ast.IsNot: "is",
    ast.In: "not in",
    ast.NotIn: "in",
}
_SAYS_ONLY = re.compile(
    r"crash_point\(|_?(log|logger|LOG|_LOG)\.|print\(|warnings\.|parser\.|.*\.add_argument\(|.*\.set_defaults\("
)
"""Calls that are not mutated: output for users, command line declarations and test hooks."""


class Outcome(Enum):
    """How a run of the tests has ended. The value is the verdict on a mutation."""

    PASSED = "SURVIVED"
    FAILED = "caught"
    BROKEN = "NO VERDICT"


@dataclass(frozen=True, slots=True)
class Result:
    """The outcome of a run, with the first failed test or another explanation."""

    outcome: Outcome
    detail: str


@dataclass(frozen=True, slots=True)
class Change:
    """A mutation that replaces characters `start` to `end` of `file` with `text`."""

    file: str
    line: int
    start: int
    end: int
    text: str

    def __str__(self) -> str:
        old = (ROOT / self.file).read_text("utf-8")[self.start : self.end]
        return f"{self.file}:{self.line}: {' '.join(old.split())[:70]!r} -> {self.text[:70]!r}"


def changes_of(file: str) -> Iterator[Change]:
    """Yield every possible mutation of a file."""
    text = (ROOT / file).read_text("utf-8")
    starts = [0]
    for line in text.splitlines(keepends=True):
        starts.append(starts[-1] + len(line.encode()))
    raw = text.encode()

    def at(line: int, column: int) -> int:
        return len(raw[: starts[line - 1] + column].decode())

    def span(node: ast.expr | ast.stmt) -> tuple[int, int]:
        return at(node.lineno, node.col_offset), at(node.end_lineno or 0, node.end_col_offset or 0)

    tree = ast.parse(text)
    # What checks the program does nothing else.
    checks = {part for node in ast.walk(tree) if isinstance(node, ast.Assert) for part in ast.walk(node)}
    for node in ast.walk(tree):
        if node in checks:
            continue
        if isinstance(node, ast.Compare) and len(node.ops) == 1 and type(node.ops[0]) in _OTHER:
            left, right = span(node.left)[1], span(node.comparators[0])[0]
            # Brackets around a side stay where they are.
            between = re.sub(r"(not\s+in|is\s+not|in|is|[<>=!]+)", _OTHER[type(node.ops[0])], text[left:right], count=1)
            yield Change(file, node.lineno, left, right, between)
        elif isinstance(node, ast.BoolOp):
            left, right = span(node.values[0])[1], span(node.values[1])[0]
            word, other = ("and", "or") if isinstance(node.op, ast.And) else ("or", "and")
            yield Change(file, node.lineno, left, right, text[left:right].replace(word, other, 1))
        elif isinstance(node, ast.Expr) and isinstance(node.value, (ast.Call, ast.Await)):
            start, end = span(node)
            if not _SAYS_ONLY.match(text[start:end]):
                yield Change(file, node.lineno, start, end, "pass")
        elif isinstance(node, ast.BinOp) and isinstance(node.op, (ast.Add, ast.Sub)):
            if isinstance(node.right, ast.Constant) and node.right.value == 1:
                yield Change(file, node.lineno, *span(node.right), "0")
        elif isinstance(node, ast.UnaryOp) and isinstance(node.op, ast.Not):
            yield Change(file, node.lineno, *span(node), f"({text[slice(*span(node.operand))]})")


def draw_changes(files: Sequence[str], seed: int, count: int) -> list[Change]:
    """Choose up to `count` random mutations. Every line that can be mutated is equally likely."""
    places: dict[tuple[str, int], list[Change]] = {}
    for file in files:
        for change in changes_of(file):
            places.setdefault((change.file, change.line), []).append(change)
    chance = random.Random(seed)
    return [chance.choice(places[place]) for place in chance.sample(sorted(places), min(count, len(places)))]


def tests_of(file: str) -> list[str]:
    """Return the quick test files that import the module, followed by those that import its package."""
    module = file.removesuffix(".py").removesuffix("/__init__").replace("/", ".")
    package, _, name = module.rpartition(".")
    texts = {path: path.read_text("utf-8") for path in sorted((ROOT / "tests").rglob("test_*.py"))}
    exact = re.compile(rf"{re.escape(module)}\b|from {re.escape(package)} import [^\n]*\b{name}\b")
    near = re.compile(rf"from {re.escape(package)}\b" if package else rf"import {name}\b")
    if package.endswith(".cli"):
        near = re.compile(rf"{near.pattern}|from edgewater\.cli\.main\b")  # which gives a test every command
    quick = {path: text for path, text in texts.items() if path.is_relative_to(ROOT / "tests" / "unit")}
    found = [path for path, text in quick.items() if exact.search(text)]
    found += [path for path, text in quick.items() if near.search(text) and path not in found]
    return [str(path.relative_to(ROOT)) for path in found]


def run_tests(command: Sequence[str], timeout_s: float) -> Result:
    """Run a command that ends with pytest's status."""
    environment = os.environ | {"EDGEWATER_REQUIRE": "python", "PYTHONDONTWRITEBYTECODE": "1"}
    with tempfile.TemporaryFile("w+", errors="replace") as output:
        process = subprocess.Popen(
            command,
            cwd=ROOT,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        try:
            status = process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            return Result(Outcome.FAILED, f"the tests did not end within {timeout_s:g} s")
        finally:
            # The tests have their own session, so Ctrl-C does not reach them either.
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()
        output.seek(0)
        text = output.read()

    if status in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED):
        return Result(Outcome.PASSED, "no test failed")

    last_line = text.strip().rpartition("\n")[2]
    if status != pytest.ExitCode.TESTS_FAILED:
        return Result(Outcome.BROKEN, f"pytest ended with status {status}: {last_line}")
    failure = re.search(r"^(?:FAILED|ERROR) (?:tests/)?(\S.*?)(?: - |$)", text, re.MULTILINE)
    return Result(Outcome.FAILED, failure[1] if failure else last_line)


def _run_mutated(change: Change, command: Sequence[str], timeout_s: float) -> Result:
    path = ROOT / change.file
    original = path.read_text("utf-8")
    try:
        path.write_text(original[: change.start] + change.text + original[change.end :], "utf-8")
        return run_tests(command, timeout_s)
    finally:
        path.write_text(original, "utf-8")


class Judge:
    """Runs the tests on mutations. Each set of tests must first pass once on the unchanged code."""

    def __init__(self, *, only_near: bool) -> None:
        self._only_near = only_near
        self._passing: set[tuple[str, ...]] = set()

    def judge(self, change: Change) -> Result:
        """Run the tests near the mutation, and all quick tests if those pass."""
        result = Result(Outcome.PASSED, "no unit test imports the module or its package")
        if near_tests := tests_of(change.file):
            result = self._compare(change, (*_NEAR_COMMAND, *near_tests), _NEAR_TIMEOUT_S)
        if result.outcome is Outcome.PASSED and not self._only_near:
            result = self._compare(change, _QUICK_COMMAND, _QUICK_TIMEOUT_S)
        return result

    def _compare(self, change: Change, command: tuple[str, ...], timeout_s: float) -> Result:
        if command not in self._passing:
            unchanged = run_tests(command, timeout_s)
            if unchanged.outcome is not Outcome.PASSED:
                raise SystemExit(f"The tests do not pass on the unchanged code, so fix that first: {unchanged.detail}")
            self._passing.add(command)
        return _run_mutated(change, command, timeout_s)


def _list_sources() -> list[str]:
    return [str(path.relative_to(ROOT)) for package in PACKAGES for path in sorted((ROOT / package).rglob("*.py"))]


def main() -> int:
    """Print the verdict on each mutation, and their totals."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("files", nargs="*", help="mutate only these modules, named from the project's root")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--count", type=int, default=60)
    parser.add_argument("--first", type=int, default=0, help="continue with the mutation of this number")
    parser.add_argument("--near", action="store_true", help="only the quick tests of the module and its package")
    arguments = parser.parse_args()
    changes = draw_changes(arguments.files or _list_sources(), arguments.seed, arguments.count)

    judge = Judge(only_near=arguments.near)
    totals: Counter[Outcome] = Counter()
    for number, change in enumerate(changes[arguments.first :], arguments.first):
        started_s = time.monotonic()
        result = judge.judge(change)
        totals[result.outcome] += 1
        print(f"{number:3} {time.monotonic() - started_s:5.0f} s  {change}")
        print(f"      {result.outcome.value}: {result.detail}", flush=True)

    print(
        f"{totals[Outcome.FAILED]} of {totals.total()} caught, {totals[Outcome.PASSED]} survived, "
        f"{totals[Outcome.BROKEN]} without a verdict"
    )
    return 0


if __name__ == "__main__":
    sys.exit(main())
