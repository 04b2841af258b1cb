"""A device's buckets and last values, from stored minutes and from the view, compared with plain Python."""

import random
from collections import Counter
from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from edgewater_server.console.device_data.device_history import query_last_values, query_series
from lake.commits import open_commits
from lake.maintenance import hourly_rollup, summary_writer
from lake.maintenance.scheduler import Maintenance
from lake.tables.aggregate import add_minutes
from lake.tables.schema import READINGS
from lake.user_transactions.minute_switch import MinuteSwitch
from tests.support.cases import as_extended

DAY_S = 86_400
START_S = int(datetime(2025, 3, 5, tzinfo=UTC).timestamp())


@pytest.fixture
def commits(tmp_path, monkeypatch):
    monkeypatch.setattr(hourly_rollup, "SOURCE_ROWS_MIN", 1)
    monkeypatch.setattr(summary_writer, "ROWS_MIN", 50)
    with open_commits(tmp_path, create=True) as opened:
        yield opened


def make_row(at_s, value, **columns):
    ts = datetime.fromtimestamp(at_s, UTC)
    return {"device": "pump", "name": "flow", "ts": ts, "received_at": ts, "value": value, "seq": 1, **columns}


def write(commits, rows):
    commits.write(add_minutes({"readings": pa.Table.from_pylist(rows, READINGS)}))


def maintain(commits):
    for _ in iter(Maintenance(commits).step, None):
        pass


@pytest.mark.parametrize("is_view", [False, True])
@pytest.mark.parametrize("zone", ["Asia/Kathmandu", *as_extended("America/St_Johns")])
def test_days_take_minutes_only_for_the_hours_that_midnight_divides(commits, seed, zone, is_view):
    times_s = random.Random(seed).sample(range(START_S, START_S + 8 * DAY_S), 2000)
    write(commits, [make_row(at_s, 1.0) for at_s in times_s])
    MinuteSwitch(commits).switch(to_view=is_view)
    maintain(commits)

    def find_midnight(at_s):
        return datetime.fromtimestamp(at_s, ZoneInfo(zone)).replace(hour=0, minute=0, second=0).timestamp()

    # The other hours lose their input behind the lake's back, so that only the stored hours have them.
    snapshot = commits.snapshot().with_timezone(zone)
    (file,) = snapshot.files("readings_1m")
    rows = pq.read_table(file)
    hours_s = [ts.timestamp() // 3600 * 3600 for ts in rows["ts" if is_view else "minute"].to_pylist()]
    pq.write_table(rows.filter([find_midnight(at_s) != find_midnight(at_s + 3599) for at_s in hours_s]), file)

    (line,) = query_series(snapshot, "pump", START_S, START_S + 8 * DAY_S, 8)["readings"]
    assert dict(zip(line["at"], line["count"], strict=True)) == Counter(map(find_midnight, times_s))


def test_last_values_of_a_view_come_from_summaries_and_from_the_files_without_one(commits):
    rows = [make_row(START_S + at_s, at_s, name=name) for at_s in range(50) for name in ("flow", "heat")]
    rows += [
        make_row(START_S + 49, -1, seq=2),
        make_row(START_S + 60, None),
        make_row(START_S + 61, 5, unset_clock="b"),
    ]
    write(commits, rows)
    MinuteSwitch(commits).switch(to_view=True)
    maintain(commits)
    write(commits, [make_row(START_S + 48, 7), make_row(START_S + 70, 8, name="heat")])

    (summarized,) = commits.snapshot().summaries("readings")
    pq.write_table(READINGS.empty_table(), summarized)
    assert query_last_values(commits.snapshot(), "pump") == [
        {"name": "flow", "value": -1, "at": START_S + 49},
        {"name": "heat", "value": 8, "at": START_S + 70},
    ]
