"""Tests for the messages and checks of the comparison with Telegraf, and for the soak's verdict."""

import json
from datetime import UTC, datetime

import pyarrow as pa
import pytest

from benchmarks.soak import judge_memory
from benchmarks.support.bursts import START_MS, Case, has_each_reading_once, json_messages, line_messages
from benchmarks.support.line_protocol_devices import LineDevice
from benchmarks.support.row_delays import RowCount, compute_delays_s
from benchmarks.support.sensors import SENSORS
from benchmarks.support.simulated_devices import Device
from benchmarks.support.stored_rows import has_same_rows
from edgewater.protocol.wire import decode_columns, decode_header
from stream_jobs.jobs.arrow_columns import build_arrow_table, build_batch


@pytest.mark.parametrize(("times", "names"), [(1, 1), (1, 5), (10, 1)])
def test_json_and_line_protocol_carry_the_same_readings(times: int, names: int) -> None:
    case = Case("json", devices=3, messages=60 // (times * names), times=times, names=names)
    from_json, from_lines = [], []
    for topic, payload in json_messages(case):
        content = json.loads(payload)
        items = content if times > 1 else [content]
        from_json += [(topic.split(b"/")[1].decode(), item.pop("at") * 1_000_000, item) for item in items]
    for _, payload in line_messages(case):
        for tags, fields, at_ns in map(str.split, payload.decode().splitlines()):
            values = {name: float(value) for name, value in (field.split("=") for field in fields.split(","))}
            from_lines.append((tags.removeprefix("r,device="), int(at_ns), values))
    assert from_json == from_lines
    assert from_json[0][:2] == ("device-0", START_MS * 1_000_000)
    assert len({(device, at_ns) for device, at_ns, _ in from_json}) == 60 // names
    assert sorted(value for _, _, values in from_json for value in values.values()) == [n + 0.5 for n in range(60)]


@pytest.mark.parametrize(
    ("values", "is_right"),
    [([2.5, 0.5, 1.5], True), ([0.5, 1.5], False), ([1.5, 1.5, 1.5], False), ([0.5, 1.5, None], False)],
)
def test_each_reading_must_be_there_once(values: list[float | None], is_right: bool) -> None:
    assert has_each_reading_once(pa.chunked_array([values], pa.float64()), 3) is is_right


@pytest.mark.parametrize(("kind", "numbers", "texts"), [("number", 1, 0), ("thermostat", 5, 2), ("tasmota", 9, 1)])
def test_expected_rows_of_a_sensor_are_those_in_its_json(kind: str, numbers: int, texts: int) -> None:
    sensor = SENSORS[kind]
    sent = []
    for topic, payload in sensor.encode_messages(range(4, 10), devices=3):
        content = json.loads(payload)
        if kind == "tasmota":
            time_us = datetime.fromisoformat(content["Time"]).replace(tzinfo=UTC).timestamp() * 1e6
            content = {f"ENERGY.{key}": value for key, value in content["ENERGY"].items()}
        else:
            time_us = content.pop("at") * 1000
        sent += [(topic.split(b"/")[1].decode(), time_us, name, value) for name, value in content.items()]

    rows = sensor.build_expected_rows(range(4, 10), devices=3)

    expected = [(row["device"], row["time_us"], row["name"], row["text"] or row["number"]) for row in rows.to_pylist()]
    assert sorted(expected) == sorted(sent)
    assert (rows["text"].null_count, rows["number"].null_count) == (6 * numbers, 6 * texts)


def test_row_comparison_ignores_the_order_but_no_missing_duplicate_or_changed_row() -> None:
    expected = SENSORS["thermostat"].build_expected_rows(range(4), devices=2)
    rows = expected.to_pylist()

    def is_accepted(stored: list[dict[str, object]]) -> bool:
        return has_same_rows(pa.Table.from_pylist(stored, expected.schema), expected)

    assert is_accepted(rows[::-1])
    assert not is_accepted(rows[1:])
    assert not is_accepted([rows[1], *rows[1:]])
    for change in ({"device": "other"}, {"time_us": 1}, {"name": "other"}, {"number": 0.25}, {"text": None}):
        assert not is_accepted([*rows[:-1], rows[-1] | change])


@pytest.mark.parametrize("rows", [5, 10])
def test_simulated_agent_and_line_protocol_device_send_the_same_readings(rows: int) -> None:
    time_us = START_MS * 1000
    header, body = decode_header(Device(7, 1, rows).encode_message(3, time_us))
    batch = build_batch(header, decode_columns(header, body), 1)
    table = build_arrow_table([batch], {column.name: column.type for column in batch.columns})
    columns = (table["ts"].cast(pa.int64()), table["name"], table["value"])
    from_batch = list(zip(*(column.to_pylist() for column in columns), strict=True))

    from_lines = []
    for tags, fields, time_ns in map(
        str.split, LineDevice(7, 1, rows).encode_message(3, time_us).decode().splitlines()
    ):
        assert tags == f"r,device={header.device}"
        for field in fields.split(","):
            name, value = field.split("=")
            from_lines.append((int(time_ns) // 1000, name, float(value)))

    assert from_lines == from_batch
    assert len({time_us for time_us, _, _ in from_lines}) == rows // 5


def test_row_delay_runs_until_the_first_snapshot_with_the_row_and_covers_only_the_measured_period() -> None:
    counts = [RowCount(0, 1.0), RowCount(2, 2.5), RowCount(2, 3.0), RowCount(3, 4.5), RowCount(5, 7.0)]
    assert compute_delays_s([3.0, 1.0, 2.0, 5.0, 4.0], counts, start_s=2.0, end_s=5.0) == [0.5, 1.5, 3.0]


def test_memory_verdict_ignores_warm_up_and_spikes_but_not_a_steady_rise() -> None:
    settled = [(minute, 500 + 2 * min(minute, 40) + 200 * (minute % 10 == 0)) for minute in range(1, 91)]
    rising = [(minute, 500 + minute / 2) for minute in range(1, 91)]
    assert "has levelled off" in judge_memory(settled)
    assert "STILL RISING: 545 MB at the end, +30.0 MB per hour" in judge_memory(rising)
    assert "cannot show" in judge_memory(settled[:25])
