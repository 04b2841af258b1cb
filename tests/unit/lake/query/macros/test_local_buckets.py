"""Calendar days and buckets in a reader's time zone, compared with Python's `zoneinfo`."""

from collections import Counter
from collections.abc import Iterator
from datetime import UTC, date, datetime, time, timedelta
from zoneinfo import ZoneInfo

import pyarrow as pa
import pytest

import lake
from edgewater.errors import RejectError

BERLIN = ZoneInfo("Europe/Berlin")
# Berlin's clocks change on 29 March and 25 October.
TIMES = [
    datetime(2026, month, day, tzinfo=UTC) + timedelta(minutes=20 * number)
    for month, day in ((3, 27), (10, 23))
    for number in range(400)
]


@pytest.fixture(scope="module")
def here(tmp_path_factory: pytest.TempPathFactory) -> Iterator[lake.Lake]:
    with lake.open(tmp_path_factory.mktemp("lake"), create=True, timezone="europe/berlin") as opened:
        opened.commit({"times": pa.table({"ts": TIMES})})
        yield opened


def _count(here: lake.Lake, sql: str, timezone: str | None = None) -> Counter[datetime]:
    return Counter(time.astimezone(UTC) for time in here.query(sql, timezone=timezone).arrow()[0].to_pylist())


def _floor(at: datetime, zone: ZoneInfo, hours: int = 24, offset_h: int = 0) -> datetime:
    local = at.astimezone(zone) - timedelta(hours=offset_h)
    start = local.replace(hour=local.hour // hours * hours, minute=0, fold=0) + timedelta(hours=offset_h)
    return start.astimezone(UTC)


@pytest.mark.parametrize("zone", ["Europe/Berlin", "Asia/Kolkata", "UTC"])
def test_every_way_to_write_a_day_gives_the_local_day(here: lake.Lake, zone: str) -> None:
    expected = Counter(_floor(at, ZoneInfo(zone)) for at in TIMES)
    for day in (
        "date_trunc('day', ts)",
        "ts::DATE::TIMESTAMPTZ",
        "time_bucket(INTERVAL 1 DAY, ts)",
        "TIME_BUCKET('24 hours', max(ts))",
    ):
        assert _count(here, f"SELECT {day} FROM times GROUP BY ts", zone) == expected, day


@pytest.mark.parametrize(("hours", "offset_h"), [(8, 0), (8, 6), (24, 6), (2, 0), (3, 0)])
def test_shifts_follow_the_clock_in_summer_and_winter(here: lake.Lake, hours: int, offset_h: int) -> None:
    offset = f", INTERVAL {offset_h} HOUR" if offset_h else ""
    actual = _count(here, f"SELECT time_bucket(INTERVAL {hours} HOUR, ts{offset}) FROM times")
    assert actual == Counter(_floor(at, BERLIN, hours, offset_h) for at in TIMES)


def test_hours_begin_at_local_hours_and_the_repeated_one_is_not_merged(here: lake.Lake) -> None:
    sql = "SELECT time_bucket(INTERVAL 1 HOUR, ts) FROM times"
    assert _count(here, sql) == Counter(at.replace(minute=0) for at in TIMES)
    for zone in ("Asia/Kolkata", "Asia/Colombo"):  # Colombo was six hours ahead in 2000, where DuckDB's buckets begin.
        assert _count(here, sql, zone) == Counter(_floor(at, ZoneInfo(zone), 1) for at in TIMES)
    shifted = _count(here, "SELECT time_bucket(INTERVAL 1 HOUR, ts, INTERVAL 10 MINUTE) FROM times", "Asia/Kolkata")
    assert {at.minute for at in shifted} == {40}


@pytest.mark.parametrize("every", ["1 day", "24 hours"])
def test_hop_has_windows_of_local_days(here: lake.Lake, every: str) -> None:
    days = [at.astimezone(BERLIN).date() - timedelta(back) for at in TIMES for back in range(3)]
    actual = _count(here, f"SELECT window_start FROM hop(times, INTERVAL '{every}', INTERVAL '3 days')")
    assert actual == Counter(datetime.combine(day, time(), BERLIN).astimezone(UTC) for day in days)


def test_hop_begins_its_windows_where_time_bucket_does(here: lake.Lake) -> None:
    actual = _count(here, "SELECT window_start FROM hop(times, INTERVAL '2 hours', INTERVAL '2 hours')")
    assert actual == Counter(_floor(at, BERLIN, 2) for at in TIMES)


def test_hop_with_short_steps_has_windows_of_elapsed_time(here: lake.Lake) -> None:
    actual = _count(here, "SELECT window_start FROM hop(times, INTERVAL '1 hour', INTERVAL '1 day')")
    assert actual == Counter(at.replace(minute=0) - timedelta(hours=back) for at in TIMES for back in range(24))


@pytest.mark.parametrize("start", [datetime(2026, 3, 28, 11, tzinfo=UTC), datetime(2026, 10, 24, 10, tzinfo=UTC)])
@pytest.mark.parametrize("zone", ["Europe/Berlin", "UTC"])
def test_session_gap_is_elapsed_time(here: lake.Lake, start: datetime, zone: str) -> None:
    rows = f"""SELECT pause, TIMESTAMPTZ '{start}' + to_minutes(pause * step) AS ts
        FROM (VALUES (1799), (1800), (1801)) a(pause), (VALUES (0), (1)) b(step)"""
    sql = f"""SELECT pause, count(DISTINCT window_start) AS sessions
        FROM session(({rows}), INTERVAL '1 day 6 hours', pause) GROUP BY ALL ORDER BY ALL"""

    assert here.query(sql, timezone=zone).arrow()["sessions"].to_pylist() == [1, 1, 2]


def test_mean_of_looks_back_by_elapsed_time(here: lake.Lake) -> None:
    # The query's clock cannot be set, so each week of the last year is tried. Some are in summer, and some in winter.
    sql = """
        WITH hours AS (
            SELECT 'a' AS device, 'age' AS name, now() - to_minutes(60 * age + 30) AS minute, age AS sum, 1 AS count,
                minute AS last_ts
            FROM range(372 * 24) t(age))
        SELECT days, mean FROM range(0, 365, 7) t(days), mean_of('age', '7d', ago := to_days(days), minutes := hours)
        ORDER BY days"""

    assert here.query(sql).arrow()["mean"].to_pylist() == [24 * days + 83.5 for days in range(0, 365, 7)]


def test_times_without_a_zone_and_explicit_zones_and_origins_are_left_alone(here: lake.Lake) -> None:
    sql = """
        SELECT time_bucket($1::INTERVAL, DATE '2026-07-02') AS a,
            time_bucket('6 hours', TIMESTAMP '2026-03-29 08:00') AS b,
            time_bucket('6 hours', TIME '08:00') AS c, time_bucket('1 day', min(ts), 'Asia/Kolkata') AS d,
            time_bucket('1 day', min(ts), TIMESTAMPTZ '2026-01-01 05:00Z') AS e, time_bucket('1 min', min(ts))
        FROM times
    """
    local, utc = (here.query(sql, ["1 month"], timezone=zone).dicts() for zone in (None, "UTC"))
    assert local == utc
    assert local[0]["a"] == date(2026, 7, 1)


def test_the_zone_of_one_query_does_not_stay_in_the_cached_instance(here: lake.Lake) -> None:
    sql = "SELECT strftime(time_bucket('1 day', min(ts)), '%d %H:%M %z') FROM times"
    answers = [here.query(sql, timezone=zone).arrow()[0][0].as_py() for zone in ("America/Lima", None, "UTC", None)]
    assert answers == ["26 00:00 -05", "27 00:00 +01", "27 00:00 +00", "27 00:00 +01"]
    sql = "SELECT current_setting('TimeZone')"
    assert [here.query(sql, timezone=zone).arrow()[0][0].as_py() for zone in (None, "UTC")] == ["Europe/Berlin", "UTC"]


def test_scan_and_stream_return_times_in_the_zone(here: lake.Lake) -> None:
    assert here.table("times").scan().schema[0].type.tz == "Europe/Berlin"
    assert here.snapshot().scan("times", timezone="Asia/Kolkata").schema[0].type.tz == "Asia/Kolkata"
    with here.snapshot().stream("FROM times", timezone="UTC") as result:
        assert result.schema[0].type.tz == "UTC"


def test_text_formats_have_local_times_with_their_offsets(here: lake.Lake) -> None:
    times = "['2026-10-25 00:30Z', '2026-10-25 01:30Z', NULL, '2050-07-01 12:00', '12000-01-01 00:00Z']::TIMESTAMPTZ[]"
    result = here.query(f"SELECT unnest({times}) AS t")
    assert result.csv().splitlines()[1:] == [
        '"2026-10-25 02:30:00.000000+02:00"',
        '"2026-10-25 02:30:00.000000+01:00"',
        "",
        '"2050-07-01 12:00:00.000000+02:00"',
        '"12000-01-01 00:00:00.000000Z"',
    ]
    assert result.dicts()[-1]["t"].year == 9999
    exact = here.query("SELECT '2026-01-01 00:00:00.123456089'::TIMESTAMPTZ_NS AS t")
    assert exact.csv().splitlines()[1] == '"2026-01-01 00:00:00.123456089+01:00"'


@pytest.mark.parametrize(
    ("name", "advice"),
    [("Berlin", "did you mean Europe/Berlin"), ("+01:00", "write a name such as"), ("", "write a name such as")],
)
def test_an_unknown_zone_is_rejected_with_advice(here: lake.Lake, name: str, advice: str) -> None:
    with pytest.raises(RejectError, match=f"there is no time zone .*; {advice}"):
        here.query("SELECT 1", timezone=name)
