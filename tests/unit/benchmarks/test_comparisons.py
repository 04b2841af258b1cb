"""Tests for the messages and checks of the comparison with Telegraf, and for the soak's verdict."""

from __future__ import annotations

import json

import pyarrow as pa
import pytest

from benchmarks.small_devices import START_MS, Case, has_each_reading_once, json_messages, line_messages
from benchmarks.soak import judge_memory


@pytest.mark.parametrize(("times", "names"), [(1, 1), (1, 5), (10, 1)])
def test_json_and_line_protocol_carry_the_same_readings(times: int, names: int) -> None:
    case = Case("json", devices=3, readings=60, times=times, names=names)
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


def test_memory_verdict_ignores_warm_up_and_spikes_but_not_a_steady_rise() -> None:
    settled = [(minute, 500 + 2 * min(minute, 40) + 200 * (minute % 10 == 0)) for minute in range(1, 91)]
    rising = [(minute, 500 + minute / 2) for minute in range(1, 91)]
    assert "has levelled off" in judge_memory(settled)
    assert "STILL RISING: 545 MB at the end, +30.0 MB per hour" in judge_memory(rising)
    assert "cannot show" in judge_memory(settled[:25])
