"""Panels of counters and states, compared with what simulated devices have really used and done."""

import itertools
import json
import random
from collections import Counter
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pyarrow as pa
import pytest

import lake
from edgewater.system.clock import ManualClock
from edgewater_server.console.dashboards.document import decode_dashboard
from edgewater_server.console.dashboards.fleet import FleetReader
from edgewater_server.console.dashboards.panels import query_dashboard
from edgewater_server.console.dashboards.view import View
from edgewater_server.console.reading_kinds.device_page import query_counters_and_states
from edgewater_server.console.reading_kinds.macro_input import Series, select_state_rows
from edgewater_server.console.reading_kinds.periods import Period
from lake.commits import open_commits
from lake.devices.registry import update_registry
from lake.tables.aggregate import partials_from
from lake.tables.schema import READINGS, READINGS_TEXT
from lake.user_transactions.minute_switch import MinuteSwitch
from tests.support.data.simulated_meters import AUTUMN, SPRING, STEP, ZONE, Meter, simulate_meter

HOUR_S = 3600
DAY_S = 86_400
START_S = int(SPRING.timestamp())
KINDS = {"energy.kind": "counter", "mode.kind": "state"}
BARS = {"kind": "chart", "readings": ["energy"]}
TOTAL = {"kind": "total", "reading": "energy"}
STEPS = {"kind": "chart", "readings": ["mode"]}
TIMELINE = {"kind": "state", "reading": "mode"}
GLITCHES = ("zeros", "spikes", "stale totals", "unavailable", "equal times")
METERS = {
    **{glitch: Meter(faults=(glitch,)) for glitch in GLITCHES},
    "inverter": Meter("sun", ("nights of zeros",)),
    "offline": Meter(faults=("outage",)),
    "replaced": Meter(faults=("restart",)),
    "wallbox": Meter("wallbox", level=0, resets_daily=True),
}


def make_rows(device, name, points):
    """Return the rows for pairs of the seconds since START_S and a number or a text."""
    rows = []
    for seq, (at_s, value) in enumerate(points):
        ts = datetime.fromtimestamp(START_S + at_s, UTC)
        column = "text" if isinstance(value, str) else "value"
        rows.append({"device": device, "name": name, "ts": ts, column: value, "epoch": 1, "seq": seq, "row": 0})
    return rows


def write(directory, *batches):
    with open_commits(directory, create=True) as commits:
        update_registry(commits, {"*": KINDS}, datetime.now(UTC))
        for batch in batches:
            rows = [{"received_at": row["ts"]} | row for row in batch]
            numbers = pa.Table.from_pylist([row for row in rows if "value" in row], READINGS)
            texts = pa.Table.from_pylist([row | {"value": row["text"]} for row in rows if "text" in row], READINGS_TEXT)
            commits.write({"readings": numbers, "readings_1m": partials_from(numbers), "readings_text": texts})


def query(directory, panels, start_s, end_s, now_s=None, zone=ZONE):
    """Return the panels' data. The times count from START_S, and by default the range is long past."""
    dashboard = decode_dashboard(json.dumps({"version": 4, "name": "x", "panels": panels}))
    view = View(end_s - start_s, START_S + end_s)
    with open_commits(directory) as commits:
        snapshot = commits.snapshot().with_timezone(zone)
        now_s = START_S + (now_s or end_s + 100 * DAY_S)
        results = query_dashboard(snapshot, FleetReader().read(snapshot), dashboard, view, now_s)["panels"]
    assert [result["error"] for result in results if "error" in result] == []
    return results


def expire(directory, now_s, ages_s):
    with lake.open(directory, clock=ManualClock((START_S + now_s) * 1_000_000)) as opened:
        opened.maintain(ages_s)


def by_device(items):
    return {item["device"]: item for item in items}


def list_final_values(rows):
    """Return the numbers of one series. Of those with equal times, the last one counts."""
    return list({row["ts"]: row["value"] for row in rows if "value" in row}.values())


def get_uses(counter, key):
    return {key(datetime.fromtimestamp(bar["from"], ZoneInfo(ZONE))): bar["use"] for bar in counter["bars"]}


def list_bars(chart):
    (counter,) = chart["counters"]
    return [(bar["use"] and round(bar["use"], 6), bar["quality"]) for bar in counter["bars"]]


@pytest.mark.parametrize("start", [AUTUMN, pytest.param(SPRING, marks=pytest.mark.extended)])
def test_bars_and_totals_of_untidy_meters_are_their_real_use(tmp_path, seed, start) -> None:
    histories = {device: simulate_meter(meter, device, seed, start, days=16) for device, meter in METERS.items()}
    rows = [row for history in histories.values() for row in history.rows]
    write(tmp_path, rows[1::2], rows[::2])  # Every other row is late.
    span = [at.timestamp() - START_S for at in (start, start + timedelta(16))]
    hours, days, months, totals = query(
        tmp_path, [BARS | {"every": "hour"}, BARS, BARS | {"every": "month"}, TOTAL], *span
    )

    for device, history in histories.items():
        total = pytest.approx(sum(history.used.values()), abs=0.01)
        use = by_device(totals["values"])[device]["use"]
        has_fall = any(later < earlier for earlier, later in itertools.pairwise(list_final_values(history.rows)))
        assert use == {"total": total, "unknown_s": 0, "is_estimated": False, "is_guessed": has_fall}, device

        # What a meter counted during a glitch at midnight may belong to either day.
        monthly = get_uses(by_device(months["counters"])[device], lambda at: at.month)
        assert monthly == pytest.approx(history.sum_by(lambda at: at.month), abs=0.5), device
        if device != "offline":
            daily = get_uses(by_device(days["counters"])[device], datetime.date)
            assert daily == pytest.approx(history.sum_by(datetime.date), abs=0.5), device

    hourly = get_uses(by_device(hours["counters"])["wallbox"], lambda at: at.timestamp() // HOUR_S)
    assert hourly == pytest.approx(histories["wallbox"].sum_by(lambda at: at.timestamp() // HOUR_S), abs=0.001)
    qualities = [bar["quality"] for bar in by_device(days["counters"])["offline"]["bars"]]
    assert qualities == ["measured"] * 2 + ["estimated"] * 5 + ["measured"] * 9


def test_meter_with_every_glitch_has_the_total_of_sql_and_reports_what_that_leaves_out(tmp_path, seed) -> None:
    history = simulate_meter(Meter(faults=GLITCHES), "house", seed, AUTUMN, days=16)
    write(tmp_path, history.rows)
    start_s, end_s = (at.timestamp() - START_S for at in (AUTUMN, AUTUMN + timedelta(16)))
    use = query(tmp_path, [TOTAL], start_s, end_s)[0]["values"][0]["use"]

    sql = "SELECT sum(increase) AS total, sum(covered_s) AS covered_s FROM counter_increase(readings, '1 day')"
    with lake.open(tmp_path) as opened:
        (expected,) = opened.query(sql).dicts()
    assert use["total"] == pytest.approx(expected["total"])
    assert use["unknown_s"] == end_s - start_s - expected["covered_s"]
    missing = sum(history.used.values()) - use["total"]
    assert -0.01 < missing < 0.01 + max(history.used.values()) * use["unknown_s"] / STEP.total_seconds()


@pytest.mark.parametrize("has_view", [False, pytest.param(True, marks=pytest.mark.extended)])
def test_fast_counter_keeps_the_pieces_of_restarts_within_a_minute(tmp_path, has_view) -> None:
    pieces = [(second, 1 + second % 437) for second in range(HOUR_S + 1)]
    write(tmp_path, make_rows("o'hara", "energy", pieces))
    if has_view:
        with open_commits(tmp_path) as commits:
            MinuteSwitch(commits).switch(to_view=True)

    (chart,) = query(tmp_path, [BARS], 600, 3000)
    assert list_bars(chart) == [(300, "measured")] * 8
    (year,) = query(tmp_path, [BARS], 120, 365 * DAY_S)
    assert year["counters"][0]["total"] == HOUR_S - 120


def test_use_outside_of_the_readings_is_unknown_and_no_use_is_zero(tmp_path) -> None:
    levels = [100, 101, 101, 101, 102, 103, 104]
    points = [(5400 + 1800 * index, level) for index, level in enumerate(levels)]
    write(tmp_path, make_rows("meter", "energy", points), make_rows("thermometer", "temperature", [(0, 20)]))

    (chart,) = query(tmp_path, [BARS], 0, 6 * HOUR_S)
    unknown = (None, "unknown")
    assert list_bars(chart) == [unknown, (1, "partial"), (0, "measured"), (2, "measured"), (1, "partial"), unknown]
    assert (chart["counters"][0]["total"], chart["counters"][0]["unknown_s"]) == (4, 3 * HOUR_S)

    # Neither the future nor the wait for the next reading is a gap. India's hours begin at half past.
    (chart,) = query(tmp_path, [BARS], 2 * HOUR_S, DAY_S, now_s=16_500, zone="Asia/Kolkata")
    assert [use for use, _ in list_bars(chart)] == [0, 1, 2, None]
    assert chart["counters"][0]["unknown_s"] == 0

    (total,) = query(tmp_path, [TOTAL], DAY_S, 2 * DAY_S, now_s=16_500)
    assert total["values"][0]["use"]["total"] is None


def test_total_is_an_estimate_if_its_range_ends_in_an_outage(tmp_path) -> None:
    write(tmp_path, make_rows("meter", "energy", [(0, 100), (HOUR_S, 101), (21 * HOUR_S, 141)]))
    (total,) = query(tmp_path, [TOTAL], 0, 11 * HOUR_S)
    assert total["values"][0]["use"] == {"total": 21, "unknown_s": 0, "is_estimated": True, "is_guessed": False}


@pytest.mark.parametrize(
    ("name", "values", "expected"),
    [
        ("energy", [100, 101, 103], ("declared", 3)),
        ("water", [100, 101, 103], ("perhaps", 3)),
        ("power", [100, 20, 25], ("no", None)),
        ("mode", [1, 2, 3], ("no", None)),
    ],
)
def test_total_needs_a_counter_or_a_reading_that_only_rises(tmp_path, name, values, expected) -> None:
    write(tmp_path, make_rows("meter", name, [(HOUR_S * hour, value) for hour, value in enumerate(values)]))
    (item,) = query(tmp_path, [TOTAL | {"reading": name}], 0, 3 * HOUR_S)[0]["values"]
    assert (item["counts"], item["use"]["total"]) == expected


def test_bars_outlive_the_raw_rows_and_are_unknown_once_the_minutes_have_expired(tmp_path) -> None:
    rows = make_rows("meter", "energy", [(at_s, 500 + at_s / HOUR_S) for at_s in range(0, 5 * DAY_S + 1, 900)])
    write(tmp_path, *(rows[index : index + 96] for index in range(0, len(rows), 96)))
    expire(tmp_path, 5 * DAY_S, {"readings": DAY_S, "readings_1m": 3 * DAY_S})

    (chart,) = query(tmp_path, [BARS], 0, 5 * DAY_S)
    assert list_bars(chart) == [(None, "unknown")] * 2 + [(24, "measured")] * 3


def test_meter_whose_raw_rows_have_all_expired_keeps_its_total_and_bars(tmp_path) -> None:
    def count(device, first_day, last_day):
        times = range(first_day * DAY_S, last_day * DAY_S + 1, HOUR_S)
        return make_rows(device, "energy", [(at_s, 500 + at_s / HOUR_S) for at_s in times])

    # With so many devices, a chart must choose its lines.
    others = [row for number in range(12) for row in make_rows(f"door-{number}", "open", [(5 * DAY_S, 1)])]
    write(tmp_path, count("older", -3, -2), count("old", 0, 2), count("new", 2, 5), others)
    expire(tmp_path, 5 * DAY_S, {"readings": DAY_S})

    totals, chart, current = query(tmp_path, [TOTAL, BARS, TOTAL | {"kind": "value"}], 0, 5 * DAY_S)
    assert {item["device"]: item["use"]["total"] for item in totals["values"]} == {"old": 48, "new": 72}
    assert {item["device"]: item["total"] for item in chart["counters"]} == {"old": 48, "new": 72}
    assert [item["device"] for item in current["values"]] == ["new"]


def simulate_states(chance, states, length_s):
    """Return the messages of a machine that reports on change, and its true state in each second."""
    points = []
    truth = []
    while len(truth) < length_s:
        state = chance.choice([*states, "unavailable"])
        if chance.random() < 0.2:  # It passes through another state within the same second.
            points.append((len(truth), chance.choice(states)))
        points.append((len(truth), state))
        truth += [str(state)] * chance.choice([3, 7, 11, 20, 900, 9000])
    return points, truth


def test_steps_of_machines_are_their_real_states_across_a_change_of_the_clock(tmp_path, seed) -> None:
    start_s, now_s = 6 * DAY_S, 8 * DAY_S + 77
    machines = {"heater": [0, 2, 3.5], "press": ["RUN", "IDLE", "FAULT"]}
    truths = {}
    for device, states in machines.items():
        points, truths[device] = simulate_states(random.Random(f"{seed} {device}"), states, now_s)
        rows = make_rows(device, "mode", points)
        write(tmp_path, rows[1::2], rows[::2])

    # The range reaches into the future, so that its steps are long enough to follow the local clock.
    chart, timelines = query(tmp_path, [STEPS, TIMELINE], start_s, 30 * DAY_S, now_s)
    for device, truth in truths.items():
        history = by_device(chart["states"])[device]
        assert by_device(timelines["values"])[device]["history"]["steps"] == history["steps"]
        assert Counter(dict(history["durations"]), unavailable=history["unknown_s"]) == Counter(truth[start_s:now_s])
        assert sum(step["to"] - step["from"] for step in history["steps"]) == now_s - start_s

        for step in history["steps"]:
            seconds = truth[int(step["from"]) - START_S : int(step["to"]) - START_S]
            available = [state for state in seconds if state != "unavailable"]
            assert dict(step["durations"]) == Counter(available)
            if device == "heater" and available:
                assert step["mean"] == pytest.approx(sum(map(float, available)) / len(available))


def test_polled_state_resumes_with_the_first_number_after_unavailable(tmp_path) -> None:
    states = [1] * 1000 + ["unavailable"] * 7 + [1] * 500 + ["unavailable"] * 300 + [1] * 3000 + [0] * 9 + [1] * 2384
    write(tmp_path, make_rows("pump", "mode", enumerate(states)))
    (chart,) = query(tmp_path, [STEPS], 0, len(states))
    assert (chart["states"][0]["durations"], chart["states"][0]["unknown_s"]) == ([("1", 6884), ("0", 9)], 307)


def test_states_from_before_the_range_hold_until_now_also_in_a_full_chart(tmp_path) -> None:
    points = [(0, 1), (5, "RUN"), (5, "FAULT")]
    write(tmp_path, [row for number in range(13) for row in make_rows(f"press-{number}", "mode", points)])
    (chart,) = query(tmp_path, [STEPS], 3 * DAY_S, 4 * DAY_S, now_s=3 * DAY_S + 5 * HOUR_S)
    assert [history["durations"] for history in chart["states"]] == [[("FAULT", 5 * HOUR_S)]] * 12
    assert chart["more"] == 1


def test_state_takes_only_its_last_minute_from_the_month_before_the_range(tmp_path) -> None:
    busy = [(hour * HOUR_S, hour % 3) for hour in range(240)]
    busy += [(240 * HOUR_S - 60, float("inf")), (240 * HOUR_S + 40, 7)]
    write(tmp_path, make_rows("busy", "mode", busy) + make_rows("quiet", "mode", [(0, 4), (60, 5)]))
    period = Period(START_S + 10 * DAY_S + 30, START_S + 11 * DAY_S, is_open=False)
    with open_commits(tmp_path) as commits:
        snapshot = commits.snapshot()
        rows = select_state_rows(snapshot, Series([("busy", "mode"), ("quiet", "mode")]), period)
        values = snapshot.query(f"SELECT DISTINCT ts, value FROM ({rows}) WHERE isfinite(value) ORDER BY ts").arrow()
    assert values["value"].to_pylist() == [5, 2, 7]


def test_number_does_not_hold_through_an_expired_unavailable(tmp_path) -> None:
    write(tmp_path, make_rows("heater", "mode", [(0, 1), (HOUR_S, "unavailable"), (4 * DAY_S, 0)]))
    expire(tmp_path, 5 * DAY_S, {"readings_text": 2 * DAY_S})
    (chart,) = query(tmp_path, [STEPS], 0, 5 * DAY_S)
    assert (chart["states"][0]["durations"], chart["states"][0]["unknown_s"]) == ([("0", DAY_S)], 4 * DAY_S)


def test_device_page_has_the_counters_and_states_of_a_stream(tmp_path) -> None:
    times = [SPRING.astimezone(UTC) + timedelta(minutes=minute) for minute in range(15)]
    columns = {"device": ["press"] * 15, "ts": times, "parts": range(0, 30, 2), "mode": list("abcdefghijklmno")}
    with open_commits(tmp_path, create=True) as commits:
        commits.write({"line": pa.table(columns)})
        registry = KINDS | {"line.parts.kind": "counter"}
        span = START_S, START_S + HOUR_S
        page = query_counters_and_states(commits.snapshot(), "press", ["line"], registry, span, span[1])

    assert [(item["stream"], item["name"], item["total"]) for item in page["counters"]] == [("line", "parts", 28)]
    assert page["states"][0]["durations"][:2] == [("o", 46 * 60), (None, 3 * 60)]
