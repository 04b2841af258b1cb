"""Which readings keep a `set` fresh, in the real alarm service."""

import itertools
from datetime import timedelta

import pyarrow as pa
import pytest

from edgewater.system.clock import read_utc
from lake.commits import open_commits
from lake.devices.registry import update_registry
from lake.tables.schema import READINGS, READINGS_TEXT
from tests.component.edgewater_server.alarms.test_control_loop import LOW, PUMP, Site
from tests.support.cases import as_extended

_SEQS = itertools.count(1)


@pytest.fixture
def site(tmp_path):
    with open_commits(str(tmp_path / "lake"), create=True) as lake:
        yield Site(tmp_path, lake)


def send_for_fifteen_minutes(site, name, value, *, behind_s=0):
    for _ in range(3):
        site.clock.advance(300)
        now = read_utc(site.clock)
        row = {"ts": now - timedelta(seconds=behind_s), "received_at": now, "device": "tank", "name": name}
        row |= {"epoch": 2, "seq": next(_SEQS), "value": value}
        table, schema = ("readings_text", READINGS_TEXT) if isinstance(value, str) else ("readings", READINGS)
        site.lake.write({table: pa.Table.from_pylist([row], schema)})
        site.run(0, 0)


def get_problem(site):
    (problem,) = site.service.get_status_fields()["control_problems"]
    return problem["text"]


@pytest.mark.parametrize(("name", "value"), [("battery", 80.0), ("level", float("nan")), ("level", "error")])
def test_threshold_lapses_without_its_own_number_and_returns_with_it(site, name, value):
    site.start(PUMP + LOW)
    site.measure("tank", "level", 1)
    send_for_fifteen_minutes(site, name, value)
    assert site.sent == ["on", "off"]
    assert "no reading level for 10 min" in get_problem(site)
    assert "holds = true" in get_problem(site)

    send_for_fifteen_minutes(site, "level", 1.0)
    assert (site.sent, site.list_problems()) == (["on", "off", "on"], [])


@pytest.mark.parametrize(
    ("condition", "registry"),
    [("below = 2\nholds = true", {}), ("below = 2", {"level.kind": "state"}), *as_extended(("equals = 1", {}))],
)
def test_value_that_holds_lapses_only_with_its_device(site, condition, registry):
    update_registry(site.lake, {"tank": {"site": "a", **registry}}, read_utc(site.clock))
    site.start(PUMP + LOW.replace("below = 2", condition))
    site.measure("tank", "level", 1)
    send_for_fifteen_minutes(site, "battery", 80.0)
    send_for_fifteen_minutes(site, "mode", "eco")
    assert site.sent == ["on"]

    site.run(601, 0)
    assert site.sent == ["on", "off"]
    assert get_problem(site).endswith("has had no reading for 10 min")


def test_text_that_does_not_hold_needs_its_own_repeats(site):
    site.start(PUMP + LOW.replace("below = 2", 'equals = "EMPTY"\nholds = false'))
    send_for_fifteen_minutes(site, "level", "EMPTY")
    assert site.sent == ["on"]

    send_for_fifteen_minutes(site, "battery", 80.0)
    assert site.sent == ["on", "off"]


def test_rule_that_looks_for_a_missing_value_needs_only_its_device(site):
    site.start(PUMP + LOW.replace("below = 2", 'equals = "unavailable"\nholds = false'))
    send_for_fifteen_minutes(site, "level", "unavailable")
    send_for_fifteen_minutes(site, "battery", 80.0)
    assert site.sent == ["on"]


def test_column_of_a_stream_needs_its_own_cell(site):
    site.start(PUMP + LOW.replace('reading = "level"', 'stream = "probes"\nreading = "level"'))
    for level in (1.0, 1.0, None, None):
        site.clock.advance(400)
        row = {"ts": [read_utc(site.clock)], "device": ["tank"], "level": pa.array([level], "double"), "volts": [3.0]}
        site.lake.write({"probes": pa.table(row)})
        site.run(0, 0)
    assert site.sent == ["on", "off"]


def test_sensor_an_hour_behind_is_told_from_a_silent_one(site):
    site.start(PUMP + LOW)
    site.run(7200)
    send_for_fifteen_minutes(site, "level", 1.0, behind_s=3600)
    assert site.sent == []
    assert "was dated 1 h 0 min before it arrived; set that device's clock" in get_problem(site)

    site.run(601)
    assert "no reading level" in get_problem(site)
