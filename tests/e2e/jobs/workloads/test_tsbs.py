"""The 13 IoT queries of the Time Series Benchmark Suite (https://github.com/timescale/tsbs) as stored tables.

The generator and the SQL are our own. A truck is a device, which sends the streams `positions` and `diagnostics`. Its
tags are in the loaded table `trucks`. Where TSBS picks trucks or a fleet at random, the choice is fixed here.
"""

import random
from contextlib import closing
from datetime import timedelta
from pathlib import Path

import pyarrow as pa
import pytest

from tests.e2e.jobs.workloads.workload import START, Query, Row, Workload, split_into_deliveries

pytestmark = pytest.mark.extended

TRUCKS = [
    {
        "device": f"truck-{number}",
        "driver": f"driver {number}",
        "fleet": ("east", "west")[number // 4],
        "model": ("light", "heavy")[number % 2],
        "capacity": (1500.0, 5000.0)[number % 2],
        "nominal_consumption": (12.0, 19.0)[number % 2],
    }
    for number in range(6)
]
DRIVING = """
    SELECT device, time_bucket(INTERVAL '10 min', ts) AS period FROM positions GROUP BY ALL HAVING avg(velocity) > 1"""
LONG_DRIVES = f"""
    SELECT device, driver, time_bucket(INTERVAL '{{}}', period) AS start
    FROM ({DRIVING}) JOIN trucks USING (device) WHERE fleet = 'east' GROUP BY ALL HAVING count(*) > {{}}"""
LAST_POSITIONS = """
    SELECT device, driver, arg_max(latitude, ts) AS latitude, arg_max(longitude, ts) AS longitude
    FROM positions JOIN trucks USING (device) WHERE {} GROUP BY ALL"""

QUERIES = {
    "single_last_loc": Query(LAST_POSITIONS.format("device IN ('truck-1', 'truck-4')")),
    "last_loc": Query(LAST_POSITIONS.format("fleet = 'east'")),
    "low_fuel": Query("""
        SELECT device, driver, arg_max(fuel, ts) AS last_fuel FROM diagnostics JOIN trucks USING (device)
        WHERE fleet = 'east' GROUP BY ALL HAVING last_fuel < 0.1"""),
    "high_load": Query("""
        SELECT device, driver, arg_max(cargo, ts) AS last_cargo FROM diagnostics JOIN trucks USING (device)
        WHERE fleet = 'east' GROUP BY device, driver, capacity HAVING last_cargo > 0.9 * capacity"""),
    # TSBS asks the next three about one window, which stands for the last 10 minutes, 4 hours or day. A stored table
    # cannot refer to the current time, so it has the answer for every such window.
    "stationary_trucks": Query("""
        SELECT device, driver, time_bucket(INTERVAL '10 min', ts) AS start FROM positions JOIN trucks USING (device)
        WHERE fleet = 'east' GROUP BY ALL HAVING avg(velocity) < 1"""),
    "long_driving_sessions": Query(LONG_DRIVES.format("4 hours", 22)),
    "long_daily_sessions": Query(LONG_DRIVES.format("1 day", 60)),
    "avg_vs_projected_fuel_consumption": Query("""
        SELECT fleet, avg(consumption) AS actual, avg(nominal_consumption) AS projected
        FROM positions JOIN trucks USING (device) WHERE velocity > 1 GROUP BY fleet"""),
    "avg_daily_driving_duration": Query(f"""
        WITH days AS (SELECT device, period::DATE AS day, count(*) / 6 AS hours FROM ({DRIVING}) GROUP BY ALL)
        SELECT fleet, device, driver, avg(hours) AS hours FROM days JOIN trucks USING (device) GROUP BY ALL"""),
    # The duration is in minutes, because a Delta table has no type for intervals.
    "avg_daily_driving_session": Query("""
        WITH periods AS (
            SELECT device, time_bucket(INTERVAL '10 min', ts) AS period, avg(velocity) > 5 AS is_driving
            FROM positions GROUP BY ALL),
        changes AS (FROM periods QUALIFY is_driving <> lag(is_driving) OVER (PARTITION BY device ORDER BY period)),
        spells AS (SELECT *, lead(period) OVER (PARTITION BY device ORDER BY period) AS stop FROM changes)
        SELECT device, period::DATE AS day, avg(date_diff('minute', period, stop)) AS minutes
        FROM spells WHERE is_driving GROUP BY ALL"""),
    "avg_load": Query("""
        WITH means AS (SELECT device, avg(cargo) AS cargo FROM diagnostics GROUP BY device)
        SELECT fleet, model, capacity, avg(cargo / capacity) AS share
        FROM means JOIN trucks USING (device) GROUP BY ALL"""),
    "daily_activity": Query("""
        WITH active AS (
            SELECT device, time_bucket(INTERVAL '10 min', ts) AS period, count(*) AS reports
            FROM diagnostics GROUP BY ALL HAVING avg(status) < 1)
        SELECT fleet, model, period::DATE AS day, sum(reports) / 144 AS activity
        FROM active JOIN trucks USING (device) GROUP BY ALL"""),
    "breakdown_frequency": Query("""
        WITH periods AS (
            SELECT device, time_bucket(INTERVAL '10 min', ts) AS period, avg((status = 0)::INT) >= 0.5 AS is_broken
            FROM diagnostics GROUP BY ALL),
        breakdowns AS (
            FROM periods QUALIFY NOT is_broken AND lead(is_broken) OVER (PARTITION BY device ORDER BY period))
        SELECT model, count(*) AS breakdowns FROM breakdowns JOIN trucks USING (device) GROUP BY model"""),
}  # fmt: skip

INCREMENTAL = {
    "stationary_trucks",
    "long_driving_sessions",
    "long_daily_sessions",
    "avg_daily_driving_session",
    "daily_activity",
}
OVER_ALL_TIME = {
    "single_last_loc",
    "last_loc",
    "low_fuel",
    "high_load",
    "avg_vs_projected_fuel_consumption",
    "avg_daily_driving_duration",
    "avg_load",
    "breakdown_frequency",
}
"""These summarize the whole history, so they get a full refresh."""


def generate_reports(chance: random.Random, days: int = 4) -> dict[str, list[Row]]:
    """Return reports about five minutes apart. Truck 0 rarely rests, and always has little fuel and a high load."""
    positions: list[Row] = []
    diagnostics: list[Row] = []
    for number, truck in enumerate(TRUCKS):
        is_driving, is_broken, latitude, longitude = True, False, 50.0, 10.0
        for step in range(days * 288):
            is_driving ^= chance.random() < ((0.05 if number else 0.005) if is_driving else 0.1)
            is_broken ^= chance.random() < (0.2 if is_broken else 0.02)
            velocity = chance.randrange(20, 100) if is_driving else 0
            latitude += velocity * chance.uniform(-1e-3, 1e-3)
            longitude += velocity * chance.uniform(-1e-3, 1e-3)
            report = {"ts": START + timedelta(seconds=300 * step + chance.randrange(300)), "device": truck["device"]}
            motion = {"velocity": float(velocity), "consumption": velocity * chance.uniform(0.1, 0.4)}
            positions.append(report | motion | {"latitude": latitude, "longitude": longitude})
            state = {
                "fuel": chance.uniform(0, 1 if number else 0.09),
                "cargo": truck["capacity"] * chance.uniform(0 if number else 0.91, 1),
                "status": 0 if is_broken else chance.randrange(1, 6),
            }
            diagnostics.append(report | state)
    return {"positions": positions, "diagnostics": diagnostics}


def test_stored_tsbs_queries_equal_duckdb_after_late_rows_and_a_delete(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)
    deliveries = split_into_deliveries(generate_reports(chance), [START + timedelta(hours=61)], chance)
    with closing(Workload(tmp_path, QUERIES)) as workload:
        workload.append({"trucks": pa.Table.from_pylist(TRUCKS)})
        workload.run(
            deliveries, ("positions", "device = 'truck-1' AND ts BETWEEN '2026-01-02 20:00Z' AND '2026-01-03 03:00Z'")
        )

        incremental = {name for name, query in QUERIES.items() if workload.is_incremental(query.sql)}
        assert (incremental, {*QUERIES} - incremental) == (INCREMENTAL, OVER_ALL_TIME)
