"""A step of the server's unset clock is reported, and stored once."""

from collections.abc import Iterator
from pathlib import Path

import pyarrow as pa
import pytest

import lake
from edgewater.errors import RetryError
from edgewater_server.stack import stack
from lake.commits import Commits, open_commits
from stream_jobs.worker.reporting.clock_step_watch import ClockStepWatch
from tests.support.cases import as_extended
from tests.support.data.lake_rows import readings
from tests.support.fakes.board_clocks import BOOTED_US, BoardClocks
from tests.support.pages import blocks_of

PAGE = Path(__file__).parents[5] / "docs" / "reference" / "clock.md"


class Server:
    def __init__(self, folder: Path, commits: Commits) -> None:
        self.run_dir = folder / "run"
        self.commits = commits

    def start_worker(self, clocks: BoardClocks) -> ClockStepWatch:
        watch = ClockStepWatch(self.commits, str(self.run_dir), clocks)
        watch.check()
        return watch

    def query(self, sql: str) -> list[tuple]:
        with lake.open(self.commits.location) as opened:
            return [tuple(row.values()) for row in opened.query(sql).dicts()]

    def list_steps(self) -> list[tuple]:
        """Return the start, the end and the shift of each period, in seconds from BOOTED_US."""
        booted_s = BOOTED_US // 1_000_000
        columns = f"epoch(unset_since) - {booted_s}, epoch(ts) - {booted_s}, shift_us / 1e6"
        return self.query(f"SELECT {columns} FROM clock_corrections ORDER BY ts")


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    with open_commits(str(tmp_path / "lake"), create=True) as commits:
        yield Server(tmp_path, commits)


def list_levels(watch: ClockStepWatch) -> list[str]:
    return [notice["level"] for notice in watch.steps.list_notices()]


@pytest.mark.parametrize("is_container", [False, True])
@pytest.mark.parametrize(
    ("step_s", "words"),
    [(7200, "2 h 0 min behind from 2026-01-01 02:00 UTC to 2026-01-01 02:10 UTC"), *as_extended((-121, "2 min ahead"))],
)
def test_step_is_stored_and_is_a_warning_for_a_day(server: Server, is_container: bool, step_s: int, words: str) -> None:
    clocks = BoardClocks(sees_service=not is_container)
    watch = server.start_worker(clocks)
    assert list_levels(watch) == ([] if is_container else ["note"])

    clocks.advance(600)
    clocks.synchronize(step_s)
    watch.check()
    watch = server.start_worker(clocks)
    (notice,) = watch.steps.list_notices()
    assert words in notice["text"]
    assert server.list_steps() == [(step_s, step_s + 600, step_s)]

    clocks.advance(86_400)
    assert list_levels(watch) == []


def test_small_step_and_later_jump_of_a_set_clock_are_not_reported(server: Server) -> None:
    clocks = BoardClocks()
    watch = server.start_worker(clocks)
    for step_s in (120, 7200):
        clocks.synchronize(step_s)
        watch.check()

    assert (list_levels(watch), server.list_steps()) == ([], [])


def test_reboot_is_not_a_step(server: Server) -> None:
    server.start_worker(BoardClocks())
    clocks = BoardClocks("b2")
    clocks.synchronize(7200)

    assert (list_levels(server.start_worker(clocks)), server.list_steps()) == ([], [])


def test_each_step_by_hand_is_stored_and_survives_maintenance(server: Server) -> None:
    clocks = BoardClocks()
    watch = server.start_worker(clocks)
    for _ in range(18):
        clocks.advance(100)
        clocks.jump(900)
        watch.check()
    server.commits.close()
    with lake.open(server.commits.location) as opened:
        opened.maintain()
        assert len(opened.snapshot().files("clock_corrections")) < 18

    assert list_levels(watch) == ["warning"] * 16
    assert server.list_steps() == [(end_s - 100, end_s, 900) for end_s in range(1000, 19_000, 1000)]


def test_step_between_the_starts_of_up_and_the_worker_is_stored(server: Server, tmp_path: Path, monkeypatch) -> None:
    clocks = BoardClocks()
    monkeypatch.setattr(stack, "LinuxClocks", lambda: clocks)
    with stack.Stack(tmp_path):
        clocks.advance(20)
        clocks.synchronize(7200)
        server.start_worker(clocks)

    assert server.list_steps() == [(7200, 7220, 7200)]


@pytest.mark.parametrize("is_committed", [False, True])
def test_step_is_stored_once_after_a_cut_during_its_commit(server: Server, monkeypatch, is_committed: bool) -> None:
    def write(appends) -> None:
        if is_committed:
            server.commits.commit(server.commits.prepare(appends))
        raise RetryError("the power fails")

    clocks = BoardClocks()
    watch = server.start_worker(clocks)
    clocks.synchronize(7200)
    with monkeypatch.context() as patch:
        patch.setattr(server.commits, "write", write)
        watch.check()

    server.start_worker(BoardClocks("b2"))
    assert server.list_steps() == [(7200, 7200, 7200)]


def test_step_is_stored_although_the_file_of_steps_is_unusable(server: Server) -> None:
    (server.run_dir / "clock-steps").mkdir(parents=True)
    clocks = BoardClocks()
    watch = server.start_worker(clocks)
    clocks.synchronize(7200)
    watch.check()

    assert server.list_steps() == [(7200, 7200, 7200)]


def test_documented_sql_finds_the_misdated_rows_and_their_true_time(server: Server) -> None:
    clocks = BoardClocks()
    watch = server.start_worker(clocks)
    clocks.advance(600)
    clocks.synchronize(7200)
    watch.check()
    rows = readings(3)
    times = pa.array([BOOTED_US + seconds * 1_000_000 for seconds in (-60, 300, 7900)], rows["ts"].type)
    server.commits.write({"readings": rows.set_column(0, "ts", times)})

    (sql,) = (block.text for block in blocks_of(PAGE.read_text("utf-8")) if block.info == "sql")
    assert server.query(f"SELECT epoch_us(true_ts) FROM ({sql})") == [(BOOTED_US + 7_500_000_000,)]
