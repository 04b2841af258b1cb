"""The items of one live message get their true times in autumn's repeated hour."""

import json
from datetime import UTC, datetime, timedelta
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

from stream_jobs.ingest.mappings.decoding.decode import MessageDecoder
from stream_jobs.ingest.mappings.definition.config import parse_mappings

CHANGE = datetime(2025, 10, 26, 1, tzinfo=UTC)
"""The clocks of Berlin went back. The tests count minutes from here."""
MAPPING = """
[[mappings]]
name = "m"
topic = "t"
device = "{field:id}"
ignore = ["id"]
time = "at"
timezone = "Europe/Berlin"
"""


def to_us(minute: int) -> int:
    return (int(CHANGE.timestamp()) + 60 * minute) * 10**6


def read_clock(minute: int, time_format: str = "%Y-%m-%dT%H:%M") -> str:
    return (CHANGE + timedelta(minutes=minute)).astimezone(ZoneInfo("Europe/Berlin")).strftime(time_format)


def create_decoder(keys: str = "") -> MessageDecoder:
    return MessageDecoder(parse_mappings(Path("edgewater.toml"), MAPPING + keys)[0], 1_000_000)


def decode_times(message: object, arrival_minute: int, keys: str = "") -> list[int]:
    """Return the times as the service finds them, which tries the fast path for arrays first."""
    decoder = create_decoder(keys)
    arguments = ("t", json.dumps(message).encode(), to_us(arrival_minute))
    if uniform := decoder.uniform.decode_array(*arguments):
        return uniform.times_us
    return [item.time_us for item in decoder.decode(*arguments)]


@pytest.mark.parametrize("direction", [1, -1])
@pytest.mark.parametrize(("step", "count"), [(5, 1), (5, 2), (5, 3), (5, 8), (15, 12), (30, 5), (60, 3), (60, 6)])
def test_latest_readings_get_their_true_times_whenever_they_are_sent(step, count, direction):
    for now in range(-120, 180, step):
        minutes = [now - step * age for age in range(count)][::direction]
        message = [{"id": 1, "at": read_clock(minute), "v": 1.5} for minute in minutes]
        assert decode_times(message, now) == [*map(to_us, minutes)], minutes


@pytest.mark.parametrize("minutes", [range(-90, 0, 30), range(-60, 60, 20), range(120, -180, -60), range(30, 90, 10)])
def test_readings_that_are_sent_a_day_late_get_their_true_times(minutes):
    message = [{"id": 1, "at": read_clock(minute), "v": 1.5} for minute in minutes]
    assert decode_times(message, 1440) == [*map(to_us, minutes)]


@pytest.mark.parametrize(
    ("keys", "time_format", "label"),
    [
        ("", "%Y-%m-%d %H:%M", "id"),
        ('time_format = "%d.%m.%Y %H:%M"\n', "%d.%m.%Y %H:%M", "id"),
        ('reading = "{field:kind}"\nvalue = "v"\n', "%Y/%m/%d %H:%M", "kind"),
        ('stream = "rows"\ncolumns = { kind = "string", v = "float64" }\n', "%Y-%m-%d %H:%M", "kind"),
    ],
)
@pytest.mark.parametrize("minutes", [range(-120, 120, 60), range(10, 30, 10)])
def test_each_series_of_a_message_is_followed_by_itself(keys, time_format, label, minutes):
    rows = [(name, minute) for name in ("a", "b") for minute in minutes]
    message = [{"id": 1, label: name, "at": read_clock(minute, time_format), "v": 1.5} for name, minute in rows]
    assert decode_times(message, 120, keys) == [to_us(minute) for _, minute in rows]


def test_two_hourly_readings_with_one_time_are_taken_as_oldest_first():
    message = [{"id": 1, "at": "2025-10-26T02:00", "v": 1.5}] * 2
    assert decode_times(message, 0) == [to_us(-60), to_us(0)]


@pytest.mark.parametrize("minutes", [[10, 10, 11, 11], [-130, -50, -50, -49]])
def test_several_samples_with_one_time_stay_together(minutes):
    message = [{"id": 1, "at": read_clock(minute), "v": 1.5} for minute in minutes]
    assert decode_times(message, 11) == [*map(to_us, minutes)]


def test_array_outside_the_repeated_hour_keeps_its_fast_path():
    minutes = range(60, 120, 10)
    payload = json.dumps([{"id": 1, "at": read_clock(minute), "v": 1.5} for minute in minutes]).encode()
    decoder = create_decoder()
    assert decoder.uniform.decode_array("t", payload, to_us(120)).times_us == [*map(to_us, minutes)]


def test_unsorted_times_are_not_moved_past_the_arrival():
    minutes = [-70, -50, -30, -40, -20]
    message = [{"id": 1, "at": read_clock(minute), "v": 1.5} for minute in minutes]
    assert decode_times(message, -20) == [*map(to_us, minutes)]


def test_time_with_an_offset_is_never_moved():
    minutes = [-90, 10, 20]
    message = [{"id": 1, "at": read_clock(minute, "%Y-%m-%dT%H:%M%z"), "v": 1.5} for minute in minutes]
    assert decode_times(message, 20) == [*map(to_us, minutes)]


def test_single_messages_follow_their_arrival_even_if_they_are_delivered_again():
    minutes = [-50, -40, -50, -40, 10, 20, 10]
    payloads = [json.dumps({"id": 1, "at": read_clock(minute), "v": 1.5}).encode() for minute in minutes]
    arrivals_us = [to_us(minute + 15) for minute in minutes]
    decoder = create_decoder()

    alone = [decoder.decode("t", *message)[0].time_us for message in zip(payloads, arrivals_us, strict=True)]
    assert alone == [*map(to_us, minutes)]
    assert decoder.uniform.decode_records(["t"] * len(minutes), payloads, arrivals_us).times_us == alone
