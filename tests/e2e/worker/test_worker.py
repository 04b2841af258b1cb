"""Test that a worker process writes each row from the embedded log to the lake exactly once, despite kills."""

import pickle
import random
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from stream_jobs.kafka.client import LogProducer
from tests.support.fakes.worker_fakes import epoch
from tests.support.processes import Product
from tests.support.services.worker_chain import PARTITIONS, Chain
from tests.support.wait import until

CRASH_POINTS = (
    "worker.step.before:2", "worker.prepare.before:3", "worker.decide.before:2",
    "worker.decide.after:2", "worker.apply.before:3",
)  # fmt: skip


@pytest.fixture
def chain(tmp_path: Path) -> Iterator[Chain]:
    """Yield a running log with its topics and shard table."""
    chain = Chain(tmp_path)
    yield chain
    chain.producer.close()
    chain.log.stop()


@pytest.mark.extended
def test_worker_killed_at_each_crash_point_writes_each_row_and_dead_letter_once(chain: Chain, seed: int) -> None:
    rng = random.Random(seed)
    marker = chain.directory / "unpickled"
    poison = pickle.dumps(_Touch(marker))
    # The first run creates the lake. Every crash point is reachable from the second run on.
    for point in [None, *CRASH_POINTS, None]:
        worker = chain.worker(**({"EDGEWATER_CRASH_POINT": point} if point else {})).start()
        stop = threading.Event()
        traffic = threading.Thread(target=_traffic, args=(chain, rng, stop))
        traffic.start()
        try:
            if point is None:
                until(lambda w=worker: (w.status() or {}).get("transactions", 0) > 1, what="transactions")
                stop.wait(rng.random() / 2)
            else:
                until(lambda w=worker: not w.alive, what=f"the end at {point}")
            chain.send(poison, "dev-0")
        finally:
            stop.set()
            traffic.join()
            worker.kill()
        assert worker.returncode == -9, worker.tail()
    chain.produce(rng, 20)
    with chain.worker() as worker:
        worker.ready()
        chain.expect_everything()
        # The poison record may be the last of its partition, after every reading.
        until(lambda: len(chain.query("FROM dead_letters")) >= len(CRASH_POINTS) + 2, what="the last poison")
        letters = chain.query("SELECT payload, reason FROM dead_letters")
        assert {bytes(letter["payload"]) for letter in letters} == {poison}
        assert len(letters) == len(CRASH_POINTS) + 2
        assert not marker.exists()
        assert worker.status()["alarms"] == []  # type: ignore[index]


def _traffic(chain: Chain, rng: random.Random, stop: threading.Event) -> None:
    while not stop.wait(0.03):
        chain.produce(rng, 3)


class _Touch:
    """Unpickling this would touch a file."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def __reduce__(self) -> tuple[Any, ...]:
        return Path.touch, (self._path,)


def test_two_workers_share_partitions_and_one_takes_all_when_the_other_is_killed(chain: Chain) -> None:
    rng = random.Random(3)
    chain.produce(rng, 50)
    with chain.worker("worker-1") as first, chain.worker("worker-2") as second:
        first.ready()
        second.ready()

        def owned(worker: Product) -> set[str]:
            return set((worker.status() or {}).get("partitions", {}))

        until(lambda: len(owned(first)) == len(owned(second)) == PARTITIONS / 2, what="a share for each")
        assert not owned(first) & owned(second)
        chain.produce(rng, 50)
        chain.expect_everything()
        chain.produce(rng, 50)
        first.kill()
        until(lambda: len(owned(second)) == PARTITIONS, what="everything with the other")
        chain.produce(rng, 50)
        chain.expect_everything()


def test_worker_resumes_after_the_log_is_killed_and_restarted(chain: Chain) -> None:
    rng = random.Random(4)
    with chain.worker() as worker:
        worker.ready()
        chain.produce(rng, 30)
        chain.expect_everything()
        chain.log.kill()
        chain.log.start()
        chain.producer.close()
        chain.producer = LogProducer(chain.log.bootstrap_servers)
        chain.produce(rng, 30)
        chain.expect_everything()
        assert worker.alive, worker.tail()
        assert worker.terminate() == 0, worker.tail()


@pytest.mark.extended
def test_worker_stopped_with_buffered_records_exits_0_and_each_row_is_written_once(chain: Chain) -> None:
    worker = chain.worker()
    worker.command[worker.command.index("--commit-interval-s") + 1] = "30"
    with worker:
        worker.ready()
        chain.produce(random.Random(5), 20)
        until(lambda: (worker.status() or {}).get("buffer_bytes", 0) > 20 * 200, what="records in the buffer")
        assert worker.terminate() == 0, worker.tail()
    with chain.worker() as worker:
        worker.ready()
        chain.expect_everything()
        assert epoch() > 0
