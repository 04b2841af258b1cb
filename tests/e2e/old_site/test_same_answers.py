"""Ask the old site the same questions in every way. Each answer agrees with the truth, or says what it lacks."""

import csv
import io
import json
from collections import defaultdict
from datetime import datetime

import httpx2
import psycopg
import pytest
from python_calamine import CalamineWorkbook

import lake
from tests.support.cases import extended_except
from tests.support.old_site.project import CUSTOMERS, EDITOR, PASSWORD, VIEWER
from tests.support.old_site.truth import (
    BOILER,
    DAY,
    HOUR,
    INVERTER,
    METERS,
    PRESS,
    REPLACEMENT_AGE,
    YIELDS,
    ZONE,
    day_of,
    start_of,
    summarize,
)
from tests.support.ports import free_port
from tests.support.processes import Product, edgewater
from tests.support.required import requires
from tests.support.services.browser import Browser, wait_for_download
from tests.support.wait import DEADLINE_S, until

FIGURES = {
    "readings": ("ts", "count(*), sum(value), min(value), max(value)"),
    "readings_1m": ("minute", "sum(count), sum(sum), min(min), max(max)"),
    "readings_1h": ("hour", "sum(count), sum(sum), min(min), max(max)"),
}


class Ways:
    """The site with its console. Each `ask_` method returns a query's rows, and its note if the way has notes."""

    def __init__(self, site, url, postgres_port):
        self.site, self.url, self._postgres_port = site, url, postgres_port
        self.pages = {}

    def get_page(self, user):
        if user not in self.pages:
            self.pages[user] = httpx2.Client(base_url=self.url, timeout=DEADLINE_S, trust_env=False)
            self.pages[user].post("/api/session", json={"name": user, "password": PASSWORD}).raise_for_status()
        return self.pages[user]

    def get(self, user, route, period, **params):
        start, end = period
        params |= {"from": start.timestamp(), "to": end.timestamp()}
        return self.get_page(user).get(f"/api/{route}", params=params).raise_for_status()

    def run_remotely(self, sql, *options):
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("EDGEWATER_PASSWORD", PASSWORD)
            return self.site.run("query", sql, "--dir", self.url, "--user", VIEWER, "--timezone", ZONE.key, *options)

    def ask_command(self, sql):
        done = self.site.run("query", sql, "--format", "csv")
        return read_csv(done.stdout)[1:], done.stderr

    def ask_remote_command(self, sql):
        done = self.run_remotely(sql, "--format", "json")
        return [json.loads(line).values() for line in done.stdout.splitlines()], done.stderr

    def ask_python(self, sql):
        with lake.open(self.site.data, timezone=ZONE.key) as opened:
            result = opened.query(sql)
        return [row.values() for row in result.dicts()], result.note

    def ask_remote_python(self, sql):
        result = lake.open(self.url, timezone=ZONE.key, user=VIEWER, password=PASSWORD).query(sql)
        return [row.values() for row in result.dicts()], result.note

    def ask_postgres(self, sql):
        notes = []
        address = {"host": "127.0.0.1", "port": self._postgres_port, "dbname": "memory"}
        with psycopg.connect(**address, user=VIEWER, password=PASSWORD, autocommit=True) as connection:
            connection.add_notice_handler(lambda notice: notes.append(notice.message_primary))
            connection.execute(f"SET TIME ZONE '{ZONE.key}'")
            return connection.execute(sql).fetchall(), " ".join(notes)

    def ask_page(self, sql):
        answer = self.get_page(VIEWER).post("/api/ask", json={"sql": sql}).raise_for_status().json()
        return answer["rows"], answer.get("note", "")

    def ask_panel(self, sql):
        dashboard = {"version": 5, "name": "Question", "panels": [{"kind": "sql", "sql": sql}]}
        answer = self.get_page(EDITOR).post("/api/dashboard-preview", json={"dashboard": dashboard})
        (panel,) = answer.raise_for_status().json()["panels"]
        return panel["rows"], panel["note"]

    def ask_csv(self, sql):
        return read_csv(self.get_page(VIEWER).post("/api/csv", json={"sql": sql}).raise_for_status().text)[1:], None

    def ask_workbook(self, sql):
        answer = self.get_page(VIEWER).post("/api/xlsx", json={"sql": sql}).raise_for_status()
        return read_workbook(answer.content)[1:], None


WITH_NOTES = ("command", "remote_command", "python", "remote_python", "postgres", "page", "panel")
ALL_WAYS = (*WITH_NOTES, "csv", "workbook")


@pytest.fixture(scope="module")
def ways(site, tmp_path_factory):
    folder = tmp_path_factory.mktemp("ways")
    served = site.copy_to(folder / "project")
    port, postgres_port = free_port(), free_port()
    options = ("--dir", served.data, "--config", served.folder / "edgewater.toml", "--port", str(port))
    command = edgewater("console", *options, "--postgres-port", str(postgres_port))
    with Product(folder, "console", command) as console:
        until(lambda: "Ctrl-C" in console.stderr_path.read_text() or not console.alive, what="the console")
        assert console.alive, console.tail()
        ways = Ways(served, f"http://127.0.0.1:{port}", postgres_port)
        yield ways
        for page in ways.pages.values():
            page.close()


def read_csv(text):
    return list(csv.reader(io.StringIO(text.lstrip("\ufeff"))))


def read_workbook(content):
    return (
        CalamineWorkbook.from_filelike(io.BytesIO(content)).get_sheet_by_index(0, load_merged_cells=False).to_python()
    )


def parse_cell(cell):
    try:
        return float(cell)
    except ValueError:
        return cell


def ask(ways, way, sql):
    """Return the sorted rows with all numbers as floats, and the note."""
    rows, note = getattr(ways, f"ask_{way}")(sql)
    return sorted(tuple(map(parse_cell, row)) for row in rows), note


def keep_all_digits(way, sql):
    """Tables on pages show ten digits of a number, and a sum of the inverter's totals has more. Texts stay whole."""
    return f"SELECT COLUMNS(*)::VARCHAR FROM ({sql})" if way in ("page", "panel") else sql


def find_period(truth, name):
    """Return the start and the end of some whole days of the site."""
    today = truth.today
    this_month = today.replace(day=1)
    past_days = (today - age * DAY for age in range(2, 399))
    odd_days = [day for day in past_days if start_of(day + DAY) - start_of(day) != DAY]
    first, following = {
        "yesterday": (today - DAY, today),
        "last month": ((this_month - DAY).replace(day=1), this_month),
        "end of the readings": (today - 45 * DAY, today - 15 * DAY),
        "end of the minutes": (today - 250 * DAY, today - 100 * DAY),
        "last change of the clocks": (odd_days[0], odd_days[0] + DAY),
        "earlier change of the clocks": (odd_days[1], odd_days[1] + DAY),
    }[name]
    return start_of(first), start_of(following)


def select_figures(table, period):
    time, figures = FIGURES[table]
    first, following = map(day_of, period)
    where = f"{time}::DATE >= DATE '{first}' AND {time}::DATE < DATE '{following}'"
    return f"SELECT device, name, {figures} FROM {table} WHERE {where} GROUP BY ALL"


def compute_figures(truth, period, devices=None):
    numbers = [row for row in truth.numbers(start=period[0], end=period[1]) if row.device in (devices or truth.devices)]
    return sorted((*key, *figures) for key, figures in summarize(numbers, lambda row: row[:2]).items())


@pytest.mark.parametrize("way", ALL_WAYS)
@pytest.mark.parametrize(
    ("table", "period_name"),
    [
        ("readings", "yesterday"),
        pytest.param("readings_1m", "last month", marks=pytest.mark.extended),
        pytest.param("readings_1h", "earlier change of the clocks", marks=pytest.mark.extended),
    ],
)
def test_figures_of_a_period_are_true(ways, way, table, period_name):
    period = find_period(ways.site.truth, period_name)
    rows, note = ask(ways, way, keep_all_digits(way, select_figures(table, period)))
    assert rows == compute_figures(ways.site.truth, period)
    assert not note


@pytest.mark.parametrize("way", WITH_NOTES)
def test_readings_across_their_retention_say_from_when_they_are_true(ways, way):
    truth = ways.site.truth
    start, end = find_period(truth, "end of the readings")
    sql = f"SELECT ts::DATE::VARCHAR, sum(value) FROM readings WHERE ts >= '{start}' AND ts < '{end}' GROUP BY ALL"
    rows, note = ask(ways, way, keep_all_digits(way, sql))

    assert "readings_1m still covers that time" in note
    complete_from = datetime.fromisoformat(note.partition("Rows of readings before ")[2][:22])
    first_day = day_of(complete_from) + DAY
    days = summarize(truth.numbers(start=start_of(first_day), end=end), lambda row: str(day_of(row.ts)))
    assert len(days) >= 13
    assert [row for row in rows if row[0] >= str(first_day)] == sorted((day, days[day].sum) for day in days)


@pytest.mark.parametrize("way", extended_except(ALL_WAYS, "python"))
def test_stored_table_of_a_job_is_true_for_months_without_readings(ways, way):
    truth = ways.site.truth
    sql = (
        "SELECT device, strftime(day, 'month %Y-%m'), sum(count), sum(sum), min(min), max(max) FROM daily_temperatures"
    )
    rows, note = ask(ways, way, f"{sql} WHERE day >= DATE '{day_of(truth.start)}' GROUP BY ALL")

    months = summarize(truth.numbers(name="temperature"), lambda row: (row.device, f"month {day_of(row.ts):%Y-%m}"))
    assert rows == sorted((*key, *figures) for key, figures in months.items())
    assert not note


@pytest.mark.parametrize("way", extended_except(ALL_WAYS, "postgres"))
def test_latest_values_are_true(ways, way):
    truth = ways.site.truth
    rows, _ = ask(ways, way, "SELECT device, name, coalesce(text, value::VARCHAR) FROM latest WHERE device != 'cellar'")
    assert rows == sorted((*key, row.value) for key, row in truth.latest().items() if row.device != "cellar")


def test_table_in_a_terminal_has_the_same_units_locally_and_remotely(ways):
    sql = f"SELECT device, max(value) AS temperature FROM readings WHERE device = '{BOILER}' GROUP BY ALL"
    output = ways.run_remotely(sql).stdout
    assert output == ways.site.run("query", sql).stdout
    assert "temperature (°C)" in output


PERIODS = [
    "yesterday",
    "last month",
    "end of the readings",
    "end of the minutes",
    "last change of the clocks",
    "earlier change of the clocks",
]


@pytest.mark.parametrize("suffix", ["csv", "xlsx"])
@pytest.mark.parametrize("period_name", extended_except(PERIODS, "end of the minutes"))
def test_customers_download_counts_each_of_their_numbers_once(ways, period_name, suffix):
    period = find_period(ways.site.truth, period_name)
    answer = ways.get("oak", "download", period, format=suffix)
    header, *lines = read_csv(answer.text) if suffix == "csv" else read_workbook(answer.content)

    parts = defaultdict(list)
    for row in (dict(zip(header, line, strict=True)) for line in lines):
        count, mean = float(row.get("count") or 1), float(row["value"])
        extremes = (float(row[key]) if row.get("period") else mean for key in ("min", "max"))
        parts[row["device"], row["name"]].append((count, count * mean, *extremes))
    figures = [(*key, *merge_figures(rows)) for key, rows in sorted(parts.items())]

    assert figures == compute_figures(ways.site.truth, period, CUSTOMERS["oak"])
    assert ("period" in header) == ("edgewater-note" in answer.headers)


def merge_figures(rows):
    counts, sums, lows, highs = zip(*rows, strict=True)
    return sum(counts), sum(sums), min(lows), max(highs)


@pytest.mark.parametrize("period_name", extended_except(PERIODS, "yesterday", "end of the minutes"))
def test_customers_dashboard_has_their_true_figures_or_says_what_is_unknown(ways, period_name):
    truth = ways.site.truth
    period = find_period(truth, period_name)
    answer = ways.get("elm", "dashboard-data", period, id=ways.site.dashboards["Energy"]).json()
    totals, _, temperatures, values, alarms = answer["panels"]
    meter, room = CUSTOMERS["elm"]

    (line,) = temperatures["lines"]
    figures = merge_figures(zip(*(line[key] for key in ("count", "sum", "min", "max")), strict=True))
    assert [(line["device"], line["name"], *figures)] == compute_figures(truth, period, [room])
    current = [(item["device"], item["value"]) for item in values["values"]]
    assert current == [(room, truth.latest()[room, "temperature"].value)]
    assert [alarm["rule"] for alarm in alarms["alarms"]] == ["too cold"]

    (total,) = totals["values"]
    assert total["device"] == meter
    if "the use of counters and the states are unknown" in answer["note"]:
        assert period[0] < truth.end - 120 * DAY
        assert total["use"]["unknown_s"] > 0
    else:
        assert total["use"]["total"] == pytest.approx(truth.increase(meter, "energy", *period))


@pytest.mark.parametrize("user", extended_except([VIEWER, "oak"], "oak"))
@pytest.mark.parametrize("period_name", ["yesterday", "last month", "end of the readings"])
def test_panels_of_declared_counters_have_the_true_yields_despite_glitches(ways, period_name, user):
    truth = ways.site.truth
    start, end = period = find_period(truth, period_name)
    chart, *totals = ways.get(user, "dashboard-data", period, id=ways.site.dashboards["Solar"]).json()["panels"]
    expected = [truth.daily_yields[day] for day in truth.daily_yields if start <= start_of(day) < end]

    assert sorted(counter["name"] for counter in chart["counters"]) == sorted(YIELDS)
    for counter in chart["counters"]:
        assert [bar["use"] for bar in counter["bars"]] == pytest.approx(expected), counter["name"]
        assert not any(bar["is_guessed"] for bar in counter["bars"])

    has_replacement = start <= start_of(truth.today - REPLACEMENT_AGE * DAY) <= end
    # Shortly after midnight, no reading has followed the end of yesterday yet.
    unreported_s = max(0, (end - truth.series[INVERTER, "yield_total"][-1].ts).total_seconds())
    for restarts, panel in zip(YIELDS.values(), totals, strict=True):
        (item,) = panel["values"]
        assert (item["device"], item["use"]["total"]) == (INVERTER, pytest.approx(sum(expected)))
        if has_replacement and restarts == "never":
            assert item["use"]["unknown_s"] > unreported_s
        else:
            assert item["use"]["unknown_s"] == unreported_s


def test_other_customer_sees_nothing_of_the_declared_counters(ways):
    period = find_period(ways.site.truth, "last month")
    ways.get("oak", "dashboard-data", period, id=ways.site.dashboards["Solar"])
    chart, *totals = ways.get("elm", "dashboard-data", period, id=ways.site.dashboards["Solar"]).json()["panels"]
    assert not chart.get("counters")
    assert [panel["values"] for panel in totals] == [[], []]


def test_pages_show_a_customer_what_has_expired(ways, tmp_path):
    requires("chromium")
    start, end = find_period(ways.site.truth, "end of the minutes")
    period = f"from={start.timestamp():.0f}&to={end.timestamp():.0f}"
    with Browser(tmp_path) as browser:
        for name, value in ways.get_page("oak").cookies.items():
            browser.ask("Network.setCookie", name=name, value=value, url=ways.url)
        browser.ask("Browser.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))

        for page in (f"charts.html?d={BOILER}&r=temperature", f"device.html?id={BOILER}"):
            browser.open(f"{ways.url}/{page}&{period}", width=1200, height=800)
            browser.until("document.body.innerText.includes('only whole hours are left')")

        browser.value("$('#download').click()")
        browser.until("$('#downloading .main') !== null")
        browser.value("$('#downloading .main').click()")
        browser.until("$('#downloading').innerText.includes('each value is the mean of one minute or hour')")
        browser.picture(tmp_path / "download.png")
        assert wait_for_download(tmp_path, "*.xlsx").name == f"readings-{day_of(start)}-partly-expired.xlsx"
        assert browser.errors == []


@pytest.mark.parametrize("period_name", ["yesterday", "end of the readings"])
def test_use_and_states_are_the_same_in_panels_and_in_sql(ways, period_name):
    truth = ways.site.truth
    start, end = period = find_period(truth, period_name)
    states, parts, _ = ways.get(VIEWER, "dashboard-data", period, id=ways.site.dashboards["Works"]).json()["panels"]

    hours = {state: seconds / HOUR.seconds for state, seconds in states["values"][0]["history"]["durations"]}
    assert hours == pytest.approx(dict(truth.hours_in_states(start, end)))
    assert parts["values"][0]["use"]["total"] == pytest.approx(truth.increase(PRESS, "parts", start, end))

    days = f"day >= DATE '{day_of(start)}' AND day < DATE '{day_of(end)}'"
    rows, note = ask(ways, "postgres", f"SELECT device, sum(kwh) FROM energy_by_day WHERE {days} GROUP BY ALL")
    rounding = 0.0005 * ((end - start) / DAY + 1)
    uses = [pytest.approx(truth.increase(meter, "energy", start, end), abs=rounding) for meter in METERS]
    assert (rows, note) == (list(zip(METERS, uses, strict=True)), "")
