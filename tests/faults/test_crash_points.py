"""Kill a process at each named crash point of the product. There is one test per point, all on one pipeline."""

import ast
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.faults.crash_scenarios import COVERED_BY, CrashPointHarness, covered_by, run_crash_point_harness
from tests.support.faults.chaos_points import CrashPoint, crash_points, points_in
from tests.support.processes import ROOT
from tools.run_suites import ALL_KILLS_VARIABLE

POINTS = crash_points()
pytestmark = pytest.mark.timeout(420)
REACHABLE_POINTS = [point for point in POINTS if not covered_by(point.name)]
POINTS_MIN = 40
CORE_POINTS = {
    "agent.recent.after_append",
    "agent.spool.before_commit",
    "agent.spool.after_commit",
    "agent.send.after",
    "agent.trim.before_commit",
    "bridge.append.started",
    "bridge.append.after",
    "bridge.checkpoint.before",
    "log.append.after",
    "log.acknowledge.before",
    "log.recover.cut",
    "worker.decide.before",
    "worker.decide.after",
    "lake.decide.after_link",
    "lake.apply.after_commit",
    "lake.compact.after_decide",
}
"""The points that CI tries: both sides of each step at which one service takes over responsibility for a row."""


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CrashPointHarness]:
    """Start one pipeline for all crash points, and print its statistics at the end."""
    with run_crash_point_harness(tmp_path_factory.mktemp("points")) as started:
        yield started
        watch = started.watch
    print(
        f"figure: one chain killed at {len(started.tested)} crash points, {started.compared} rows equal to ledgers and "
        f"functions after them; {watch.snapshots} snapshots of {watch.transactions} transactions checked meanwhile "
        f"({watch.sql_checks} by SQL)\ncount: {watch.snapshots} snapshots checked"
    )


@pytest.mark.parametrize(
    "point",
    [
        pytest.param(point, id=point.name, marks=() if point.name in CORE_POINTS else pytest.mark.extended)
        for point in REACHABLE_POINTS
    ],
)
def test_each_row_lands_once_after_a_kill_at_the_crash_point(point: CrashPoint, harness: CrashPointHarness) -> None:
    harness.die_at(point)
    harness.check()
    harness.tested.append(point.name)
    print("count: 1 crash points tested")


@pytest.mark.parametrize("point", [point for point in POINTS if covered_by(point.name)], ids=lambda point: point.name)
def test_unreached_crash_point_is_covered_by_another_test(point: CrashPoint) -> None:
    """The other test must name the point. After a run of all suites, a process must also have been killed there."""
    test = covered_by(point.name)
    tree = ast.parse((ROOT / test).read_text("utf-8"))
    values = {
        node.value.partition(":")[0]
        for node in ast.walk(tree)
        if isinstance(node, ast.Constant) and isinstance(node.value, str)
    }
    assert point.name in values, f"{test} has no value {point.name}"
    killed = os.environ.get(ALL_KILLS_VARIABLE)
    if killed:
        assert (Path(killed) / point.name).exists(), f"{test} ran, and no process killed itself at {point.name}"
        print("count: 1 crash points tested")


def test_every_core_point_exists() -> None:
    assert not CORE_POINTS - {point.name for point in REACHABLE_POINTS}


def test_crash_point_scan_finds_all_listed_prefixes_and_rejects_dynamic_names() -> None:
    assert len(POINTS) >= POINTS_MIN
    unused = [prefix for prefix in COVERED_BY if not any(point.name.startswith(prefix) for point in POINTS)]
    assert not unused, unused
    path = ROOT / "lake" / "x.py"
    assert [p.name for p in points_in({path: 'crash_point("a.b")\nlog.add(x, "c")\n'})] == ["a.b"]
    with pytest.raises(ValueError, match=r"x\.py:1: crash_point\(name\)"):
        points_in({path: "crash_point(name)\n"})
    with pytest.raises(ValueError, match="say in tests/support/faults/chaos_points"):
        points_in({path: 'crash_point(f"{other}.x")\n'})
