"""A worker whose lake differs from that of its job's other workers is refused."""

import json
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from edgewater.errors import StopError
from edgewater_server.stack.migration_check import check_other_workers
from stream_jobs.kafka.client import LogClient, LogProducer, ensure_topics
from tests.support.forked import run
from tests.support.processes import Product, edgewater
from tests.support.services.log_server import LogServer
from tests.support.services.released import released_program, run_by

SESSION_TIMEOUT_S = {"embedded log": 2, "Kafka": 6}
STEP_JOB = """
from edgewater import Job
job = Job("copy")

@job.step(stream="readings", table="copies")
def copy(batch):
    return batch
"""


class Workers:
    def __init__(self, directory: Path, address: str, session_timeout_s: int, exits: ExitStack) -> None:
        self.directory = directory
        self.address = address
        self._session_timeout_s = session_timeout_s
        self._exits = exits

    def start(self, name: str, lake: str, *options: str | Path) -> Product:
        run_dir = self.directory / name
        command = edgewater("worker", "run", "--name", name, "--lake", self.directory / lake, "--run-dir", run_dir)
        command += ["--bootstrap-servers", self.address, "--session-timeout-s", str(self._session_timeout_s)]
        return self._exits.enter_context(Product(run_dir, name, [*command, *options]))


@pytest.fixture(params=["embedded log", pytest.param("Kafka", marks=pytest.mark.extended)])
def workers(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Workers]:
    with ExitStack() as exits:
        if request.param == "Kafka":
            address = request.getfixturevalue("kafka").bootstrap_servers
        else:
            address = exits.enter_context(LogServer(tmp_path / "log")).bootstrap
        ensure_topics(address, 4)
        producer = LogProducer(address)
        with closing(LogClient(address)) as client:
            client.ensure_tables(4, producer)
        producer.close(1)
        yield Workers(tmp_path, address, SESSION_TIMEOUT_S[request.param], exits)


def test_second_worker_and_up_are_refused_before_they_create_a_lake(
    workers: Workers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = workers.start("worker-1", "site")
    first.ready()
    second = workers.start("worker-2", "stray")

    monkeypatch.setenv("EDGEWATER_KAFKA_CLIENT__BOOTSTRAP_SERVERS", workers.address)
    monkeypatch.setenv("EDGEWATER_WORKER__SESSION_TIMEOUT_S", "1")
    check_other_workers(Mock(lake=str(tmp_path / "site"), configuration=Mock(file=None)))
    with pytest.raises(StopError, match="another lake"):
        check_other_workers(Mock(lake=str(tmp_path / "stray"), configuration=Mock(file=None)))

    assert second.wait() == 1
    assert not (tmp_path / "stray").exists()
    assert len(first.ready()["partitions"]) == 4

    report = json.loads(run(edgewater("status", "--json", "--bootstrap-servers", workers.address)).stdout)
    (problem,) = [text for text in report["problems"] if text.startswith("worker-2 is refused")]
    for text in (problem, second.tail().splitlines()[-1]):
        assert f"{tmp_path / 'stray'} on " in text
        assert f"another lake, {tmp_path / 'site'} on " in text


@pytest.mark.extended
def test_job_may_use_another_lake_but_all_its_workers_the_same(workers: Workers, tmp_path: Path) -> None:
    (tmp_path / "copy_job.py").write_text(STEP_JOB)
    job = "--job", tmp_path / "copy_job.py"
    workers.start("worker", "site").ready()
    assert len(workers.start("job-1", "own", *job).ready()["partitions"]) == 4

    second = workers.start("job-2", "site", *job)
    assert second.wait() == 1
    assert f"another lake, {tmp_path / 'own'} on " in second.tail()


@pytest.mark.extended
def test_worker_is_refused_beside_one_of_0_7(workers: Workers) -> None:
    old = workers.start("old", "site")
    old.kill()  # Only its command line is needed. The release creates the lake.
    run_by(old, released_program("51d716c7")).start().ready()

    new = workers.start("new", "site")
    assert new.wait() == 1
    assert "runs Edgewater 0.7 or older" in new.tail()
