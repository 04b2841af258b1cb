"""`devices correct-readings` on the old site: everything follows, or the preview says that it does not."""

import copy
import re
import time
from dataclasses import replace
from datetime import datetime

from lake.commits import open_commits
from tests.support.data.registered_jobs import refresh
from tests.support.old_site.answers import CHECKS
from tests.support.old_site.project import ALARM_FILE, INVOICE_FILE, SPIKE_FILE
from tests.support.old_site.truth import DAY, GATEWAY, METERS, PRESS, ROOM, ZONE, day_of, start_of
from tests.support.wait import until


def list_unchanged_tables(preview):
    return set(re.findall(r"^  (\w+): (?:all|those before)", preview, re.MULTILINE))


def test_corrections_beside_the_running_server_reach_the_rollups_and_the_tables_of_jobs(own_site):
    truth = copy.deepcopy(own_site.truth)
    site = replace(own_site, truth=truth)
    start, end = (start_of(truth.today - age * DAY).astimezone(ZONE) for age in (20, 4))
    period = "--from", start.isoformat(), "--to", end.isoformat()
    sent = [site.read_sent(file) for file in (ALARM_FILE, SPIKE_FILE)]
    late_rows = site.query("FROM invoices_late WHERE name = 'energy' ORDER BY ALL")

    for key, change in {
        (ROOM, "temperature"): lambda row: row._replace(value=row.value * 2 + 0.25),
        (GATEWAY, "signal"): lambda row: row._replace(name="rssi"),
    }.items():
        for row in truth.series.pop(key):
            corrected = change(row) if start <= row.ts < end else row
            truth.series.setdefault(corrected[:2], []).append(corrected)

    with site.up():
        command = "devices", "correct-readings", "--yes", *period
        preview = site.run(*command, ROOM, "--name", "temperature", "--scale", "2", "--shift", "0.25").stdout
        site.run(*command, GATEWAY, "--name", "signal", "--rename", "rssi")
        # These two cancel out, but replace rows that a final table has counted.
        site.run(*command, METERS[0], "--name", "energy", "--scale", "2")
        site.run(*command, METERS[0], "--name", "energy", "--scale", "1/2", "--again")

        sql = "SELECT min(degrees) > 90 FROM fahrenheit WHERE device = ? AND ts >= ? AND ts < ?"
        until(lambda: site.query(sql, [ROOM, start, end]) == [(True,)], what="the results of the stored step")
        CHECKS["stored query"](site)
        warnings = re.findall(r"^warning: (.*)", site.run("status").stdout, re.MULTILINE)
        assert [text for text in warnings if not text.startswith("mapping rooms has 1 dead letter")] == []

    # The server would take a minute or more to refresh the stored queries.
    with open_commits(site.data) as commits:
        refresh(commits, time.time_ns() // 1000)
    stored = [table for table in site.run_json("jobs", "list") if table["kind"] == "stored"]
    assert [table for table in stored if table["is_behind"] or table["problem"] or table["warnings"]] == []
    for check in CHECKS.values():
        check(site)

    assert list_unchanged_tables(preview) == {"invoices", "spikes"}
    assert site.query("FROM invoices_late WHERE name = 'energy' ORDER BY ALL") == late_rows
    assert [site.read_sent(file) for file in (ALARM_FILE, SPIKE_FILE)] == sent
    invoices = [invoice["id"] for invoice in site.read_sent(INVOICE_FILE)]
    assert len(invoices) == len(set(invoices))
    assert site.run("lake", "doctor").stdout.startswith("all is well")


def test_correction_of_the_whole_year_is_refused_and_the_earliest_one_names_what_stays(site):
    command = "devices", "correct-readings", METERS[0], "--name", "energy", "--scale", "1000", "--to", "1h", "--from"
    earliest = site.run(*command, "400d", status=1).stderr.split()[-1]
    assert site.truth.today - day_of(datetime.fromisoformat(earliest)) in (29 * DAY, 30 * DAY, 31 * DAY)

    preview = site.run(*command, earliest, status=1).stdout
    assert {"invoices", "spikes", "hourly_counts", "daily_temperatures"} <= list_unchanged_tables(preview)
    assert "warning: this leaves a step in the counter energy" in preview


def test_preview_of_a_rename_lists_what_uses_the_old_name(site):
    command = "devices", "correct-readings", "--rename", "new"
    preview = site.run(*command, "*", "--name", "temperature", "--from", "10d", status=1).stdout
    for use in ("set '*' 'new.unit=°C'", "alarm 'too hot'", "dashboard 'Energy'", "daily_temperatures of job heat"):
        assert use in preview
    assert "'Works'" not in preview

    # Texts have no retention here, so all of them can be renamed.
    preview = site.run(*command, PRESS, "--name", "state", status=1).stdout
    assert f" {len(site.truth.select(PRESS, 'state')):,} " in preview
    assert "dashboard 'Works'" in preview
