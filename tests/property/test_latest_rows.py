"""The latest rows that are merged without SQL equal the view `latest`, while a lake changes at random."""

import math
import random
import time
from pathlib import Path
from unittest.mock import Mock

import pyarrow as pa
import pytest

import lake
from edgewater.system.clock import SystemClock
from lake.commits import Commits, open_commits
from lake.devices.erasure import erase_device
from lake.maintenance import summary_writer
from lake.query.engine import QueryLimits, run_query
from lake.tables.future_rows import SEEN_AT_SQL
from lake.tables.schema import READINGS, READINGS_TEXT
from lake.tables.staging import PositionUpdate
from lake.views import latest_rows
from lake.views.latest_rows import read_latest_rows
from lake.views.latest_view import WINNER_FIRST, build_candidates

DAY_S = 86_400
DEVICES = ["gateway", "gateway/child", "pump", "valve"]
NAMES = [f"reading {number}" for number in range(150)]
VALUES = {
    "readings": (READINGS, [1.0, 2.0, 3.0, 4.0, math.inf, math.nan, None]),
    "readings_text": (READINGS_TEXT, ["", "on", "off", "überhitzt", None]),
}
TIMES_SQL = f"""epoch(if(unset_clock IS NULL, ts, received_at)) AS at,
    epoch(if(unset_clock IS NULL, {SEEN_AT_SQL}, received_at)) AS seen_at"""


def make_rows(choices: random.Random, start_s: int) -> dict[str, pa.Table]:
    """Return rows with so few different fields that each rule for a tie is needed."""
    times = [None, *((start_s + seconds) * 10**6 for seconds in (0, 0, 0, 1, 60, 61, 200))]
    tables = {}
    for table, (schema, values) in VALUES.items():
        options = {
            "device": DEVICES,
            "name": NAMES + NAMES[:10] * 10,
            "value": values,
            "ts": times,
            "received_at": times,
            "unset_clock": [None, None, None, "boot"],
            "epoch": [1, 2, None],
            "seq": [1, 2, None],
            "row": [0, None],
        }
        rows = [{column: choices.choice(items) for column, items in options.items()} for _ in range(600)]
        tables[table] = pa.Table.from_pylist(rows, schema)
    return tables


def expose(worker: Commits, partition: int, rows: dict[str, pa.Table]) -> None:
    position = worker.read_position("readings", partition)
    update = PositionUpdate(
        job="readings", partition=partition, origin_transaction=position.transaction, offset=position.offset + 1,
        topic_id="t", last_record_crc=1, state=b"",
    )  # fmt: skip
    assert worker.expose_uncommitted(rows, [update])


def compare_with_sql(reader: Commits, devices: list[str], names: list[str]) -> None:
    snapshot = reader.snapshot()
    selected = "device IN ? AND name IN ?"
    values = snapshot.query(
        f"SELECT device, name, value, text, {TIMES_SQL} FROM latest WHERE {selected}", [devices, names]
    )

    relations, candidates = build_candidates(snapshot, "readings", snapshot.files("readings"))
    sql = f"""SELECT device, name, value, {TIMES_SQL} FROM ({candidates}) WHERE value IS NOT NULL AND {selected}
        QUALIFY row_number() OVER (PARTITION BY device, name ORDER BY {WINNER_FIRST}) = 1"""
    numbers = run_query(relations, sql, [devices, names], is_checked=True)

    for merged, result in zip(
        read_latest_rows(snapshot, devices, names, QueryLimits()), (values, numbers), strict=True
    ):
        expected = {}
        for row in result.dicts():
            value = row["text"] if row["value"] is None else row["value"]
            expected[row["device"], row["name"]] = repr(value), row["at"], row["seen_at"]
        assert {reading: (repr(row.value), row.at_s, row.seen_at_s) for reading, row in merged.items()} == expected


@pytest.mark.parametrize("rounds", [1, pytest.param(3, marks=pytest.mark.extended)])
def test_latest_rows_equal_the_view_after_each_change(rounds: int, seed: int, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(summary_writer, "ROWS_MIN", 10)
    choices = random.Random(seed)
    recent_s = int(time.time()) - 3600

    with open_commits(tmp_path, create=True) as first, open_commits(tmp_path) as second:
        opened = lake.Lake(first)

        def commit_old_rows() -> None:
            tables = make_rows(choices, recent_s - 90 * DAY_S)
            for table, rows in tables.items():
                opened.commit({table: rows.filter(rows["ts"].is_valid())})

        def commit_uncommitted_rows() -> None:
            first.flush_uncommitted()
            first.publish()

        changes = [
            commit_old_rows,
            lambda: expose(first, 0, make_rows(choices, recent_s)),
            lambda: opened.maintain(dict.fromkeys(VALUES, 30 * DAY_S)),
            lambda: expose(second, 1, make_rows(choices, recent_s)),
            commit_uncommitted_rows,
            lambda: expose(first, 0, make_rows(choices, recent_s)),
            lambda: erase_device(first, choices.choice(DEVICES), SystemClock()),
        ]
        compare_with_sql(first, DEVICES, NAMES)
        for _ in range(rounds):
            for change in changes:
                change()
                compare_with_sql(first, DEVICES, NAMES)
            compare_with_sql(first, choices.sample(DEVICES, 2), NAMES[::2])
            choices.shuffle(changes)


def test_uncommitted_rows_and_small_commits_need_no_query(seed: int, tmp_path: Path, monkeypatch) -> None:
    choices = random.Random(seed)
    with lake.open(tmp_path, create=True) as opened, open_commits(tmp_path) as worker:
        opened.commit(make_rows(choices, DAY_S))
        compare_with_sql(worker, DEVICES, NAMES)

        monkeypatch.delattr(latest_rows, "run_query")
        expose(worker, 0, make_rows(choices, DAY_S))
        compare_with_sql(worker, DEVICES, NAMES)
        for _ in range(3):
            opened.commit(make_rows(choices, DAY_S))
            compare_with_sql(worker, DEVICES, NAMES)


def test_large_commit_is_left_to_the_query(seed: int, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(latest_rows, "_ADDED_FILE_ROWS_MAX", 599)
    queries = Mock(wraps=run_query)
    monkeypatch.setattr(latest_rows, "run_query", queries)
    choices = random.Random(seed)
    with open_commits(tmp_path, create=True) as commits:
        for _ in range(2):
            commits.write(make_rows(choices, DAY_S))
            compare_with_sql(commits, DEVICES, NAMES)
    assert queries.call_count == 2 * len(VALUES)
