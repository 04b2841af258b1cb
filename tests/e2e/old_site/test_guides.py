"""The queries and recipes of the manual, taken from its pages, give true answers on the old site."""

import json
import re
import shlex
from datetime import date, timedelta

import pytest

from tests.support.old_site.project import RETENTION, read_guide_file
from tests.support.old_site.truth import (
    BOILER,
    DAY,
    HOUR,
    METERS,
    ZONE,
    day_of,
    round_down,
    start_of,
    summarize,
)
from tests.support.pages import blocks_of
from tests.support.processes import ROOT

GUIDES = ("README.md", "docs/query.md", "docs/registry.md", "docs/recipes/shifts.md", "docs/reference/sql.md")


def list_queries(page):
    """Return the SQL of a page's `edgewater query` commands."""
    blocks = blocks_of((ROOT / page).read_text("utf-8"))
    commands = [shlex.split(command) for block in blocks for command, status in block.commands() if status == 0]
    queries = [words for words in commands if words[:2] == ["edgewater", "query"]]
    return [word for words in queries for word in words if word.startswith(("SELECT ", "FROM "))]


def find_query(page, part):
    return next(sql for sql in list_queries(page) if part in sql)


def find_block(page, part):
    return next(block.text for block in blocks_of((ROOT / page).read_text("utf-8")) if part in block.text)


@pytest.mark.parametrize("page", GUIDES)
def test_every_query_of_the_page_runs(site, page):
    counts = [site.query(f"SELECT count(*) FROM ({sql})")[0][0] for sql in dict.fromkeys(list_queries(page))]
    assert any(counts)


def test_view_of_the_readme_has_the_means_of_the_rows_that_are_kept(site):
    since = round_down(site.truth.end - RETENTION["readings"], HOUR) + HOUR
    quarter = timedelta(minutes=15)
    groups = summarize(site.truth.numbers(start=since), lambda row: (row.device, row.name, round_down(row.ts, quarter)))

    rows = site.query(f"{find_query('README.md', 'heat_means')} WHERE ts >= ? ORDER BY ALL", [since])
    assert rows == sorted((*key, summary.sum / summary.count) for key, summary in groups.items())


def test_daily_means_from_the_hourly_rollup_cover_the_whole_history(site):
    days = summarize(site.truth.select(name="temperature"), lambda row: (day_of(row.ts), row.device))
    expected = sorted((*key, summary.sum / summary.count, summary.max) for key, summary in days.items())
    assert site.query(find_query("docs/query.md", "readings_1h")) == expected


def test_wide_has_a_column_for_the_temperature_of_the_boiler(site):
    since = site.truth.end - 20 * DAY
    sql = f"SELECT ts, temperature FROM ({find_query('docs/query.md', 'boiler-1')}) WHERE ts >= ? ORDER BY ts"
    assert site.query(sql, [since]) == [(row.ts, row.value) for row in site.truth.select(BOILER, start=since)]


def test_registry_gives_each_site_its_unit_and_its_highest_value(site):
    highest = {row[:2]: row[2] for row in site.query(find_query("docs/registry.md", "device_readings"))}
    assert [highest["oak", "kWh"], highest["elm", "kWh"]] == [
        site.truth.select(meter, "energy")[-1].value for meter in METERS
    ]


def test_panel_of_the_console_guide_has_the_peaks_of_a_month_whose_readings_have_expired(site):
    start = start_of(site.truth.today - 90 * DAY)
    end = start_of(site.truth.today - 60 * DAY)
    variables = {"step": "INTERVAL 1 DAY", "from": f"'{start}'", "to": f"'{end}'", "devices": f"['{BOILER}']"}
    sql = re.sub(r"\$(\w+)", lambda match: variables[match[1]], read_guide_file("console.md", "panel.sql"))

    days = summarize(site.truth.select(BOILER, start=start, end=end), lambda row: start_of(day_of(row.ts)))
    assert site.query(sql) == [(day, BOILER, summary.max) for day, summary in days.items()]


def test_daily_report_has_yesterday(site):
    sql = re.search(r'SQL = """(.*?)"""', read_guide_file("recipes/daily-report.md", "report.py"), re.DOTALL)[1]
    output = site.run("query", sql, "--timezone", ZONE.key, "--format", "json").stdout
    rows = [json.loads(line) for line in output.splitlines()]

    day = date.fromisoformat(rows[0]["day"])
    assert day in (site.truth.today - DAY, site.truth.today)  # Midnight may have passed since the site was built.
    series = summarize(site.truth.numbers(start=start_of(day), end=start_of(day + DAY)), lambda row: row[:2])
    expected = sorted((*key, summary.min, summary.sum / summary.count, summary.max) for key, summary in series.items())
    assert [tuple(row.values())[1:] for row in rows] == expected


def test_energy_of_every_shift_is_what_the_meters_counted(site):
    sql = find_query("docs/recipes/shifts.md", "energy_by_shift").replace("SELECT", "SELECT device,")
    rows = site.query(sql)
    assert len(rows) >= 3 * len(METERS) * (site.truth.end - site.truth.start).days

    for meter, start, kwh, _ in rows:
        local_start = start.astimezone(ZONE)
        end = local_start + 8 * HOUR  # This counts by the clock on the wall.
        assert local_start.hour in (6, 14, 22)
        assert kwh == pytest.approx(site.truth.increase(meter, "energy", start, end), abs=0.001)


def test_power_recipe_weights_the_values_by_their_time(site):
    day = site.truth.today - 3 * DAY
    sql = find_block("docs/recipes/shifts.md", "time_weighted_avg").replace("'power'", "'signal'")
    rows = site.query(sql.replace("2026-03-01", str(day)))

    start, end = start_of(day), start_of(day + DAY)
    readings = site.truth.select(name="signal", start=start - site.truth.interval, end=end)
    held = [(row.value, min(row.ts + site.truth.interval, end) - max(row.ts, start)) for row in readings]
    assert {row[1]: row[2] for row in rows}[start] == pytest.approx(sum(value * (time / HOUR) for value, time in held))
