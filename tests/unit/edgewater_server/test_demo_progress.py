"""The demo's counters never show more rows at a stage than at the one before it."""

import pytest

from edgewater.status.status_file import StatusFile
from edgewater_server.operations.demo.run import Demo
from tests.support.data.statuses import parse_statuses


@pytest.mark.parametrize(
    ("earlier", "agent", "landed", "expected"),
    [
        (0, (300, 290, 33), 253, (300, 290, 253, 253)),
        (0, (100, 0, 0), 120, (120, 120, 120, 120)),
        (0, (100, 180, 90), 80, (100, 100, 90, 80)),
        (1000, (1100, 90, 1050), 40, (1100, 1090, 1050, 1040)),
    ],
    ids=["the agent trims late", "the agent reports late", "rows are resent", "a second run"],
)
def test_counters_are_consistent(tmp_path, earlier, agent, landed, expected) -> None:
    statuses = {
        "agent": dict(zip(("rows_accepted", "rows_sent", "rows_durable"), agent, strict=True)),
        "worker": {"rows_landed": landed},
    }
    demo = Demo(tmp_path, 5)
    demo._earlier_rows = earlier
    for name, status in parse_statuses(statuses).items():
        StatusFile(demo._stack.supervisor.run_dir, name).write(status)
    progress = demo._read_progress("agent", "")
    assert (progress.accepted, progress.sent, progress.durable, progress.landed) == expected
