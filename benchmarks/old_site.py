"""Measure the CPU time and peak memory of one small site at two ages, and print their ratios.

    python benchmarks/old_site.py [--days 40 400] [--release COMMIT]
    python benchmarks/old_site.py --folder KEPT --only queries dashboards
    python benchmarks/old_site.py --quick

The site has two production lines (see `support/history.py`), jobs like docs/recipes/shifts.md, the view of
`edgewater init`, a stored step and a `key=` step. Each phase gets a copy of it. The phase `logs` has lakes of its own,
with the logs of that many days (see `support/commit_history.py`).

A command's figures include the start of its process, and are the median of three runs unless it changes something. The
figures of `up` are the CPU time of all its processes, and the peak of the largest. Nothing here is wall time.

`--folder` keeps what was built, and uses it again. Its history does not grow, so build it again on the next day.

The exit status is 1 if a result is wrong. A full run takes about half an hour and 1 GB of disk.
"""

import argparse
import contextlib
import itertools
import shutil
import sys
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.support.commit_history import CommitHistory, describe_logs, measure_logs
from benchmarks.support.measure import Usage, row
from benchmarks.support.plant_commands import measure_queries, measure_upkeep
from benchmarks.support.plant_services import (
    LIVE_S,
    measure_backfill,
    measure_dashboards,
    measure_rule,
    measure_services,
)
from benchmarks.support.plant_site import Measurements, PlantSite
from benchmarks.support.site_project import Project
from tests.support.processes import ROOT
from tests.support.services.released_wheels import unpacked_release

THIS_CODE = "this code"
PHASES = ("backfill", "services", "upkeep", "queries", "dashboards", "rule", "logs")


@contextlib.contextmanager
def copy_project(original: Path, name: str) -> Iterator[Project]:
    """Provide a temporary copy of a project, which runs with this code or with the release `name`."""
    source = ROOT if name == THIS_CODE else unpacked_release(name)
    with tempfile.TemporaryDirectory(dir=original.parent) as temporary:
        folder = shutil.copytree(original, Path(temporary, "site"), symlinks=True)
        yield Project(folder, sys.executable, source)


@contextlib.contextmanager
def build_folder(target: Path) -> Iterator[Path]:
    """Provide the path for a new folder, which replaces `target` once it is complete."""
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as temporary:
        yield Path(temporary, "site")
        if target.exists():
            shutil.rmtree(target)
        shutil.move(Path(temporary, "site"), target)


def measure_site(folder: Path, days: int, name: str, arguments: argparse.Namespace) -> Measurements:
    """Run the selected phases of the plant, and first build what `folder` lacks."""
    phases: dict[str, Callable[[PlantSite], Measurements]] = {
        "services": partial(measure_services, live_s=arguments.live_seconds),
        "upkeep": measure_upkeep,
        "queries": measure_queries,
        "dashboards": measure_dashboards,
        "rule": measure_rule,
    }
    selected = [phases[phase] for phase in arguments.only if phase in phases]
    new_site = folder / "new"
    backfilled_site = folder / name.replace(" ", "-")

    if "backfill" in arguments.only or (selected and not backfilled_site.exists()):
        if not new_site.exists():
            with build_folder(new_site) as target:
                PlantSite.write(target, days, arguments.lines)
        with copy_project(new_site, name) as project, build_folder(backfilled_site) as target:
            yield from measure_backfill(PlantSite.load(project))
            shutil.copytree(project.folder, target, symlinks=True)

    for measure in selected:
        with copy_project(backfilled_site, name) as project:
            yield from measure(PlantSite.load(project))


def measure_old_logs(folder: Path, days: int, name: str, arguments: argparse.Namespace) -> Measurements:
    """Run the phase `logs` if it is selected, and first build its lake if `folder` lacks it."""
    if "logs" not in arguments.only:
        return

    history = CommitHistory(days, arguments.commit_minutes * 60, arguments.busy_days)
    original = folder / f"logs-{arguments.commit_minutes}-minutes-{arguments.busy_days:g}-busy-days"
    if not original.exists():
        with build_folder(original) as target:
            history.write(target / "edgewater-data" / "lake")

    with copy_project(original, name) as project:
        print(f"{days} days: {describe_logs(project.data / 'lake')}", flush=True)
        yield from measure_logs(project, history.count_readings())


def print_ratios(name: str, ages: list[int], costs: dict[str, dict[int, Usage]]) -> None:
    """Print a Markdown table of the actions that were measured at both ages."""
    young, old = ages
    columns = (f"CPU s, {young} days", f"{old} days", "ratio", f"MB, {young} days", f"{old} days", "ratio")
    print(f"\n{row(name, *columns)}\n{row('---', *['---'] * len(columns))}")
    for action, by_age in costs.items():
        if len(by_age) == len(ages):
            before, after = by_age[young], by_age[old]
            cpu = before.cpu_s, after.cpu_s, after.cpu_s / max(before.cpu_s, 0.01)
            memory = before.peak_mb, after.peak_mb, after.peak_mb / before.peak_mb
            print(row(action, *cpu, *memory), flush=True)


def parse_arguments() -> argparse.Namespace:
    """Read the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--days", type=int, nargs=2, default=[40, 400], help="the two ages, each at least 8")
    parser.add_argument("--lines", type=int, default=2, help="the number of production lines, each with ten series")
    parser.add_argument("--only", nargs="+", choices=PHASES, default=PHASES, help="the phases to measure")
    parser.add_argument("--folder", type=Path, help="keep the sites here, and use those that are there")
    parser.add_argument("--release", metavar="COMMIT", help="also measure this release")
    parser.add_argument("--live-seconds", type=int, default=LIVE_S, help="how long live rows are sent")
    parser.add_argument("--commit-minutes", type=int, default=240, help="`logs`: the worker's pace; a real one has 5")
    parser.add_argument("--busy-days", type=float, default=8, help="`logs`: the last days with all jobs' commits")
    parser.add_argument("--quick", action="store_true", help="two young sites, to see that it works")

    if parser.parse_args().quick:
        parser.set_defaults(days=[8, 9], live_seconds=5, busy_days=0.05)
    arguments = parser.parse_args()
    young, old = arguments.days
    if not 8 <= young < old:
        parser.error(f"--days {young} {old}: give two rising ages from 8 on, because a device is a week late")
    return arguments


def main() -> None:
    """Measure both ages with this code, and then with the release."""
    arguments = parse_arguments()
    names = [THIS_CODE, arguments.release] if arguments.release else [THIS_CODE]

    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as temporary:
        root = (arguments.folder or Path(temporary)).resolve()
        for name in names:
            costs: dict[str, dict[int, Usage]] = defaultdict(dict)
            for days in arguments.days:
                folder = root / f"{days}-days-{arguments.lines}-lines"
                folder.mkdir(parents=True, exist_ok=True)
                site = measure_site(folder, days, name, arguments)
                for action, cost in itertools.chain(site, measure_old_logs(folder, days, name, arguments)):
                    costs[action][days] = cost
                    print(f"{days} days, {action}: {cost.cpu_s:.2f} CPU s, {cost.peak_mb:.0f} MB", flush=True)
            print_ratios(name, arguments.days, costs)
    print("\nevery answer agrees with the history")


if __name__ == "__main__":
    main()
