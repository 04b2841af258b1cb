"""Divide the tests into parts, each of which runs in one process.

The folder and the marker `extended` decide when a test runs, so a new test or feature needs no entry here.
"""

import sys
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

QUICK_FOLDERS = ("unit", "property", "simulation", "compatibility/golden", "e2e/quickstart")
"""What `make test` runs. These tests need only Python."""
_DIVIDED_FOLDERS = ("compatibility", "component", "e2e")
"""Each subfolder of these is a part."""
_MERGED_IN_CI = (
    ("compatibility", "releases kafka"),
    ("component", "edge_agent edgewater examples support tools benchmarks"),
    ("e2e", "agent functions devices imports values"),
    ("e2e", "deployments certificates calls load_balancing install packaging"),
    ("e2e", "jobs mappings mqtt_broker alarms"),
    ("e2e", "kafka bridge log worker hosts"),
    ("e2e", "lake object_store postgres remote backup repair"),
    ("e2e", "monitoring advice doctor errors"),
    ("e2e", "old_site lived_sites"),
    ("e2e", "stack demo laptops shell_completion containers benchmarks"),
)
"""These subfolders share a part in CI, because each process costs 7 s of CPU time, and starts servers of its own."""
_LONG_FILES = (
    "e2e/kafka/test_kafka_cluster.py",
    "e2e/containers/test_compose.py",
    "e2e/containers/test_systemd_upgrades.py",
    "component/model_checks/test_query_oracle.py",
    "component/model_checks/test_derived_tables.py",
    "faults/test_crash_points.py",
    "faults/test_chaos.py",
    "faults/power/test_site_cuts.py",
)
"""The extended tests of each are a part, so that no part is much longer than the others."""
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
    """Whether CI runs it."""

    @property
    def runs_alone(self) -> bool:
        return self.name in _PARTS_THAT_RUN_ALONE


def _list_folders(tests: Path) -> Iterator[str]:
    """Yield the names of the folders with tests, such as `faults` and `e2e/agent`."""
    for top in sorted(tests.iterdir()):
        for folder in sorted(top.iterdir()) if top.name in _DIVIDED_FOLDERS else [top]:
            if any(folder.rglob("test_*.py")):
                yield str(folder.relative_to(tests))


def _name_ci_part(folder: str) -> str:
    for parent, names in _MERGED_IN_CI:
        if folder in (f"{parent}/{name}" for name in names.split()):
            return f"{parent}/{names.replace(' ', '+')}"
    return folder


def _records_kills(name: str) -> bool:
    return name.startswith(("e2e", "faults"))


def _list_ci_parts(tests: Path) -> Iterator[Part]:
    paths_by_part = defaultdict(list)
    for folder in _list_folders(tests):
        if folder not in QUICK_FOLDERS:
            paths_by_part[_name_ci_part(folder)].append(f"tests/{folder}")

    for name, paths in paths_by_part.items():
        yield Part(name, (*PYTEST, *paths, "-m", "not extended"), _records_kills(name), in_ci=True)


def _list_extended_parts(tests: Path) -> Iterator[Part]:
    for place in [*_LONG_FILES, *_list_folders(tests)]:
        path = tests / place
        excluded = [tests / file for file in _LONG_FILES if file.startswith(f"{place}/")]
        files = {path} if path.is_file() else set(path.rglob("test_*.py")).difference(excluded)
        if any("extended" in file.read_text("utf-8") for file in files):
            ignored = [f"--ignore={file.relative_to(tests.parent)}" for file in excluded]
            command = (*PYTEST, f"tests/{place}", *ignored, "-m", "extended")
            yield Part(f"{place.removesuffix('.py')} extended", command, _records_kills(place))


def list_test_parts(root: Path) -> list[Part]:
    """Return the parts for the tests under `root`, apart from those that `make test` runs."""
    return [*_list_ci_parts(root / "tests"), *_list_extended_parts(root / "tests")]
