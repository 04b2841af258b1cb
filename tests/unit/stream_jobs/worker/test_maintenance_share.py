"""Test how much time a worker's maintenance and `lake maintain` take. Work and sleep only advance a manual clock."""

import itertools
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

import lake
from edgewater.cli.main import main
from edgewater.errors import RetryError
from edgewater.settings.loading import load_settings
from edgewater.system.clock import ManualClock
from lake.maintenance.report import MaintenanceReport
from lake.maintenance.throttle import SLEEP_S_MAX, MaintenanceThrottle
from stream_jobs.hosting.worker_maintenance import create_maintenance_thread
from stream_jobs.worker.maintenance_thread import BUSY_S_MAX, IDLE_S_MAX
from stream_jobs.worker.settings import WorkerSettings

PIECE_S = 0.1
FOREVER_S = 10**6


class TimeIsUp(BaseException):
    pass


class Workload:
    """Stands in for the scheduler. `arrived_s(now_s)` is the work that has arrived, which it does in pieces."""

    def __init__(self, arrived_s, seconds, *, pieces=1, fails=lambda now_s: False):
        self.clock = ManualClock()
        self.report = MaintenanceReport()
        self.steps_at_s = []
        self.pieces_at_s = []
        self.backlog_s_max = 0.0
        self._arrived_s = arrived_s
        self._seconds = seconds
        self._pieces = pieces
        self._fails = fails

    def step(self, rest):
        now_s = self.clock.monotonic_s()
        self.steps_at_s.append(now_s)
        backlog_s = self._arrived_s(now_s) - len(self.pieces_at_s) * PIECE_S
        self.backlog_s_max = max(self.backlog_s_max, backlog_s)
        if backlog_s < PIECE_S / 2:
            return None

        for _ in range(self._pieces):
            self.pieces_at_s.append(self.clock.monotonic_s())
            self.clock.advance(PIECE_S)
            rest()
        if self._fails(now_s):
            raise RetryError("no space left")
        return "merged"

    def sleep(self, seconds):
        self.clock.advance(seconds)
        if self.clock.monotonic_s() >= self._seconds:
            raise TimeIsUp

    def measure_share(self, start_s, end_s):
        share = sum(start_s <= at_s < end_s for at_s in self.pieces_at_s) * PIECE_S / (end_s - start_s)
        return pytest.approx(share, abs=0.02)


@pytest.fixture
def run_worker(monkeypatch):
    def run(workload, settings=None):
        monkeypatch.setattr("lake.maintenance.scheduler.Maintenance", lambda *_, **__: workload)
        monkeypatch.setattr("stream_jobs.hosting.worker_maintenance.SystemClock", lambda: workload.clock)
        parts = dict.fromkeys(("group_lake", "project", "may_expire", "get_slots"), Mock())
        thread = create_maintenance_thread(settings or WorkerSettings(), Mock(), {}, raise_alert=pytest.fail, **parts)
        monkeypatch.setattr(thread._stopping, "wait", workload.sleep)
        with pytest.raises(TimeIsUp):
            thread._run()
        return thread

    return run


@pytest.fixture
def run_command(monkeypatch, tmp_path):
    def run(workload, *options):
        lake.open(tmp_path, create=True).close()
        monkeypatch.setattr("lake.maintenance.scheduler.Maintenance", lambda *_: workload)
        monkeypatch.setattr("lake.cli.maintain.SystemClock", lambda: workload.clock)
        monkeypatch.setattr("lake.cli.maintain.time", SimpleNamespace(sleep=workload.sleep))
        workload.clock.advance(1)  # A worker's maintenance starts after a second too.
        with pytest.raises(TimeIsUp):
            main(["lake", "maintain", "--dir", str(tmp_path), *options])

    return run


@pytest.fixture(params=["run_worker", "run_command"])
def run(request):
    return request.getfixturevalue(request.param)


@pytest.mark.parametrize("pieces", [1, 1000], ids=["short merges", "one long merge"])
def test_share_doubles_every_ten_seconds_while_work_remains(run, pieces):
    workload = Workload(lambda _: FOREVER_S, 60, pieces=pieces)
    run(workload)
    assert [workload.measure_share(start_s, start_s + 10) for start_s in (1, 11, 21, 31, 41)] == [0.2, 0.4, 0.8, 1, 1]


def test_calm_site_gets_a_fifth_however_long_it_was_idle_or_behind(run):
    workload = Workload(lambda now_s: 100 + 1.5 * (now_s // 300), 1000)
    run(workload)
    assert workload.measure_share(50, 100) == 1

    later_s = [at_s for at_s in workload.pieces_at_s if at_s > 300]
    assert len(later_s) == 45
    assert min(after - before for before, after in itertools.pairwise(later_s)) == pytest.approx(5 * PIECE_S)


def test_backlog_of_a_lasting_load_stays_bounded(run):
    workload = Workload(lambda now_s: 0.8 * now_s, 1200)
    run(workload)
    assert workload.backlog_s_max < 20


def test_work_that_keeps_failing_does_not_raise_the_share(run):
    workload = Workload(lambda _: FOREVER_S, 600, pieces=10, fails=lambda now_s: now_s > 100)
    run(workload)
    assert workload.measure_share(50, 100) == 1

    later_s = [at_s for at_s in workload.pieces_at_s if at_s > 110]
    assert min(after - before for before, after in itertools.pairwise(later_s)) == pytest.approx(5 * PIECE_S)


@pytest.mark.parametrize("source", ["file", "environment", "flags"])
def test_share_that_a_user_has_set_is_fixed_even_if_it_is_a_fifth(run_worker, tmp_path, source):
    name = "maintenance_share"
    file = tmp_path / "edgewater.toml"
    file.write_text(f"[worker]\n{name} = 0.2\n")
    sources = {"file": file, "environment": {f"EDGEWATER_WORKER__{name.upper()}": "0.2"}, "flags": {name: "0.2"}}
    workload = Workload(lambda _: FOREVER_S, 100)
    run_worker(workload, load_settings(WorkerSettings, "worker", **{"environment": {}, source: sources[source]}))
    assert workload.measure_share(50, 100) == 0.2


def test_share_option_of_the_command_is_fixed(run_command):
    workload = Workload(lambda _: FOREVER_S, 100)
    run_command(workload, "--share", "0.2")
    assert workload.measure_share(50, 100) == 0.2


def test_whole_share_cancels_the_sleep_that_is_owed_for_work_but_not_for_bytes():
    clock, sleeps = ManualClock(), []
    throttle = MaintenanceThrottle(None, clock, sleeps.append, bytes_per_s=1000)
    throttle.start_work()
    clock.advance(9)
    throttle.record_bytes(3000)
    throttle.sleep()

    clock.advance(30)
    throttle.sleep()
    throttle.reset_share()
    throttle.sleep()
    assert sleeps == [SLEEP_S_MAX, 3, 0]


def test_idle_worker_looks_for_work_less_often_until_it_finds_some(run_worker):
    workload = Workload(lambda now_s: PIECE_S * (now_s > 20), 28)
    run_worker(workload)
    pauses_s = [after - before for before, after in itertools.pairwise(workload.steps_at_s)]
    assert pauses_s == pytest.approx([1, 2, 4, IDLE_S_MAX, IDLE_S_MAX, IDLE_S_MAX, 5 * PIECE_S, 1, 2])


@pytest.mark.parametrize(
    ("settings", "is_view", "remedies"),
    [
        ({}, False, ["add workers", "`edgewater lake minutes view`"]),
        ({"maintenance_share": 1}, True, ["add workers"]),
        ({"maintenance_share": 0.5}, True, ["`maintenance_share`", "add workers"]),
        ({"maintenance_bytes_per_s": 1000}, True, ["`maintenance_bytes_per_s`", "add workers"]),
    ],
)
def test_backlog_warning_names_only_remedies_that_apply(run_worker, settings, is_view, remedies):
    workload = Workload(lambda _: FOREVER_S, BUSY_S_MAX + 2, pieces=1000)
    workload.report.minutes_are_view = is_view
    (notice,) = run_worker(workload, WorkerSettings(**settings)).list_notices()
    named = notice["text"].partition("if that lasts, ")[2].split(", or ")
    assert all(remedy in text for remedy, text in zip(remedies, named, strict=True))
