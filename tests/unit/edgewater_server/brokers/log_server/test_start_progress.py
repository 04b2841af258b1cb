"""Tests for the progress that the log reports while it indexes its files."""

from pathlib import Path

import pytest

from edgewater.status.services import UpStatus
from edgewater.status.status_file import StatusFile, read_status
from edgewater.system.clock import ManualClock
from edgewater_server.brokers.log_server.batches import validate_batch
from edgewater_server.brokers.log_server.recovery import recover_partition
from edgewater_server.brokers.log_server.start_progress import REPORT_INTERVAL_S, IndexingProgress

from .log_records import make_batch, make_partition


@pytest.mark.parametrize(
    ("up_state", "expected"), [("starting", "indexing its files (4 batches so far)"), ("stopped", None), (None, None)]
)
def test_slow_indexing_writes_a_status_only_under_up(
    tmp_path: Path, up_state: str | None, expected: str | None
) -> None:
    partition = make_partition(tmp_path / "t-0")
    for _ in range(5):
        batch = make_batch([b"x"])
        partition.append(validate_batch(batch), batch, None)
    partition.close()
    if up_state:
        StatusFile(tmp_path, "up", is_service=False).write(UpStatus(state=up_state))
    clock = ManualClock()
    progress = IndexingProgress(str(tmp_path), clock)

    def count_slowly() -> None:
        clock.advance(0.6 * REPORT_INTERVAL_S)
        progress.count_batch()

    recover_partition(tmp_path / "t-0", 0, count_slowly).segments[-1].close()

    status = read_status(tmp_path, "log")
    assert (status and status["progress"]) == expected
