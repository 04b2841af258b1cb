"""Run the tests with fixed seeds, in parts, and print a table of the results.

    python -m tools.run_suites --quick         make test: what needs only Python
    python -m tools.run_suites --ci            make test-ci: the demo, the checks, and all tests that are not `extended`
    python -m tools.run_suites                 make test-all: every test and check
    python -m tools.run_suites deploy faults   only the parts whose names contain these words
    python -m tools.run_suites --shard 2/6     the second of six shares, for one machine of several

A failed part does not stop the others, and no test is tried twice. Results are kept in .cache/test-results under a hash
of the project's files and the seed, so a second run does only what failed or is missing, or has read an edited page
or test file.
"""

import argparse
import os
import subprocess
import sys
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.repository.sources import ROOT, project_files
from tests.support.ports import DEFAULT_PORTS, block_ports
from tests.support.seeds import SEED_VARIABLE, current_seed
from tests.support.tracked_reads import READS_VARIABLE
from tools.suite_growth import load_cpu_times, print_growth, read_timings, save_cpu_times, sum_by_file
from tools.suite_parts import PYTEST, QUICK_FOLDERS, Part, list_test_parts
from tools.suite_results import Results, hash_files
from tools.suite_schedule import divide_parts, load_times, save_times

KILLS_VARIABLE = "CHAOS_KILLS"
"""Names the folder in which a process records the crash point at which it kills itself."""
ALL_KILLS_VARIABLE = "CHAOS_ALL_KILLS"
"""Names a folder with the records of all parts, once they have passed."""
_NO_TESTS_COLLECTED = 5
_SLOWEST_SHOWN = 5
_FIRST_PART = "repository"
"""Its quick checks are those that a change most often breaks."""
_MAKE = ("make", "--no-print-directory")

_CHECKS = (
    # With an environment of their own, they show that each installs all that it needs.
    Part("make demo test", (*_MAKE, "demo", "test", "VENV=.cache/fresh"), in_ci=True),
    Part("static checks", (*_MAKE, "--keep-going", "types", "imports", "light-install", "docs", "console"), in_ci=True),
    Part("lint audit build", (*_MAKE, "lint", "audit", "build")),
    Part("rehearse-release", (*_MAKE, "rehearse-release")),
)
_EVERY_CRASH_POINT = Part("every crash point", (*PYTEST, "tests/faults/test_crash_points.py", "-k", "another_test"))
"""Checks the kills that the other parts have recorded, so it runs last and only if all of them passed."""


def _build_environment(part: Part, results: Results) -> dict[str, str]:
    # The hash seed fixes the order of sets.
    environment = {"EDGEWATER_REQUIRE": "all", **os.environ, "PYTHONHASHSEED": "0"}
    # The reads of bytecode are recognized only next to its source.
    environment.pop("PYTHONPYCACHEPREFIX", None)
    if part.records_kills:
        paths = (str(ROOT / "tests" / "support" / "faults" / "chaos_clock"), environment.get("PYTHONPATH", ""))
        environment["PYTHONPATH"] = os.pathsep.join(filter(None, paths))
        environment[KILLS_VARIABLE] = str(results.reset_kills(part.name))
    if part is _EVERY_CRASH_POINT:
        names = [other.name for other in list_test_parts(ROOT)]
        environment[ALL_KILLS_VARIABLE] = str(results.gather_kills(names))
    return environment


def _run_part(part: Part, results: Results) -> None:
    """Run a part and record its result. Print its last line, or all of its output if it fails."""
    command = list(part.command)
    environment = _build_environment(part, results)
    is_pytest = part.command[: len(PYTEST)] == PYTEST
    if is_pytest:
        timings = results.path(part.name, ".tsv")
        timings.unlink(missing_ok=True)
        command.append(f"--timings={timings}")
        reads = results.path(part.name, ".reads")
        reads.write_bytes(b"")
        environment[READS_VARIABLE] = str(reads)

    log = results.path(part.name, ".log")
    started_s = time.monotonic()
    with log.open("wb") as output:
        status = subprocess.call(
            command,
            cwd=ROOT,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
        )

    # A folder may have no test on one side of the marker.
    passed = status == 0 or (is_pytest and status == _NO_TESTS_COLLECTED)
    results.record(part.name, passed, time.monotonic() - started_s)
    text = log.read_text("utf-8", "replace").strip()
    if passed:
        last_line = text.rpartition("\n")[2]
        print(f"{part.name}: {last_line}", flush=True)
    else:
        print(f"\n===== {part.name} FAILED: {' '.join(part.command)}\n{text}\n", flush=True)


def run_parts(parts: Sequence[Part], results: Results, jobs: int) -> bool:
    """Run the parts that have not passed yet, and return True if all have passed.

    The checks of the repository start first, and then the parts that failed last time. Those that run alone are last.
    """
    missing = [part for part in parts if results.read_pass(part.name) is None]
    missing.sort(key=lambda part: (part.name != _FIRST_PART, not results.failed_last_time(part.name)))
    pool = ThreadPoolExecutor(jobs)
    try:
        for future in [pool.submit(_run_part, part, results) for part in missing if not part.runs_alone]:
            future.result()
    finally:
        # After Ctrl-C, which the running parts receive too, no further part starts.
        pool.shutdown(cancel_futures=True)

    for part in missing:
        if part.runs_alone:
            _run_part(part, results)
    return all(results.read_pass(part.name) is not None for part in parts)


def _print_table(parts: Sequence[Part], results: Results, total_s: float) -> None:
    print(f"\n{'part':<55} {'seconds':>7}")
    for part in sorted(parts, key=lambda part: part.name):
        seconds = results.read_pass(part.name)
        print(f"{part.name:<55} {'FAILED' if seconds is None else round(seconds):>7}")
    print(f"{'this run':<55} {total_s:7.0f}   {SEED_VARIABLE}={current_seed()}")
    print(f"Output and times of each test: {results.folder.relative_to(ROOT)}")


def print_slowest(parts: Sequence[Part], results: Results) -> None:
    """Print the slowest of the parts that have passed, each with its CPU time and its slowest test."""
    times_s = {part.name: seconds for part in parts if (seconds := results.read_pass(part.name)) is not None}

    print("\nThe slowest parts:")
    for name in sorted(times_s, key=lambda name: -times_s[name])[:_SLOWEST_SHOWN]:
        print(f"{name:<55} {times_s[name]:7.0f}")
        if timings := read_timings(results.path(name, ".tsv")):
            cpu_s = sum(timing.cpu_s for timing in timings)
            slowest = max(timings, key=lambda timing: timing.wall_s)
            print(f"    {cpu_s:.0f} s of CPU time; the slowest test takes {slowest.wall_s:.0f} s: {slowest.test}")


def _sum_ci_cpu_times(parts: Sequence[Part], results: Results) -> dict[str, float]:
    return sum_by_file(
        timing for part in parts if part.in_ci for timing in read_timings(results.path(part.name, ".tsv"))
    )


def _run_quick_tests() -> int:
    # A file stays on one worker, because its tests may share fixtures that are slow to build.
    workers = ("-n", "auto", "--maxprocesses", "8", "--dist", "loadfile", "--no-loadscope-reorder")
    folders = [str(Path("tests", folder)) for folder in reversed(QUICK_FOLDERS)]
    environment = {**os.environ, "EDGEWATER_REQUIRE": "python", "PYTHONHASHSEED": "0"}
    return subprocess.call([*PYTEST, *workers, "-m", "not extended", *folders], cwd=ROOT, env=environment)


def _download_jars(parts: Sequence[Part]) -> None:
    """Download what the tests need, so that this does not count against a test's time limit."""
    subprocess.run([sys.executable, "-m", "tools.prepare_kafka"], cwd=ROOT, check=True)
    if any(part.name == "e2e/lake extended" for part in parts):
        subprocess.run([sys.executable, "-m", "tests.support.services.spark"], cwd=ROOT, check=True)


def _parse_shard(text: str) -> tuple[int, int]:
    number, _, count = text.partition("/")
    if not (number.isdecimal() and count.isdecimal() and 1 <= int(number) <= int(count)):
        raise argparse.ArgumentTypeError(f"expected K/N with K from 1 to N, such as 2/6, but got {text!r}")
    return int(number), int(count)


def _build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("words", nargs="*", help="run only the parts whose names contain one of these")
    parser.add_argument("--quick", action="store_true", help="run the tests that need only Python")
    parser.add_argument("--ci", action="store_true", help="run what CI runs after the linter")
    # Most parts wait for processes much of the time.
    parser.add_argument("--jobs", type=int, default=(os.cpu_count() or 1) + 2, help="parts that run at the same time")
    parser.add_argument("--shard", type=_parse_shard, default=(1, 1), metavar="K/N", help="run one of N shares")
    parser.add_argument("--list", action="store_true", help="print the names of the parts instead of running them")
    parser.add_argument("--save-times", action="store_true", help="store the times of the last run")
    return parser


def main() -> int:
    """Run the parts that the command line selects, and return 0 if all passed."""
    parser = _build_parser()
    options = parser.parse_args()
    if options.quick:
        return _run_quick_tests()

    all_parts = [*list_test_parts(ROOT), *_CHECKS]
    available = [part for part in all_parts if part.in_ci or not options.ci]
    parts = [part for part in available if not options.words or any(word in part.name for word in options.words)]
    if not parts:
        parser.error(f"no part matches; the parts are: {'; '.join(part.name for part in available)}")
    shard, shard_count = options.shard
    parts = divide_parts(parts, load_times(), shard_count)[shard - 1]
    if options.list:
        print("\n".join(part.name for part in parts))
        return 0

    started_s = time.monotonic()
    tree = hash_files(ROOT, project_files())
    results = Results(ROOT / ".cache" / "test-results", tree, current_seed())
    if options.save_times:
        save_times({part.name: results.read_pass(part.name) for part in all_parts})
        save_cpu_times(_sum_ci_cpu_times(all_parts, results))
        return 0

    _download_jars(parts)
    # Two stacks that start together would both find a default port free, and one of them would fail to bind it.
    with block_ports(DEFAULT_PORTS):
        passed = run_parts(parts, results, options.jobs)
    if passed and len(parts) == len(all_parts):
        parts.append(_EVERY_CRASH_POINT)
        results.forget_pass(_EVERY_CRASH_POINT.name)  # A repeated part may have recorded other kills.
        passed = run_parts([_EVERY_CRASH_POINT], results, jobs=1)

    _print_table(parts, results, time.monotonic() - started_s)
    print_slowest(parts, results)
    print_growth(load_cpu_times(), _sum_ci_cpu_times(parts, results))

    project_files.cache_clear()
    if hash_files(ROOT, project_files()) != tree:
        print("FAILED: the project's files have changed during the run, so its results do not count; see `git status`")
        return 1
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
