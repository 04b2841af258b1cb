"""Introduce small bugs into the source, one at a time, and check whether the tests detect them.

    python -m tools.mutation_testing --seed 7 --count 60

Each mutation changes a randomly chosen comparison, limit, `and` or call with an unused result. The quick tests that
import the module or its package run first, and `make test` runs only if they pass. The tool edits files, so run it in a
separate clone or worktree.
"""

from __future__ import annotations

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
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
SOURCES = ("edgewater", "edge_agent", "stream_jobs", "lake", "edgewater_server")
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


def drawn(seed: int, count: int) -> list[Change]:
    """Choose `count` random mutations. Every line that can be mutated is equally likely."""
    files = [str(path.relative_to(ROOT)) for room in SOURCES for path in sorted((ROOT / room).rglob("*.py"))]
    places: dict[tuple[str, int], list[Change]] = {}
    for file in files:
        for change in changes_of(file):
            places.setdefault((change.file, change.line), []).append(change)
    chance = random.Random(seed)
    return [chance.choice(places[place]) for place in chance.sample(sorted(places), count)]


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


def noticed(command: list[str], timeout_s: float) -> str:
    """Return the first failing test, or "" if all pass. A timeout counts as a failure."""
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
            if process.wait(timeout_s) in (0, 5):  # 5: none of them is quick
                return ""
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
            return "no end"
        output.seek(0)
        failed = re.search(r"^(?:FAILED|ERROR) (?:tests/)?(\S.*?)(?: - |$)", output.read(), re.MULTILINE)
        return failed[1] if failed else "the run broke off"


def judged(change: Change, all_tests: bool) -> str:
    """Apply the mutation, run the tests and revert it. Return the test that failed, or ""."""
    path = ROOT / change.file
    old = path.read_text("utf-8")
    pytest = [sys.executable, "-m", "pytest", "-x", "-q", "-m", "not long", "-p", "no:cacheprovider"]
    try:
        path.write_text(old[: change.start] + change.text + old[change.end :], "utf-8")
        near = tests_of(change.file)
        by = noticed([*pytest, *near], 600) if near else ""
        by = by or (noticed(["make", "test", "ARGUMENTS=-x"], 1800) if all_tests else "")
    finally:
        path.write_text(old, "utf-8")
    if ".py" in by and noticed([*pytest, f"tests/{by.partition('[')[0]}"], 600):
        raise SystemExit(f"{by} fails without a change, too; mend it first")
    return by


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--count", type=int, default=60)
    parser.add_argument("--first", type=int, default=0, help="go on with this one")
    parser.add_argument("--near", action="store_true", help="only the quick tests of the module and its package")
    arguments = parser.parse_args()
    changes = drawn(arguments.seed, arguments.count)
    survived = 0
    for number, change in enumerate(changes[arguments.first :], arguments.first):
        start = time.monotonic()
        description = str(change)
        by = judged(change, not arguments.near)
        survived += not by
        print(f"{number:3} {time.monotonic() - start:5.0f} s  {description}\n      {by or 'NOBODY'}", flush=True)
    print(f"{len(changes) - arguments.first - survived} of {len(changes) - arguments.first} noticed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
