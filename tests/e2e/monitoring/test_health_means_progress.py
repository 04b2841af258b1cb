"""Health means progress: every surface names each failure in time, keeps naming it, and forgets it after the repair.

The times come from the table in docs/reference/monitoring.md. Run with `-s` to see the measured ones.
"""

import re
import time
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, suppress
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

import pytest

from edgewater.status.conditions import LOSS_REPORT_S
from tests.support.cases import extended_except
from tests.support.faults.breakable_plant import Plant, suspend
from tests.support.faults.chaos_disk import small_disk
from tests.support.processes import ROOT
from tests.support.required import requires
from tests.support.services.fleet import fleet_under_up
from tests.support.services.health_surfaces import SURFACES
from tests.support.wait import DEADLINE_S, PATIENCE

pytestmark = pytest.mark.timeout(600)

_PAGE = (ROOT / "docs" / "reference" / "monitoring.md").read_text("utf-8")
STATED_S = {
    row: (int(shown_s), int(cleared_s))
    for row, shown_s, cleared_s in re.findall(r"^\| (.+?) \|.*\| (\d+) s \| (\d+) s \|$", _PAGE, re.MULTILINE)
}
LOAD_ALLOWANCE_S = 30 * PATIENCE
"""The stated times are those of a machine that is not overloaded."""
QUIET_S = 20
PAUSE_S = 1.0
"""Without a pause between readings, the command `status` would keep one core busy."""
PAST_LOSS = re.compile(
    r'warning: device camera has dropped|edgewater_warning.*"device",name="(camera)?"} 1$|edgewater_warnings 1$'
)
"""Dropped rows stay listed for longer than these tests run. A unit test covers their expiry."""

Findings = dict[str, list[str]]


@dataclass(frozen=True)
class Failure:
    """A way to break the plant.

    Attributes:
        row: Its row in the manual.
        line: A pattern for its line in `status` and the overview.
        metric: A pattern for its sample in the metrics.
        lasts_s: For how long it is left unrepaired after it was reported.
    """

    row: str
    inject: Callable[[Plant], AbstractContextManager[None]]
    line: str
    metric: str
    lasts_s: float = 0

    def count_surfaces(self, findings: Findings) -> int:
        """Return how many surfaces name this failure."""
        patterns = {"status": self.line, "overview": self.line, "metrics": self.metric}
        return sum(any(re.match(patterns[surface], line) for line in lines) for surface, lines in findings.items())


def switch(name: str) -> Callable[[Plant], AbstractContextManager[None]]:
    return lambda plant: plant.switch_on(name)


def sample(level: str, kind: str, name: str) -> str:
    return rf'edgewater_{level}{{part="[^"]*",kind="{kind}",name="{name}"}}'


def suspended(*services: str) -> list[Failure]:
    return [
        Failure(
            "a service is suspended",
            lambda plant, service=service: suspend(plant.directory, service),
            f"problem: {service} is stale",
            sample("problem", "service", service),
        )
        for service in services
    ]


MISSING_RESULTS = Failure(
    "", switch("share"), "warning: job flow has .* dead letters", sample("warning", "job", "flow")
)

# The failures in one list follow each other. The lists of a round run at the same time.
# fmt: off
ROUNDS = {
    "devices and user code": [
        [
            Failure("devices fall silent, also during a restart", Plant.lose_meters_in_a_restart,
                    r"problem: 9\d more devices are silent", "edgewater_devices_silent 100$"),
            Failure("a device's link delivers nothing", Plant.swallow_traffic,
                    "problem: device tower ", sample("problem", "device", "tower")),
        ],
        [Failure("a device drops rows", Plant.overflow_spool,
                 "warning: device camera has dropped", sample("warning", "device", "camera"))],
        [Failure("a function raises", switch("boiler"),
                 "problem: function boiler fails: ZeroDivisionError", sample("problem", "function", "boiler"), 20)],
        [Failure("a function hangs", switch("scale"),
                 "warning: device cellar: function scale has not", sample("warning", "function", "scale"), 20)],
        [
            Failure("a function hangs", switch("force"),
                    "warning: device press: function force has not", sample("warning", "function", "force"), 15),
            Failure("a function raises", switch("overload"),
                    "problem: device press .*force.*ZeroDivisionError", sample("problem", "device", "press")),
        ],
        [Failure("a step fails for some rows", switch("share"),
                 "problem: step share of job flow fails: .*ZeroDivisionError", sample("problem", "step", "share"), 20)],
        [Failure("a step fails for some rows", switch("ratio"),
                 "problem: step ratio of job flow fails: .*ZeroDivisionError", sample("problem", "step", "ratio"), 20)],
        [Failure("a step is blocked beyond `step_timeout_s`", switch("order"),
                 "problem: worker-lookup .* step has not returned", sample("problem", "service", "worker-lookup"))],
        [Failure("a view cannot be read", Plant.rename_column_under_view,
                 "warning: view gross of job flow cannot be read", sample("warning", "view", "gross"), 20)],
        [
            Failure("an alarm is raised", switch("oil"), "1 open alarm", "edgewater_alarms_open 1$"),
            Failure("a receiver refuses messages", Plant.refuse_messages,
                    r"problem: receiver \[to.tickets\] fails: .*403", sample("problem", "receiver", "tickets")),
        ],
    ],
    "services": [
        suspended("bridge", "log"),
        suspended("mapping", "mqtt"),
        suspended("worker", "up"),
        suspended("worker-flow", "engine"),
        suspended("worker-lookup"),
        suspended("alarms"),
        suspended("agent-cellar", "gateway"),
    ],
    "console": [suspended("console")],
    "disk": [
        [Failure("the disk is full", Plant.fill_disk,
                 "problem: the disk of .* is full", sample("problem", "disk", "stack"))],
    ],
}
# fmt: on


def list_failures() -> list[Failure]:
    return [failure for sequences in ROUNDS.values() for sequence in sequences for failure in sequence]


def read_findings(directory: Path, surfaces: Iterable[str] = SURFACES) -> Findings:
    time.sleep(PAUSE_S)
    return {surface: SURFACES[surface](directory) for surface in surfaces}


def wait_for_surfaces(failure: Failure, stated_s: float, *, is_named: bool) -> Generator[None, Findings]:
    """Receive findings until all surfaces name `failure`, or until none does."""
    event = "shown" if is_named else "cleared"
    started_s = time.monotonic()
    while True:
        # Only findings that were read after the deadline can prove that it was missed.
        is_late = time.monotonic() > started_s + stated_s + LOAD_ALLOWANCE_S
        findings = yield
        if failure.count_surfaces(findings) == (len(findings) if is_named else 0):
            print(f"{event} after {time.monotonic() - started_s:.0f} of {stated_s} s: {failure.line}")
            return
        assert not is_late, f"not {event} in time: {failure.line}\n{findings}"


def follow(plant: Plant, failures: list[Failure]) -> Generator[None, Findings]:
    """Inject and repair each failure in turn, and check the findings that are sent to this generator."""
    for failure in failures:
        shown_s, cleared_s = STATED_S[failure.row]
        with failure.inject(plant):
            yield from wait_for_surfaces(failure, shown_s, is_named=True)
            repair_s = time.monotonic() + failure.lasts_s
            while time.monotonic() < repair_s:
                findings = yield
                assert failure.count_surfaces(findings) == len(findings), f"forgotten: {failure.line}\n{findings}"
        if cleared_s != LOSS_REPORT_S:
            yield from wait_for_surfaces(failure, cleared_s, is_named=False)


def run_round(plant: Plant, sequences: list[list[Failure]], surfaces: Iterable[str]) -> None:
    with ExitStack() as exits:
        followers = [exits.enter_context(closing(follow(plant, failures))) for failures in sequences]
        for follower in followers:
            next(follower)
        while followers:
            findings = read_findings(plant.directory, surfaces)
            for follower in followers.copy():
                try:
                    follower.send(findings)
                except StopIteration:
                    followers.remove(follower)

    if any(failure.row == "a step fails for some rows" for failures in sequences for failure in failures):
        # The steps have recovered, but their results are still missing.
        findings = read_findings(plant.directory)
        assert MISSING_RESULTS.count_surfaces(findings) == len(findings), findings
        plant.discard_dead_letters("flow")
        plant.discard_dead_letters("lookup")  # A step that has run out of time fails when it returns.
    wait_until_quiet(plant.directory)


def wait_until_quiet(directory: Path) -> None:
    deadline_s = time.monotonic() + DEADLINE_S
    while True:
        findings = read_findings(directory)
        if all(PAST_LOSS.match(line) for lines in findings.values() for line in lines):
            return
        assert time.monotonic() < deadline_s, f"not quiet: {findings}"


@pytest.fixture(scope="module")
def plant(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Plant]:
    folder = tmp_path_factory.mktemp("plant")
    with ExitStack() as exits:
        with suppress(pytest.skip.Exception):  # Only the round with the full disk needs it.
            requires("small-disk")
            exits.enter_context(small_disk(folder / "disk", "512m"))
        plant = Plant(folder, folder / "disk" / "data", exits)
        plant.start()
        wait_until_quiet(plant.directory)
        yield plant


def test_table_covers_every_row_of_the_manual_and_every_service(plant: Plant) -> None:
    assert {failure.row for failure in list_failures()} == STATED_S.keys()
    lines = {failure.line for failure in list_failures()}
    assert {f"problem: {process['name']} is stale" for process in plant.up.status()[1]["processes"]} <= lines


def test_busy_stack_stays_quiet(plant: Plant) -> None:
    end_s = time.monotonic() + QUIET_S
    rows = plant.up.rows() + 2000 * QUIET_S
    while time.monotonic() < end_s or plant.up.rows() < rows:
        findings = read_findings(plant.directory)
        assert not any(findings.values()), f"not quiet: {findings}"


@pytest.mark.parametrize("name", extended_except(ROUNDS, "devices and user code", "services"))
def test_failure_is_named_everywhere_until_it_is_repaired(plant: Plant, name: str) -> None:
    if name == "disk":
        requires("small-disk")
    # A suspended console answers nothing. Its page then says "Status unknown", and Prometheus sets `up` to 0.
    run_round(plant, ROUNDS[name], ["status"] if name == "console" else SURFACES)


@pytest.mark.extended
def test_suspended_services_for_other_machines_are_named(tmp_path: Path) -> None:
    with fleet_under_up(tmp_path) as fleet:
        server = SimpleNamespace(directory=fleet.data_dir)
        wait_until_quiet(server.directory)
        run_round(server, [suspended("ca"), suspended("controller")], SURFACES)
