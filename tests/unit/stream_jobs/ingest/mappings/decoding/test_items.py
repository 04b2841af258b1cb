"""Test the keys for nested payloads and unusual values: `items` with `*`, `prefix`, `units` and `time_format`."""

import json
from pathlib import Path

import pytest

from edgewater.errors import SettingsError
from stream_jobs.ingest.mappings.decoding.decode import MessageDecoder
from stream_jobs.ingest.mappings.definition.config import parse_mappings

AT = 1773475200


def decode(keys: str, payload: object, topic: str = "plant/a") -> list[tuple[str, int, str, object]]:
    (mapping,) = parse_mappings(Path("m.toml"), f'[[mappings]]\nname = "m"\ntopic = "{topic}"\n{keys}')
    items = MessageDecoder(mapping, 65536).decode(topic, json.dumps(payload).encode(), 0)
    return [
        (item.device, item.time_us // 1_000_000, *reading)
        for item in items
        for reading in {**item.readings, **item.texts}.items()
    ]


def test_nested_lists_take_fields_from_the_objects_around_them() -> None:
    keys = 'items = "units.*.tags"\ndevice = "{field:../id}"\nreading = "{field:id}"\ntime = "ts"'
    units = [
        {"id": "p", "tags": [{"id": "x", "value": 1}]},
        {"id": "q", "tags": [{"id": "x", "value": 2, "ts": AT + 1}]},
    ]
    assert decode(keys, {"ts": AT, "units": units}) == [("p", AT, "x", 1), ("q", AT + 1, "x", 2)]


def test_key_of_an_object_names_its_reading() -> None:
    keys = 'items = "*"\ndevice = "{1}"\nreading = "{key}"\nvalue = "v.double"\ntime = "ts"'
    payload = {"site": "n", "x": {"v": {"double": 1}, "ts": AT}, "y": [{"v": {"double": 2}, "ts": AT + 1}]}
    assert decode(keys, payload) == [("a", AT, "x", 1), ("a", AT + 1, "y", 2)]


def test_prefix_keeps_the_channels_of_a_flat_payload_apart() -> None:
    keys = 'device = "{1}"\nprefix = "{field:phase}"\nignore = ["phase"]'
    assert decode(keys, {"phase": "L1", "volts": 230}) == [("a", 0, "L1.volts", 230)]


def test_only_listed_units_are_dropped() -> None:
    rows = decode('device = "{1}"\nunits = ["W"]', {"a": "5 W", "b": "-0.5W", "c": "5 kW"})
    assert [row[2:] for row in rows] == [("a", 5), ("b", -0.5), ("c", "5 kW")]


@pytest.mark.parametrize(("clock", "expected"), [("09:00", AT), ("soon", 0), (None, 0)])
def test_time_is_joined_from_fields_and_read_in_its_format(clock: str | None, expected: int) -> None:
    keys = 'device = "{1}"\ntime = "{field:d} {field:t}"\ntime_format = "%d.%m.%Y %H:%M"\ntimezone = "Europe/Vienna"'
    unreadable = [("a", 0, "time", "14.03.2026 soon")] if clock == "soon" else []
    assert decode(keys, {"d": "14.03.2026", "t": clock, "x": 1}) == [("a", expected, "x", 1), *unreadable]


@pytest.mark.parametrize("time_format", ["%H:%M", "%Q", "%Y%Y"])
def test_time_format_without_a_date_is_refused(time_format: str) -> None:
    with pytest.raises(SettingsError, match="gives no date"):
        decode(f'device = "x"\ntime_format = "{time_format}"', {})


def test_topic_that_starts_with_a_dollar_is_mapped() -> None:
    assert decode('device = "{1}"', {"x": 1}, "$aws/tank") == [("tank", 0, "x", 1)]
    assert decode('device = "{1}"\nignore_topics = ["#/tank"]', {"x": 1}, "$aws/tank") == []
