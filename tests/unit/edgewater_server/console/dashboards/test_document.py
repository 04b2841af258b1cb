"""Decoding of the dashboard document."""

import json
from pathlib import Path
from typing import Any

import msgspec
import pytest

from edgewater.errors import RejectError
from edgewater_server.console.dashboards.document import VERSION, decode_dashboard
from tests.repository.sources import ROOT

SAMPLE = Path(ROOT, "tests/compatibility/golden/dashboards/version-1.json")


@pytest.mark.parametrize("version", range(1, VERSION + 1))
def test_sample_of_each_version_is_written_unchanged_but_for_its_version(version: int) -> None:
    sample = SAMPLE.with_name(f"version-{version}.json").read_bytes()
    assert json.loads(msgspec.json.encode(decode_dashboard(sample))) == json.loads(sample) | {"version": VERSION}


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (
            {"version": VERSION + 1, "theme": "dark"},
            f"has version {VERSION + 1}, and this release reads up to {VERSION}; upgrade",
        ),
        ({"version": 0}, "version"),
        ({"name": " "}, "needs a name"),
        ({"last_s": 0}, "last_s"),
        ({"device": "pump", "site": "north"}, "both a device and a site"),
        ({"devices": "pump-*", "site": "north"}, "cannot be combined"),
        ({"devices": "a" * 2001}, "the limit is 2,000"),
        ({"panels": [{"kind": "alarms", "devices": "colour=red"}]}, r"devices have no 'colour'.*panels\[0\]"),
        ({"panels": [{"kind": "value", "reading": "a", "device": "b", "devices": "c"}]}, "cannot be combined"),
        ({"range": "last_week"}, "range"),
        ({"panels": [{"kind": "total", "stream": "costs", "reading": "cost"}]}, r"needs .*adds_up.*panels\[0\]"),
        ({"panels": [{"kind": "chart", "stream": "cop", "readings": ["cop"], "every": "day"}]}, "needs .*adds_up"),
        ({"panels": [{"kind": "total", "reading": "cost", "adds_up": True}]}, "needs a `stream`"),
        ({"panels": [{"kind": "value", "reading": "kwh", "name": "heat"}]}, "`name` .* needs a `stream`"),
        ({"panels": [{"kind": "state", "stream": "costs", "reading": "tariff"}]}, "a state cannot"),
        ({"theme": "dark"}, "unknown field `theme`"),
        ({"panels": [{"kind": "pie"}]}, r"panels\[0\].kind"),
        ({"panels": [{"kind": "map", "latitude": "longitude"}]}, "must be two readings"),
        ({"panels": [{"kind": "map", "tiles": "http://127.0.0.1/{z}/{x}/{y}"}]}, "unknown field `tiles`"),
        ({"panels": [{"kind": "table", "columns": ["km"]}]}, "a table needs a `stream`"),
        ({"panels": [{"kind": "table", "stream": "trips"}]}, "missing required field `columns`"),
        ({"panels": [{"kind": "table", "stream": "trips", "columns": []}]}, r"panels\[0\].columns"),
        ({"panels": [{"kind": "gauge", "reading": "a", "min": 5, "max": 5}]}, "min must be below its max"),
        ({"panels": [{"kind": "chart", "readings": []}]}, r"panels\[0\].readings"),
        ({"panels": [{"kind": "chart", "readings": ["a"], "every": "week"}]}, r"panels\[0\].every"),
        ({"panels": [{"kind": "alarms", "width": 13}]}, r"panels\[0\].width"),
        ({"panels": [{"kind": "alarms", "sql": "FROM wide"}]}, "unknown field `sql`"),
        ({"panels": [{"kind": "alarms"}] * 25}, "length <= 24"),
    ],
)
def test_invalid_or_newer_document_is_rejected_with_the_reason(change: dict[str, Any], message: str) -> None:
    with pytest.raises(RejectError, match=message):
        decode_dashboard(json.dumps({"version": 1, "name": "Boilers", **change}))


@pytest.mark.parametrize(
    "text", [b"", b"null", b"{}", b'{"version": 1, "name": "\xff"}', b'{"x":' + b"[" * 100_000], ids=range(5)
)
def test_other_files_are_rejected(text: bytes) -> None:
    with pytest.raises(RejectError, match="not a valid dashboard"):
        decode_dashboard(text)


def test_flags_that_are_false_are_not_stored() -> None:
    panels = [{"kind": "total", "reading": "energy", "adds_up": False}]
    dashboard = decode_dashboard(json.dumps({"version": 1, "name": "x", "shared": False, "panels": panels}))
    stored = msgspec.json.encode(dashboard)
    assert b"adds_up" not in stored
    assert b"shared" not in stored
