"""Simulate a month offline, during which the spool is offered a hundred times its capacity.

The tests use a simulated clock, real spool files and restarts. Afterwards the skip records pass through the worker's
step, and the `skipped` table must list exactly what each stream lost.
"""

import os
import random
import time
from collections import Counter
from pathlib import Path

import pytest

from edge_agent.spool.overflow import POLICIES
from edge_agent.spool.spool import NewBatch, Spool, SpoolPosition, SpoolSettings
from edge_agent.spool_file import FILE_NAME, WAL_BYTES
from edgewater.errors import RetryError
from edgewater.protocol.dedup import PartitionDedup
from edgewater.system.clock import ManualClock
from stream_jobs.jobs.default_job import job as default_job
from stream_jobs.worker.rows.micro_batch import PhaseTimer, process_micro_batch
from tests.support.data.spooled import DEVICE, body
from tests.support.fakes.worker_fakes import ALL_MINE, records_of

STREAMS = {"alarms": 0, "readings": 1, "vibration": 3}
OFFERED = 100
"""The amount of data that is offered, as a multiple of the spool's capacity."""
DATABASE_SHARE_MAX = 1.5
"""The allowed file size, as a multiple of the capacity. It leaves space for half-filled pages, but not for a leak."""
MONTH_S = 30 * 86_400
ROWS = 20
GROUP = 10
PAD = 4000


def _fill_offline(directory: Path, policy: str, bytes_max: int, seed: int) -> tuple[Spool, Counter[str], Counter[str]]:
    """Simulate the month. Return the spool, and the numbers of offered and of rejected rows by stream."""
    generator = random.Random(seed)
    clock = ManualClock()
    settings = SpoolSettings(bytes_max, policy, compress=False)

    def open_spool() -> Spool:
        return Spool(directory, DEVICE, settings, clock, random_32=lambda: generator.getrandbits(32))

    spool = open_spool()
    content = body([1.0] * ROWS, PAD)
    offered: Counter[str] = Counter()
    refused: Counter[str] = Counter()
    groups = bytes_max * OFFERED // (len(content) * GROUP)
    reopened_at = set(generator.sample(range(groups), 5))
    for number in range(groups):
        clock.advance(MONTH_S / groups)
        streams = generator.choices(list(STREAMS), (1, 6, 6), k=GROUP)
        batches = [NewBatch(stream, ROWS, content, "tank", bytes(8), STREAMS[stream]) for stream in streams]
        for stream, answer in zip(streams, spool.append(batches), strict=True):
            offered[stream] += ROWS
            if isinstance(answer, RetryError):
                refused[stream] += ROWS
            else:
                assert isinstance(answer, SpoolPosition), answer
        assert spool.bytes <= bytes_max, f"{spool.bytes} bytes after {number} groups"
        if number in reopened_at:
            spool.close()
            spool = open_spool()
            assert spool.bytes <= bytes_max
    return spool, offered, refused


def _deliver(spool: Spool) -> tuple[Counter[str], Counter[str]]:
    """Process the spool as a worker does. Return the numbers of stored and of skipped rows by stream."""
    messages = [
        entry.message for epoch in spool.list_sessions() for entry in spool.read(epoch.epoch, 1, 1 << 40, 10_000_000)
    ]
    dedups = {0: PartitionDedup(0, ALL_MINE)}
    landed: Counter[str] = Counter()
    skipped: Counter[str] = Counter()
    for first in range(0, len(messages), 500):
        part = messages[first : first + 500]
        result = process_micro_batch(default_job, dedups, {0: records_of(0, part, first)}, PhaseTimer())
        for table, rows in result.appends.items():
            if table in STREAMS:
                landed[table] += rows.num_rows
        if "skipped" in result.appends:
            for row in result.appends["skipped"].to_pylist():
                skipped[row["stream"] or "unknown"] += row["rows"] or 0
    return landed, skipped


def _check_month(directory: Path, policy: str, bytes_max: int, seed: int) -> None:
    started_s = time.monotonic()
    spool, offered, refused = _fill_offline(directory, policy, bytes_max, seed)
    landed, skipped = _deliver(spool)
    database, log = ((directory / name).stat().st_size for name in (FILE_NAME, f"{FILE_NAME}-wal"))
    spool.close()
    for stream in STREAMS:
        accounted_for = landed[stream] + skipped[stream] + refused[stream]
        assert offered[stream] == accounted_for, f"{stream}: {offered}, {landed}, {skipped}, {refused}"
    assert "unknown" not in skipped
    assert database < bytes_max * DATABASE_SHARE_MAX, f"{database} bytes of database for {bytes_max}"
    assert log <= WAL_BYTES
    if policy == "reject":
        assert not skipped
    else:
        # A batch with a lower priority than all spooled ones is rejected, and its function waits.
        assert not refused.total() or policy == "drop-lowest-priority"
        assert skipped.total() + refused.total() > 0.9 * offered.total()
    if policy == "drop-lowest-priority":
        assert landed["alarms"] >= landed["vibration"]
    print(
        f"\nfigure: month offline, {policy}: {offered.total()} rows for {bytes_max} bytes, {dict(landed)} landed, "
        f"{dict(skipped)} reported, {dict(refused)} refused; {database} and {log} bytes on disk, "
        f"{time.monotonic() - started_s:.0f} s"
    )


@pytest.mark.extended
@pytest.mark.parametrize("policy", POLICIES)
def test_spool_offline_for_a_month_stays_bounded_and_accounts_for_every_row(
    disks: Path, seed: int, policy: str
) -> None:
    _check_month(disks / "spool", policy, 200_000, seed)


@pytest.mark.extended
@pytest.mark.parametrize("policy", POLICIES[1:])
def test_larger_spool_offline_for_a_month_accounts_for_every_row(disks: Path, seed: int, policy: str) -> None:
    """The spool holds 500 kB by default. EDGEWATER_SPOOL_BYTES=100000000 offers 10 GB to a 100 MB spool."""
    _check_month(disks / "spool", policy, int(os.environ.get("EDGEWATER_SPOOL_BYTES", "500000")), seed)
