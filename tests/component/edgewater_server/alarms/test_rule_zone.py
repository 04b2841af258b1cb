"""The SQL of rules runs in the project's zone, and a new zone counts as an edit of those rules."""

import zlib
from datetime import datetime, time, timedelta
from zoneinfo import ZoneInfo

import pyarrow as pa
import pytest

from edgewater.system.clock import read_utc
from edgewater_server.alarms.queries import query_rules
from edgewater_server.alarms.rule_checks.backtest import backtest_rules
from lake.commits import open_commits
from lake.project_zone import record_timezone
from tests.component.edgewater_server.alarms.test_control_loop import PUMP, Site

CHICAGO = "America/Chicago"
PROJECT = f'[project]\ntimezone = "{CHICAGO}"\n'
HOUR = "hour(TIMESTAMPTZ '2026-03-02 03:00:00+00')"
"""It is 3 in UTC, and 21 in Chicago."""


def format_rule(name, condition, action=""):
    sql = f"SELECT 'well' AS device WHERE {condition}"
    return f'[[alarms]]\nname = "{name}"\ndevice = "well"\nsql = "{sql}"\nto = "log"\n{action}\n'


def format_receiver(site):
    return f'[to.log]\nfile = "{site.folder / "alarms.log"}"\n'


def list_alarms(site):
    sql = "FROM edgewater_alarms QUALIFY changed_at = max(changed_at) OVER (PARTITION BY alarm) ORDER BY rule"
    return site.lake.snapshot().query(sql).arrow().to_pylist()


def list_messages(site):
    rows = site.lake.snapshot().query("FROM edgewater_messages").arrow().to_pylist()
    return {(row["alarm"], row["event"], row["message"]) for row in rows}


@pytest.fixture
def site(tmp_path):
    with open_commits(str(tmp_path / "lake"), create=True) as lake:
        site = Site(tmp_path, lake)
        yield site
        site.service.close()


@pytest.mark.parametrize(("settings", "recorded"), [(PROJECT, "Asia/Kolkata"), ("", CHICAGO)])
def test_sql_rule_runs_in_the_zone_of_the_project_or_else_of_the_lake(site, settings, recorded):
    record_timezone(site.lake, recorded)
    other_zones = '[display]\ntimezone = "Asia/Tokyo"\n[alarm]\ntimezone = "Europe/Vienna"\n'
    rules = format_rule("local", f"{HOUR} = 21") + format_rule("utc", f"{HOUR} = 3")
    site.start(settings + other_zones + format_receiver(site) + rules)
    site.run(1, 61)
    assert [alarm["rule"] for alarm in list_alarms(site)] == ["local"]


def test_date_in_a_watched_table_begins_at_local_midnight_also_in_a_backtest(site):
    now = read_utc(site.clock)
    today = now.astimezone(ZoneInfo(CHICAGO)).date()
    midnight = datetime.combine(today, time(), ZoneInfo(CHICAGO))
    site.lake.write({"bad_days": pa.table({"device": ["well"], "ts": [today]})})
    lasts_s = int((now - midnight).total_seconds()) + 3600
    site.start(f'{PROJECT}[[alarms]]\nname = "bad"\ntable = "bad_days"\nends_after = "{lasts_s}s"\nto = []\n')
    site.run(1, 61)
    assert site.service.get_status_fields()["alarms_open"] == 1

    (replayed,) = backtest_rules(site.lake, site.service.rules, lambda _: {}, now - timedelta(days=2), {}, site.clock)
    assert replayed.since == midnight


def test_upgrade_keeps_alarms_that_hold_and_ends_others_without_starting_a_machine(site, monkeypatch):
    rules = format_rule("always", "true", 'set = { pump = "on" }')
    rules += format_rule("night", f"{HOUR} = 3", 'force = { pump = "off" }')
    with monkeypatch.context() as release:  # 0.9 ran every query in UTC, and stored the checksum of its text.
        release.setattr("edgewater_server.alarms.service.find_timezone", lambda *_, **__: "UTC")
        release.setattr(query_rules, "_checksum", lambda rule, _: zlib.crc32(rule.sql.encode()))
        site.start(PROJECT + format_receiver(site) + PUMP + rules)
        site.run(1, 61)
        site.service.close()
    before = list_alarms(site)
    messages = list_messages(site)
    assert [alarm["until"] for alarm in before] == [None, None]

    site.start()
    site.run(1, 61, 61)
    always, night = [alarm for alarm in list_alarms(site) if alarm["rule"] in ("always", "night")]
    assert (always["alarm"], always["until"]) == (before[0]["alarm"], None)
    assert (night["alarm"], night["reason"]) == (before[1]["alarm"], "its rule was changed")
    assert ("on" in site.sent, site.view.state) == (False, "paused")
    new_messages = sorted(message[:2] for message in list_messages(site) - messages)
    assert new_messages == [("Edgewater cannot control pump", "raised"), ("night", "ended")]
