"""Test data and checks that several fuzz targets share."""

import unicodedata
from pathlib import Path

from edgewater.protocol import acknowledgements, health_reports, shard_tables
from stream_jobs.ingest.mappings.definition.config import parse_mappings

MAPPINGS_TEXT = """
[[mappings]]
name = "zigbee"
preset = "zigbee2mqtt"

[[mappings]]
name = "tasmota"
preset = "tasmota"

[[mappings]]
name = "any"
topic = "#"
device = "{0}{field:id}"
time = "t"
fields = ["a", "b", "x.y"]
names = { a = "first" }

[[mappings]]
name = "plain"
topic = "#"
device = "{-1}"
timezone = "Europe/Vienna"
values = { ON = 1, OFF = 0 }

[[mappings]]
name = "rows"
topic = "#"
device = "d"
time = "t"
stream = "events"
columns = { a = "string", b = "int64", t = "timestamp", x = "float64", ok = { type = "bool", field = "a" } }
"""
MAPPINGS = parse_mappings(Path("m.toml"), MAPPINGS_TEXT)

_EPOCH = 911_234_005_414_707_205
PACKED = (
    acknowledgements.encode(
        acknowledgements.make_hello(b"12345678", (acknowledgements.SpooledEpoch(_EPOCH, 5, True),))
    ),
    acknowledgements.encode(acknowledgements.make_acknowledgement(b"12345678", ((_EPOCH, 4),), 1_790_000_000_000_000)),
    health_reports.encode_report(
        health_reports.make_report(time_us=1, backlog_batches=2, backlog_bytes=3, rows_dropped=4, problem="disk full")
    ),
    shard_tables.encode_table(shard_tables.first_table(4)),
)


def assert_safe_for_terminal(text: str) -> None:
    """Assert that `text` has no control characters other than newlines."""
    controls = [
        character
        for character in text
        if character != "\n" and unicodedata.category(character) in ("Cc", "Cf", "Cs", "Zl", "Zp")
    ]
    assert not controls, f"{controls[:5]} in {text[:200]!r}"
