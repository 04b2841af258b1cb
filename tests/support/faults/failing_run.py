"""Fail the Nth disk call for N = 1, 2, 3 and so on, as SQLite's own tests do.

For every N, the component must raise one of its own errors that says what failed and where. Acknowledged data must
survive whether the process dies or continues, and the component must work when it is reopened on a healthy disk. A
violation names the seed, N and the call. A run may make at most CALLS_MAX calls.
"""

import os
import random
import re
import shutil
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from edgewater.system.error_messages import explain_error
from tests.support.faults.failing_files import Call, watch_files
from tests.support.faults.power_run import Violation, Workload

CALLS_MAX = 5000
STEPS_AFTER = 5
_STEP = re.compile(r"[;:(,] (?:free|check|give|ask|end|raise|restore|start)\b(?! again)")
"""Matches a clause that tells the user what to do."""
_PARTITION = re.compile(r"-\d+$")


@dataclass
class FailureCounts:
    """The number of runs, of those that reported the failure, and of those that had no error to report."""

    runs: int = 0
    reported: int = 0
    harmless: int = 0


class FailureInjector:
    """A hook that fails the `nth` call and, unless `once` is set, all later ones until `healed` is set."""

    def __init__(self, nth: int, error_number: int, *, once: bool) -> None:
        self._nth, self._error_number, self._once = nth, error_number, once
        self._calls = 0
        self.healed = False
        self.failed: list[Call] = []

    def hook(self, call: Call) -> bool:
        """Count the call and fail it if it is due. Pass this method to `watch_files`."""
        self._calls += 1
        if not self.healed and (self._calls == self._nth or (self._calls > self._nth and not self._once)):
            self.failed.append(call)
            raise OSError(self._error_number, os.strerror(self._error_number), call.path)
        return True


def fail_each_call(
    create_workload: Callable[[random.Random], Workload],
    seed: int,
    directory: Path,
    *,
    error_number: int,
    once: bool,
    steps: int,
    errors: tuple[type[Exception], ...],
    stride: int = 1,
    no_advice: str = "",
) -> FailureCounts:
    """Fail every `stride`-th call in turn with `error_number`. Raise Violation if a guarantee is broken.

    `errors` are the exceptions that the component may raise. For `no_advice`, see `check_error_message`.
    """
    counts = FailureCounts()
    for nth in range(1, CALLS_MAX, stride):
        injector = FailureInjector(nth, error_number, once=once)
        try:
            error = _run_once(create_workload, seed, directory / "run", injector, steps, errors, no_advice)
        except Exception as problem:
            call = injector.failed[0] if injector.failed else None
            raise Violation(
                f"seed {seed}, call {nth} failed ({call}): {type(problem).__name__}: {problem}"
            ) from problem
        finally:
            shutil.rmtree(directory / "run", ignore_errors=True)
        if not injector.failed:
            return counts
        counts.runs += 1
        counts.reported += error is not None
        counts.harmless += error is None
    raise Violation(f"seed {seed}: more than {CALLS_MAX} calls in one run")


def _run_once(
    create_workload: Callable[[random.Random], Workload],
    seed: int,
    directory: Path,
    injector: FailureInjector,
    steps: int,
    errors: tuple[type[Exception], ...],
    no_advice: str,
) -> Exception | None:
    """Run the component once, and return the error that it raised, if any."""
    workload = create_workload(random.Random(seed))
    root = directory / "disk"
    root.mkdir(parents=True)
    raised_error: Exception | None = None

    def check(error: Exception) -> None:
        check_error_message(format_for_user(error), [call.path for call in injector.failed], root, no_advice)

    try:
        with watch_files(root, injector.hook):
            try:
                workload.open(root)
                for _ in range(steps):
                    workload.step()
            except errors as error:
                raised_error = error
                check(error)
            injector.healed = True
            _check(workload, root, directory / "killed")
            if raised_error is not None and workload.is_open:
                try:
                    for _ in range(STEPS_AFTER):
                        workload.step()
                except errors as error:
                    check(error)
                _check(workload, root, directory / "went-on")
    finally:
        workload.abandon()
    again = directory / "again"
    shutil.copytree(root, again)
    workload.adopt_state(again, workload.copy_guarantees())
    try:
        workload.open(again)
        for _ in range(STEPS_AFTER):
            workload.step()
    finally:
        workload.abandon()
    workload.check(again, workload.copy_guarantees())
    return raised_error


def _check(workload: Workload, root: Path, copy: Path) -> None:
    shutil.copytree(root, copy, ignore=shutil.ignore_patterns("*-shm"))
    workload.check(copy, workload.copy_guarantees())


def format_for_user(error: Exception) -> str:
    """Return the message that a user would see. Commands reword operating system errors."""
    explanation = explain_error(error)
    return str(error) if explanation is None else explanation[0]


def check_error_message(text: str, failed: Sequence[str], root: Path, no_advice: str = "") -> None:
    """Raise Violation unless the message names the location that failed and the next step.

    `failed` lists the failed paths below `root`. A message that matches `no_advice` needs no next step.
    """
    if not any(place in text for path in failed for place in _places(path, root)):
        raise Violation(f"an error that does not say where, after {failed[0]} failed: {text}")
    if not _STEP.search(text) and not (no_advice and re.search(no_advice, text)):
        raise Violation(f"an error without a next step: {text}")


def _places(path: str, root: Path) -> Iterator[str]:
    """Yield the names that a message may use for `path`: itself, a parent folder, its file name or its partition."""
    if Path(path) == root:
        yield path  # the disk itself, or whatever was to be in it
    for place in (Path(path), *Path(path).parents):
        if place == root:
            return
        yield str(place)
        name = re.sub(r"-(journal|wal)$", "", place.name)
        if "." in name or _PARTITION.search(name):
            yield name
