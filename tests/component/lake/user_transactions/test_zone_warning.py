"""A transaction warns if it reads a date in UTC while its project has another zone."""

import warnings
from datetime import UTC, date, datetime

import pytest

import lake

ROWS = [{"ts": datetime(2026, 7, 5, 23, tzinfo=UTC), "day": date(2026, 7, 6), "note": "2026-07-06"}]
NAIVE = datetime(2026, 7, 6)  # noqa: DTZ001 - the mistake under test


@pytest.fixture
def data_lake(tmp_path):
    """Provide the lake of a project in Berlin, which is not the current folder."""
    (tmp_path / "edgewater.toml").write_text('[project]\ntimezone = "Europe/Berlin"\n')
    with lake.open(tmp_path / "edgewater-data" / "lake", create=True) as opened:
        opened.commit({"visits": ROWS})
        yield opened


def list_warnings(data_lake, work):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        data_lake.transact(work)
    assert {warning.filename for warning in caught} <= {__file__}
    return [str(warning.message) for warning in caught]


@pytest.mark.parametrize(
    ("where", "parameters", "is_local"),
    [
        ("ts >= '2026-07-06'", [], True),
        ("note = 'x' OR ts BETWEEN '2026-07-06 08:00' AND now()", [], True),
        ("ts::DATE IN (DATE '2026-07-06')", [], True),
        ("hour(ts) = 1", [], True),
        ("ts > current_date", [], True),
        ("ts >= ?", [NAIVE], True),
        ("note = ? AND ts >= ?", ["x", NAIVE.date()], True),
        ("ts >= ?", ["2026-07-06T00:00"], True),
        ("ts >= '2026-07-06T00:00Z' AND ts < '2026-07-07 00:00+02'", [], False),
        ("ts >= ?", [NAIVE.replace(tzinfo=UTC)], False),
        ("ts > now() + INTERVAL 1 DAY", [], False),
        ("ts AT TIME ZONE 'Europe/Berlin' >= '2026-07-07'", [], False),
        ("day > '2026-07-06' AND note = '2026-07-06' AND ts IS NOT NULL", [], False),
    ],
)
def test_condition_warns_only_if_it_depends_on_the_zone(data_lake, where, parameters, is_local):
    assert len(list_warnings(data_lake, lambda change: change.delete("visits", where, parameters))) == is_local


def test_overwrite_warns_before_the_commit_and_then_still_uses_utc(data_lake):
    def overwrite():
        with data_lake.transaction() as change:
            change.overwrite("visits", ROWS, "ts >= '2026-07-06'")

    with warnings.catch_warnings(action="error"), pytest.raises(UserWarning, match="reads '2026-07-06' in UTC"):
        overwrite()
    assert data_lake.snapshot().rows("visits") == 1

    with pytest.warns(UserWarning, match="Europe/Berlin") as caught:
        overwrite()
    assert [warning.filename for warning in caught] == [__file__]
    assert data_lake.snapshot().rows("visits") == 2


def test_query_warns_only_in_a_transaction_that_writes(data_lake):
    def read(change):
        return change.query("FROM visits WHERE ts < ?", [NAIVE]).arrow()

    assert list_warnings(data_lake, read) == []
    assert len(list_warnings(data_lake, lambda change: change.append("copies", read(change)))) == 1


def test_block_that_is_repeated_after_a_conflict_warns_once(data_lake):
    attempts = []

    def work(change):
        attempts.append(change.query("FROM visits WHERE ts < '2026-07-06'"))
        change.delete("visits", "ts < '2026-07-06'")
        if len(attempts) == 1:
            with data_lake.transaction() as other:
                other.overwrite("visits", ROWS)

    assert len(list_warnings(data_lake, work)) == 1
    assert len(attempts) == 2


@pytest.mark.parametrize(("timezone", "count"), [(None, 0), ("Asia/Tokyo", 1)])
def test_without_a_project_only_the_zone_of_open_counts(tmp_path, timezone, count):
    with lake.open(tmp_path, create=True, timezone=timezone) as opened:
        opened.commit({"visits": ROWS})
        assert len(list_warnings(opened, lambda change: change.delete("visits", "ts < '2026-07-06'"))) == count
