"""Each preset gives the rows that it gave in the latest release, also with keys that adjust it."""

import json
import os
import subprocess
import sys

from stream_jobs.ingest.mappings.definition.presets import PRESETS
from tests.compatibility.releases.site_rows import decode_site
from tests.compatibility.releases.write_preset_rows import decode_rows
from tests.support.services.released import released_environment, released_program
from tests.support.services.released_wheels import LATEST_RELEASE, RELEASES_FOLDER

RECORDED = RELEASES_FOLDER / LATEST_RELEASE / "preset_rows.jsonl"


def test_presets_give_the_rows_of_the_release() -> None:
    cases = [json.loads(line) for line in RECORDED.read_text().splitlines()]
    recorded_presets = {case["keys"].split('"')[1] for case in cases if case["rows"]}

    assert recorded_presets
    assert recorded_presets <= {*PRESETS}  # Later releases may add presets.
    for case in cases:
        assert decode_rows(case["keys"], case["topic"], case["message"]) == case["rows"], case["keys"]


# Each site is a list of tables, as a user of the release wrote them.
SITES = [
    ['preset = "tasmota"', 'preset = "shelly"', 'preset = "esphome"', 'preset = "zigbee2mqtt"', 'preset = "victron"'],
    ['preset = "owntracks"', 'preset = "sparkplug"', 'preset = "zwave"'],
    ['preset = "tasmota"', 'preset = "tasmota"\ntopic = "stat/+/POWER"\ndevice = "relay-{1}"'],
    ['preset = "tasmota"', 'preset = "tasmota"\ntopic = "stat/+/RESULT"'],
    ['preset = "tasmota"\ntopic = ["tele/#", "stat/+/RESULT"]'],
    ['preset = "shelly"', 'preset = "esphome"', 'topic = ["+/online", "+/status"]\ndevice = "link-{0}"'],
]
MESSAGES = [
    ("tele/plug/SENSOR", {"ENERGY": {"Power": 26}}),
    ("tele/attic/fan/STATE", {"POWER": "ON"}),
    ("stat/plug/RESULT", {"POWER": "ON"}),
    ("stat/plug/POWER", "ON"),
    ("pump/events/rpc", {"params": {"switch:0": {"apower": 3}}}),
    ("pump/online", True),
    ("node/sensor/power/state", 20),
    ("node/status", "online"),
    ("zigbee2mqtt/hall/lamp", {"power": 4}),
    ("zigbee2mqtt/status", "online"),
    ("N/b0/battery/1/Soc", {"value": 87}),
    ("owntracks/ann/phone", {"_type": "location", "lat": 1.5}),
    ("spBv1.0/g/DDATA/n/pump", {"metrics": [{"name": "flow", "value": 3}]}),
    ("zwave/cellar/door/48/endpoint_0/state", {"value": True}),
]


def test_sites_of_the_release_keep_their_series() -> None:
    command = [sys.executable, "-P", "-m", "tests.compatibility.releases.site_rows"]
    environment = os.environ | released_environment(released_program(LATEST_RELEASE))
    output = subprocess.check_output(command, input=json.dumps([SITES, MESSAGES]), env=environment, text=True)

    for tables, released_rows in zip(SITES, json.loads(output), strict=True):
        assert released_rows
        assert decode_site(tables, MESSAGES) == released_rows, tables
