"""The project of a lived site, with each kind of job, an alarm and an export, and one round of its life."""

import json

from tests.support.lived_site.clock import DAY_S
from tests.support.lived_site.senders import Sender
from tests.support.lived_site.site import LivedSite

ROUND_S = 3 * DAY_S
"""From four days on, the lake would doubt the clock."""
_EXPIRING_TABLES = ("readings", "readings_1m", "readings_text", "dead_letters", "minutes", "counted", "copied")
_SETTINGS = """
[project]
files = {files}

[worker]
retention = "{retention},readings_1h=10y"

[[alarms]]
name = "too hot"
reading = "temperature"
above = 80
to = "operator"

[[results]]
table = "copied"
to = "erp"

[to.operator]
file = "alarms.jsonl"

[to.erp]
file = "exported.jsonl"
"""
_JOB = """
from edgewater import Job

job = Job("rooms")
job.sql("minutes", '''SELECT device, time_bucket(INTERVAL 1 MINUTE, ts) AS ts, count(*) AS n
                      FROM readings GROUP BY ALL''', stored=True)

@job.step(stream="readings", table="counted", key="device", state={"n": 0})
def count(row, state):
    state["n"] += 1
    return {"n": state["n"]}

@job.step(stream="readings", table="copied")
def copy(rows):
    return rows.select(["device", "ts", "value"])
"""


def write_project(site: LivedSite, sender: Sender) -> None:
    """Write the settings and files of a site whose only data comes from `sender`."""
    files = {"rooms.py": _JOB, **sender.files}
    for name, text in files.items():
        (site.folder / name).write_text(text)

    programs = [name for name in files if name.endswith(".py")]
    retention = ",".join(f"{table}=4d" for table in _EXPIRING_TABLES)
    settings = _SETTINGS.format(files=json.dumps(programs), retention=retention)
    (site.folder / "edgewater.toml").write_text(settings + sender.settings)


def live_round(site: LivedSite, sender: Sender, number: int) -> None:
    """Send each device's readings, check all their results, and let `ROUND_S` pass. Rounds count from 1."""
    temperatures = {f"room-{room}": 20 + room for room in range(sender.devices)}
    if number % 2:
        temperatures["room-0"] = 90
    sender.send(site, temperatures)

    is_new = f"ts > to_timestamp({site.clock.time() - DAY_S})"
    site.wait_for_total(sum(temperatures.values()), "readings", "sum(value)", is_new)
    site.wait_for_total(sender.devices, "readings_text", where=is_new)
    site.wait_for_total(sender.devices, "copied", where=is_new)
    site.wait_for_total(sender.devices, "minutes", "sum(n)", is_new)
    site.wait_for_total(sender.devices * number, "counted", "sum(n)", is_new)

    # A message may be sent twice. The alarm starts in one round, and ends in the next.
    site.wait(lambda: len(set(site.read_lines("exported.jsonl"))) == sender.devices * number, "the exported rows")
    if sender.raises_alarms:
        site.wait(lambda: len(site.read_lines("alarms.jsonl")) >= number, "the alarm's message")

    site.pass_time(ROUND_S)
