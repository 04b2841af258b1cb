"""Kill and pause three workers that divide maintenance, while rows arrive, a reader checks and a user deletes rows."""

import contextlib
import random
import re
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import lake
from lake.compaction.compaction_plan import FileStats, MergeLimits, choose_files_to_merge
from lake.damage.reports import list_reported_paths
from lake.maintenance.file_ownership import DIVIDED_TABLE_BYTES_MIN, WAIT_S_MIN
from lake.maintenance.scheduler import MaintenancePolicy
from lake.maintenance.table_cache import TableCache
from lake.stores import paths
from lake.tables.aggregate import partials_from
from tests.faults.chain import check_exit
from tests.support.data.lake_rows import readings
from tests.support.fakes.worker_fakes import expected_rows
from tests.support.services.worker_chain import SESSION_TIMEOUT_S, Chain
from tests.support.wait import DEADLINE_S, until

HISTORY_ROWS = 1_200_000
CRASH_POINTS = ("before_write", "after_write", "after_decide", "after_apply")
_MERGE = re.compile(r"maintenance: readings: \d+ files of [\d,]+ bytes merged into")
_TOTALS = """
    SELECT count(*) AS rows, count(DISTINCT (device, seq, row)) AS identities,
        (SELECT coalesce(sum(count), 0)::BIGINT FROM readings_1m WHERE device != 'history') AS counted
    FROM readings WHERE device != 'history'
"""


class Cluster:
    """Three workers of one group, on a lake whose table `readings` is large enough to be divided."""

    def __init__(self, chain: Chain, seed: int) -> None:
        self.chain = chain
        self.rng = random.Random(seed)
        self.lake = lake.open(chain.lake, create=True)
        values = [self.rng.random() for _ in range(HISTORY_ROWS)]
        history = readings(HISTORY_ROWS, device="history", step_us=1000, values=values)
        self.lake._commits.write({"readings": history, "readings_1m": partials_from(history)})
        self.lake.close()

        self.workers = []
        for name in ("worker-1", "worker-2", "worker-3"):
            crash_file = chain.directory / f"crash-{name}"
            settings = {"EDGEWATER_WORKER__MAINTENANCE_SHARE": "1", "EDGEWATER_CRASH_POINT": f"@{crash_file}"}
            self.workers.append(chain.worker(name, **settings))
        self.rows_seen = 0

    def run_until(self, condition, what: str, timeout_s: float = 4 * DEADLINE_S) -> None:
        """Send rows and check a snapshot again and again, until `condition()` holds."""

        def advance() -> bool:
            self.restart_failed_workers()
            self.chain.produce(self.rng, 4)
            self.check_snapshot()
            return condition()

        until(advance, timeout_s, what, poll_s=0.1)

    def restart_failed_workers(self) -> None:
        for worker in self.workers:
            if worker.returncode not in (None, -signal.SIGKILL):
                check_exit(worker.name, worker)
                worker.start()

    def check_snapshot(self) -> None:
        (totals,) = self.lake.query(_TOTALS).arrow().to_pylist()
        assert totals["rows"] == totals["identities"] == totals["counted"]
        assert totals["rows"] >= self.rows_seen
        self.rows_seen = totals["rows"]

    def list_files(self) -> tuple[FileStats, ...]:
        commits = self.lake._commits
        commits.catch_up()
        tables = TableCache(commits.storage, commits.coordinator, commits.clock)
        tables.refresh(lambda: None)
        return tables.get_table("readings").files

    def count_merges(self) -> list[int]:
        return [len(_MERGE.findall(worker.stderr_path.read_text("utf-8", "replace"))) for worker in self.workers]

    def wait_until_each_has_merged(self) -> None:
        before = self.count_merges()
        self.run_until(
            lambda: all(now > then for now, then in zip(self.count_merges(), before, strict=True)),
            "a merge of readings by each worker",
        )

    def kill_during_a_merge(self, point: str) -> None:
        worker = self.rng.choice(self.workers)
        crash_file = self.chain.directory / f"crash-{worker.name}"
        crash_file.write_text(f"lake.compact.{point}")
        self.run_until(lambda: worker.returncode == -signal.SIGKILL, f"the kill of {worker.name} at {point}")
        crash_file.unlink()
        worker.start()

    def pause_beyond_its_session(self) -> None:
        """Pause a worker, so that it resumes with slots that the others have been given."""
        worker = self.rng.choice(self.workers)
        worker.ready()
        worker.signal(signal.SIGSTOP)
        time.sleep(3 * SESSION_TIMEOUT_S)
        self.chain.produce(self.rng, 20)
        worker.signal(signal.SIGCONT)

    def delete_part_of_the_history(self) -> None:
        self.lake.transact(lambda transaction: transaction.delete("readings", "device = 'history' AND row % 100 = 0"))

    def check_all_rows(self) -> None:
        expected = expected_rows(self.chain.ledger)

        def has_all_rows() -> bool:
            self.restart_failed_workers()
            self.check_snapshot()
            return self.rows_seen >= len(expected)

        until(has_all_rows, 2 * DEADLINE_S, f"{len(expected)} rows")
        sql = "SELECT device, epoch, seq, row, value FROM readings WHERE device != 'history' ORDER BY ALL"
        assert [tuple(row.values()) for row in self.chain.query(sql)] == expected
        assert list_reported_paths(self.lake._commits.storage) == []


@contextlib.contextmanager
def run_cluster(directory: Path, place: str | None, seed: int) -> Iterator[Cluster]:
    chain = Chain(directory, place, partitions=6)  # Of four partitions, Faust may give the third worker none.
    with contextlib.ExitStack() as stack:
        stack.callback(chain.log.stop)
        stack.callback(chain.producer.close)
        cluster = Cluster(chain, seed)
        stack.callback(cluster.lake.close)
        for worker in cluster.workers:
            stack.enter_context(worker)
        yield cluster


@pytest.fixture(params=["directory", "object store"])
def place(request, monkeypatch):
    if request.param == "directory":
        return None
    minio = request.getfixturevalue("minio")
    for name, value in minio.environment().items():
        monkeypatch.setenv(name, value)
    minio.make_bucket(bucket := paths.new_id())
    return f"s3://{bucket}/lake"


def test_each_of_three_workers_merges_a_share_and_no_row_changes(tmp_path, seed):
    with run_cluster(tmp_path, None, seed) as cluster:
        cluster.wait_until_each_has_merged()
        cluster.check_all_rows()


@pytest.mark.extended
@pytest.mark.timeout(1200)
def test_rows_stay_exact_through_kills_pauses_and_a_deletion_and_the_tails_are_merged(tmp_path, place, seed):
    with run_cluster(tmp_path, place, seed) as cluster:
        cluster.wait_until_each_has_merged()
        for point in cluster.rng.sample(CRASH_POINTS, len(CRASH_POINTS)):
            cluster.kill_during_a_merge(point)
        cluster.pause_beyond_its_session()
        cluster.delete_part_of_the_history()
        cluster.wait_until_each_has_merged()
        cluster.check_all_rows()

        (history,) = cluster.chain.query("SELECT count(*) AS n FROM readings WHERE device = 'history'")
        assert history["n"] == HISTORY_ROWS * 99 // 100

        limits = MergeLimits(MaintenancePolicy().file_bytes, MaintenancePolicy().file_rows)
        timeout_s = WAIT_S_MIN + 2 * DEADLINE_S
        until(lambda: not choose_files_to_merge(cluster.list_files(), limits), timeout_s, "the last merge", poll_s=1)
        assert sum(file.size for file in cluster.list_files()) >= DIVIDED_TABLE_BYTES_MIN
        cluster.check_all_rows()
