"""The two rules in the guide to jobs raise their alarms, and only for the devices that the guide describes."""

import json
import subprocess

from tests.support.pages import blocks_of, run_page
from tests.support.processes import ROOT, edgewater

SETTINGS = """\
[project]
files = ["means.py", "tracks.py"]

[[mappings]]
name = "things"
topic = "things/+"
device = "{1}"
time = "at"

[to.log]
file = "alarms.jsonl"
"""
DEVICES = """
import json
import sys
import time

import paho.mqtt.publish as mqtt

at = int(time.time()) - 20  # The messages are late, as those of a tracker are.
newest_first = {"calm": [9] + [1] * 10, "just-started": [9], "worn": [5] * 10}
messages = []
for name, values in newest_first.items():
    messages += [(name, {"at": at - age, "vibration": value}) for age, value in enumerate(values)]
positions = {"parked": (48.14, 11.58), "no-fix": (0, 0), "van": (48.25, 11.69)}
messages += [(name, {"at": at, "latitude": north, "longitude": east}) for name, (north, east) in positions.items()]

messages.sort(key=lambda message: message[1]["at"])
host, port = sys.argv[1].split(":")
mqtt.multiple([(f"things/{name}", json.dumps(body), 1, True) for name, body in messages], hostname=host, port=int(port))
"""


def test_alarms_of_the_trailing_window_and_the_geofence_arrive(tmp_path):
    blocks = blocks_of((ROOT / "docs" / "jobs.md").read_text("utf-8"))
    rules = "".join(block.text for block in blocks if block.text.startswith("[[alarms]]"))
    steps = [f"```{block.info}\n{block.text}```\n" for block in blocks if block.title in ("means.py", "tracks.py")]
    steps += [
        f"```toml title=edgewater.toml\n{SETTINGS}{rules}```\n```python title=devices.py{DEVICES}```\n",
        "```sh background\n$ edgewater up\n```\n```sh\n$ python devices.py localhost:1883\n```\n",
        "<!-- until: rough running -->\n```sh\n$ cat alarms.jsonl\n```\n",
        "<!-- until: left the area -->\n```sh\n$ cat alarms.jsonl\n```\n",
    ]
    page = tmp_path / "examples.md"
    page.write_text("".join(steps))
    (tmp_path / "project").mkdir()

    run_page(page, tmp_path / "project")

    messages = map(json.loads, (tmp_path / "project" / "alarms.jsonl").read_text().splitlines())
    assert sorted((message["device"], message["event"]) for message in messages) == [
        ("van", "raised"),
        ("worn", "raised"),
    ]


def test_check_has_no_complaint_about_the_geofence_with_its_retention(tmp_path):
    blocks = blocks_of((ROOT / "docs" / "jobs.md").read_text("utf-8"))
    rule = next(block.text for block in blocks if "left the area" in block.text)
    retention = '[worker]\nretention = "readings=30d,fixes=90d,geofence=90d"\n'
    (tmp_path / "edgewater.toml").write_text(SETTINGS + rule + retention)
    for block in blocks:
        if block.title in ("means.py", "tracks.py"):
            (tmp_path / block.title).write_text(block.text)

    checked = subprocess.run(edgewater("check"), cwd=tmp_path, capture_output=True, text=True, check=True)

    assert (checked.stdout.splitlines()[-1], checked.stderr) == ("no errors", "")
