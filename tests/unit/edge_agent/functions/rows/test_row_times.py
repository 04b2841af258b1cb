"""A dict's `ts`, `time` or `timestamp` dates its rows, however the function is called."""

import json
from datetime import UTC, datetime, timedelta

import numpy as np
import pytest

from edge_agent.clock.unsynced_rows import ClockRange, correct_rows, flag_rows, format_clock_flag
from edge_agent.functions.rows.function_collector import FunctionCollector
from edgewater import child
from edgewater.protocol.batch_to_rows import decode_rows
from edgewater.protocol.own_times import OWN_TIME_KEYS
from edgewater.protocol.time_units import datetime_to_us, us_to_datetime
from edgewater.testing import FunctionKit

CALL = datetime(2026, 3, 14, 12, tzinfo=UTC)
HOUR = timedelta(hours=1)
EARLIER = CALL - HOUR
TEXT = "2026-03-14T06:00:00-05:00"
STREAMS = ["readings", "levels"]
FUNCTIONS = {
    "timer": "@every(10, stream=STREAM)\ndef tank(): return SAMPLE",
    "topic": "@on_topic('tank', stream=STREAM)\ndef tank(message): return message.json()",
    "continuous": "@continuous(stream=STREAM)\ndef tank(): yield SAMPLE",
    "children": "@every(10, stream=STREAM)\ndef tank(): yield child('north', SAMPLE)",
    "dataclass": "@every(10, stream=STREAM)\ndef tank(): return make_dataclass('Sample', SAMPLE)(**SAMPLE)",
}


def collect(result, stream="readings", call=CALL):
    """Return the batches of one call, and its warnings."""
    collector = FunctionCollector("tank", stream, 1000)
    batches = [*collector.add(result, datetime_to_us(call)), *collector.flush()]
    return batches, collector.notes.pop_pending()


def list_times(result, stream="readings"):
    """Return the distinct times of a call's rows, in their order."""
    batches, _ = collect(result, stream)
    rows = [row for batch in batches for row in decode_rows(batch.body, batch.rows)]
    return list(dict.fromkeys(us_to_datetime(row["ts"]) for row in rows))


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("stream", STREAMS)
@pytest.mark.parametrize("kind", FUNCTIONS)
def test_each_kind_of_function_stores_a_sample_at_its_own_time(tmp_path, kind, stream):
    sample = {"level": 3, "timestamp": TEXT}
    file = tmp_path / "tank.py"
    imports = "from dataclasses import make_dataclass\nfrom edgewater import child, continuous, every, on_topic\n"
    file.write_text(f"{imports}STREAM, SAMPLE = {stream!r}, {sample!r}\n{FUNCTIONS[kind]}\n")

    with FunctionKit(file, start_us=datetime_to_us(CALL)) as kit:
        if kind == "continuous":
            kit.pull(1)
        if kind == "topic":
            kit.publish("tank", json.dumps(sample))
        kit.advance(1)
        (row,) = kit.rows(stream)
        stored_text = kit.rows("readings_text")[0]["value"] if stream == "readings" else row["timestamp"]

    assert (us_to_datetime(row["ts"]), stored_text) == (EARLIER, TEXT)


@pytest.mark.parametrize("stream", STREAMS)
@pytest.mark.parametrize("key", OWN_TIME_KEYS)
@pytest.mark.parametrize("value", [TEXT, EARLIER], ids=["text", "datetime"])
def test_each_key_dates_all_values_without_a_warning_or_a_change_to_the_dict(stream, key, value):
    sample = {"level": 3, key: value, "mode": "eco"}
    assert list_times(sample, stream) == [EARLIER]
    assert collect(sample, stream)[1] == []
    assert sample[key] is value


@pytest.mark.parametrize("stream", STREAMS)
@pytest.mark.parametrize(
    "value", ["2026-03-14T11:00", "2000-01-01T00:05Z", "2026-03-14T12:02Z", EARLIER.timestamp(), "soon"]
)
def test_bare_old_future_or_numeric_time_leaves_the_time_of_the_call(stream, value):
    assert list_times({"level": 3, "timestamp": value}, stream) == [CALL]


def test_numbers_date_several_rows_or_children():
    times = [EARLIER - HOUR, EARLIER]
    samples = [{"level": 3, "time": np.int64(time.timestamp())} for time in times]
    assert list_times(samples, "levels") == times
    assert list_times(samples[:1], "levels") == [CALL]
    for stream in STREAMS:
        assert list_times([child("north", sample) for sample in samples], stream) == times
        assert list_times(child("north", samples[0]), stream) == [CALL]


@pytest.mark.parametrize("convert", [datetime.isoformat, datetime.timestamp], ids=["text", "number"])
@pytest.mark.parametrize("days", [[-30, -20, -1], [1, 2, 10]], ids=["backlog", "forecast"])
def test_several_samples_keep_their_times_together(convert, days):
    times = [CALL + timedelta(days=day) for day in days]
    samples = [{"level": 3, "time": convert(time)} for time in times]
    assert list_times(samples, "levels") == times
    for stream in STREAMS:
        assert list_times([child("north", sample) for sample in samples], stream) == times


def test_several_uptimes_or_copies_of_a_local_time_get_the_time_of_the_call():
    uptimes = [{"level": 3, "time": 22 * 86_400_000 + step} for step in (0, 1000)]
    assert list_times(uptimes, "levels") == [CALL]
    assert list_times([{"level": level, "time": CALL + HOUR} for level in (3, 4)], "levels") == [CALL]


def test_explicit_ts_has_any_age_and_wins_over_another_key():
    old = datetime(2020, 1, 1, tzinfo=UTC)
    for ts in (old, old.timestamp(), old.isoformat()):
        assert list_times({"time": TEXT, "ts": ts}, "levels") == [old]
        assert list_times([(ts, "level", 3)]) == [old]
    assert list_times({"time": TEXT, "ts": None}, "levels") == [CALL]
    assert list_times([("time", TEXT), ("level", 3)]) == [CALL]


def test_hint_lasts_only_while_the_key_does_not_date_its_readings():
    collector = FunctionCollector("tank", "readings", 1000)
    for call, has_hint in [(CALL - 2 * HOUR, True), (CALL, False), (CALL - 2 * HOUR, True)]:
        list(collector.add({"level": 3, "time": TEXT}, datetime_to_us(call)))
        assert ("time" in collector.notes.hints) == has_hint

    (warning,) = collector.notes.pop_pending()
    assert "does not set the time" in warning


@pytest.mark.parametrize("stream", STREAMS)
@pytest.mark.parametrize(
    ("clock", "own_time", "expected"),
    [
        pytest.param(CALL - 5 * HOUR, CALL - 6 * HOUR, EARLIER, id="read from the clock that is behind"),
        pytest.param(CALL - 5 * HOUR, CALL, CALL, id="a live sender's true time"),
        pytest.param(CALL - 5 * HOUR, CALL - 9 * HOUR, CALL - 9 * HOUR, id="a true time before the boot"),
        pytest.param(us_to_datetime(0) + 2 * HOUR, us_to_datetime(0) - HOUR, CALL, id="near a clock in 1970"),
    ],
)
def test_correction_of_the_clock_shifts_a_row_at_most_once(stream, clock, own_time, expected):
    uptime = 2 * HOUR
    wrong_boot_us = datetime_to_us(clock - uptime)
    shown = ClockRange(format_clock_flag("boot", wrong_boot_us), wrong_boot_us, datetime_to_us(clock))
    (batch,), _ = collect({"level": 3, "time": own_time}, stream, clock)

    flagged = flag_rows(batch.body, batch.rows, [shown])
    corrected = correct_rows(flagged, batch.rows, "boot", datetime_to_us(CALL - uptime))

    assert [us_to_datetime(row["ts"]) for row in decode_rows(corrected, batch.rows)] == [expected]
