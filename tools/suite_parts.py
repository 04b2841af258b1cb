"""Divide the tests into parts, each of which runs in one process.

The folder and the marker `extended` decide when a test runs, so a new test or feature needs no entry here.
"""

import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

QUICK_FOLDERS = ("unit", "property", "simulation", "compatibility/golden", "e2e/quickstart")
"""What `make test` runs. These tests need only Python."""
_DIVIDED_FOLDERS = ("compatibility", "component", "e2e")
"""Each subfolder of these is a part."""
_LONG_FILES = (
    "e2e/monitoring/test_health_means_progress.py",
    "e2e/manual/test_pages.py",
    "e2e/kafka/test_kafka_cluster.py",
    "e2e/containers/test_compose.py",
    "e2e/containers/test_systemd_upgrades.py",
    "component/model_checks/test_query_oracle.py",
    "component/model_checks/test_derived_tables.py",
    "faults/test_crash_points.py",
    "faults/test_chaos.py",
    "faults/power/test_site_cuts.py",
)
"""Each of these is a part, so that no part is much longer than the others."""
_PARTS_THAT_RUN_ALONE = ("e2e/hosts extended",)
"""Three hosts and three nodes of Kafka need the whole machine."""
PYTEST = (sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider")


@dataclass(frozen=True)
class Part:
    """A named command."""

    name: str
    command: tuple[str, ...]
    records_kills: bool = False
    """Whether its processes record the crash points at which they die."""
    in_ci: bool = False
    """Whether `make test-ci` runs it."""

    @property
    def runs_alone(self) -> bool:
        return self.name in _PARTS_THAT_RUN_ALONE


def _list_folders(tests: Path) -> Iterator[Path]:
    for folder in sorted(tests.iterdir()):
        if folder.name in _DIVIDED_FOLDERS:
            yield from sorted(folder.iterdir())
        else:
            yield folder


def _list_test_files(path: Path) -> list[Path]:
    if path.is_dir():
        return sorted(path.rglob("test_*.py"))
    return [path] if path.match("test_*.py") else []


def list_test_parts(root: Path) -> list[Part]:
    """Return the parts for the tests under `root`: one for each folder, and another for its extended tests."""
    tests = root / "tests"
    long_files = [tests / name for name in _LONG_FILES]
    parts = []
    for path in [*long_files, *_list_folders(tests)]:
        excluded = [file for file in long_files if path in file.parents]
        files = [file for file in _list_test_files(path) if file.exists() and file not in excluded]
        if not files:
            continue
        name = str(path.relative_to(tests).with_suffix(""))
        command = (*PYTEST, str(path.relative_to(root)), *(f"--ignore={file.relative_to(root)}" for file in excluded))
        records_kills = name.startswith(("e2e", "faults"))
        parts.append(Part(name, (*command, "-m", "not extended"), records_kills, in_ci=name not in QUICK_FOLDERS))
        if any("extended" in file.read_text("utf-8") for file in files):
            parts.append(Part(f"{name} extended", (*command, "-m", "extended"), records_kills))
    return parts
