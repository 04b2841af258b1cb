"""A camera and a thermometer share a spool that fills up."""

import itertools
import os
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from edge_agent.functions.api import child
from edge_agent.functions.rows.function_collector import FunctionCollector
from edge_agent.spool.spool import NewBatch, Spool, SpoolSettings
from edge_agent.uplink.spool_writer import SubmittedBatch
from edgewater.protocol import wire
from tests.support.data.pictures import make_photo
from tests.support.data.spooled import append_batches, batch
from tests.support.fakes.sender_bench import Bench

BYTES_MAX = 400_000
PHOTO = {"photo": make_photo("gate", 0, 20_000)}
OpenBench = Callable[..., Bench]


def camera_batch(result: object = PHOTO, priority: int = 1) -> NewBatch:
    collector = FunctionCollector("camera", "photos", 1000)
    (collected,) = [*collector.add(result, 1_700_000_000_000_000), *collector.flush()]
    return NewBatch("photos", collected.rows, collected.body, "camera", priority=priority)


def submit(bench: Bench, *batches: NewBatch) -> None:
    bench.clock.advance(1)
    bench.sender.run_once([SubmittedBatch(new_batch.stream, new_batch) for new_batch in batches])


def count_accepted(bench: Bench) -> Counter[object]:
    return Counter(token for token, refused in bench.answers if not refused)


def list_streams(spool: Spool) -> list[str]:
    """Return the stream of each seq, or "" for a dropped one, and check that no seq is missing or repeated."""
    streams = []
    for session in spool.list_sessions():
        seqs = []
        for spooled in spool.read(session.epoch, 1, 1 << 30, 100_000):
            covered = range(spooled.seq_first, spooled.seq_last + 1)
            seqs += covered
            streams += [wire.parse_message_header(spooled.message).stream if spooled.rows else ""] * len(covered)
        assert seqs == list(range(1, session.last_seq + 1))
    return streams


@pytest.fixture
def open_bench(tmp_path: Path) -> Iterator[OpenBench]:
    """Open the spool. A further call is a restart."""
    benches: list[Bench] = []

    def restart(policy: str = "reject") -> Bench:
        if benches:
            benches[-1].spool.close()
        settings = SpoolSettings(BYTES_MAX, policy, compress=False)
        benches.append(Bench(tmp_path, settings))
        return benches[-1]

    yield restart
    benches[-1].spool.close()


@pytest.mark.parametrize(
    "result",
    [PHOTO, child("door", PHOTO), [{"label": "cat"}] * 120 + [PHOTO], {"wave": [0.5] * 2500}],
    ids=["picture", "child", "among small rows", "array"],
)
def test_large_values_leave_a_quarter_of_the_spool_to_readings_also_after_a_restart(
    open_bench: OpenBench, result: object
) -> None:
    bench = open_bench()
    submit(bench, *[camera_batch(result)] * 30)
    assert 300_000 < bench.spool.bytes < 325_000

    bench = open_bench()
    submit(bench, camera_batch(result), *[batch(rows=300)] * 12)
    assert count_accepted(bench) == {"readings": 12}
    assert bench.spool.counts.dropped_batches == 0
    assert [notice["name"] for notice in bench.sender.spool_writer.list_notices()] == ["camera"]


def test_small_rows_may_fill_the_whole_spool(open_bench: OpenBench) -> None:
    bench = open_bench()
    submit(bench, *[camera_batch([{"text": f"{number:0100}"} for number in range(100)])] * 50)
    assert bench.spool.bytes > BYTES_MAX - 12_000


def test_waiting_camera_is_reported_once_and_continues_when_batches_are_acknowledged(open_bench: OpenBench) -> None:
    bench = open_bench()
    connection = bench.complete_handshake()
    submit(bench, *[camera_batch()] * 20)
    for _ in range(3):
        submit(bench, batch())
    (problem,) = {report.problem for report in bench.reports} - {""}
    assert problem.startswith("function camera waits: the spool has no room for large values such as pictures")
    assert problem.endswith("or raise that setting")

    (session,) = bench.spool.list_sessions()
    bench.spool.trim(session.epoch, session.last_seq)
    bench.acknowledge(connection)
    assert count_accepted(bench) == {"photos": 20, "readings": 3}
    assert (bench.sender.spool_writer.list_notices(), bench.sender.status.last_error) == ([], "")


@pytest.mark.parametrize("policy", ["reject", "drop-oldest"])
def test_pictures_leave_room_on_a_disk_that_is_smaller_than_the_spool(
    open_bench: OpenBench, monkeypatch: pytest.MonkeyPatch, policy: str
) -> None:
    bench = open_bench(policy)
    monkeypatch.setattr(
        os, "fstatvfs", lambda _: SimpleNamespace(f_blocks=200_000, f_frsize=1, f_bavail=200_000 - bench.spool.bytes)
    )
    for _ in range(12):
        submit(bench, camera_batch(), batch())
    assert count_accepted(bench) == {"photos": 8, "readings": 12}
    assert "function camera waits" in bench.sender.status.last_error
    assert "free space there" in bench.sender.status.last_error


def test_picture_that_does_not_fit_the_disk_does_not_fail_the_commit_of_readings(open_bench: OpenBench) -> None:
    bench = open_bench()
    submit(bench, batch())
    (pages,) = bench.spool._execute("PRAGMA page_count").fetchone()
    bench.spool._execute(f"PRAGMA max_page_count = {pages + 10}")
    submit(bench, camera_batch(), batch(), replace(batch(rows=300), function="other"))
    assert count_accepted(bench) == {"readings": 3}

    bench.spool._execute("PRAGMA max_page_count = 1000000")
    submit(bench)
    assert list_streams(bench.spool) == ["readings"] * 3 + ["photos"]


@pytest.mark.parametrize("policy", ["drop-oldest", "drop-lowest-priority"])
def test_dropping_policy_drops_the_oldest_pictures_before_any_reading(open_bench: OpenBench, policy: str) -> None:
    for _ in range(2):
        spool = open_bench(policy).spool
        for _ in range(30):
            append_batches(spool, batch(), camera_batch())

    streams = list_streams(spool)
    assert streams[::2] == ["readings"] * 60
    assert streams[1::2] == [""] * 42 + ["photos"] * 18


def test_pictures_of_a_higher_priority_outlast_readings(open_bench: OpenBench) -> None:
    spool = open_bench("drop-lowest-priority").spool
    append_batches(spool, *[batch()] * 10, *[camera_batch(priority=0)] * 20)
    assert "readings" not in list_streams(spool)


def test_gap_records_between_readings_stay_bounded(open_bench: OpenBench) -> None:
    spool = open_bench("drop-oldest").spool
    pair = batch(), camera_batch({"photo": make_photo("gate", 0, 5000)})
    for _ in range(20):
        append_batches(spool, *itertools.chain(*[pair] * 50))
    assert spool._messages.totals.gap_bytes < BYTES_MAX / 7
    assert list_streams(spool)[-2:] == ["readings", "photos"]
