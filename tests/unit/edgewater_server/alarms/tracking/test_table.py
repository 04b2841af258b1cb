"""Tests for the changes that users make to the table of alarms."""

from datetime import UTC, datetime

import pyarrow as pa

from edgewater_server.alarms.tracking.table import ALARMS, SCHEMA, acknowledge_alarm
from lake.commits import open_commits


def test_alarm_that_is_committed_but_not_yet_published_can_be_acknowledged(tmp_path) -> None:
    raised = pa.Table.from_pylist([{"alarm": 1, "changed_at": datetime.now(UTC), "state": "raised"}], SCHEMA)
    with open_commits(tmp_path, create=True) as lake:
        lake.commit(lake.prepare({ALARMS: raised}, []))
        assert ALARMS not in lake.snapshot().tables
        acknowledge_alarm(lake, 1, "anna")
        rows = lake.snapshot().query(f"SELECT state, confirmed_by FROM {ALARMS}").dicts()
    assert rows == [{"state": "raised", "confirmed_by": "anna"}]
