"""The dashboards of docs/recipes/shifts.md, set up as that page says, show the truth of the old site."""

import json
import re
from contextlib import contextmanager
from datetime import UTC, datetime, time, timedelta

import httpx2
import pytest

from tests.support.old_site.project import PASSWORD, VIEWER, read_guide_file
from tests.support.old_site.truth import DAY, HOUR, METERS, PRESS, ZONE, day_of, start_of
from tests.support.ports import free_port
from tests.support.processes import Product, edgewater
from tests.support.required import requires
from tests.support.services.browser import Browser
from tests.support.wait import DEADLINE_S, until

PAGE = "recipes/shifts.md"
ROUNDING = 0.00501
"""Costs and the OEE report have two decimals."""


def build_oee_dashboard():
    report = read_guide_file(PAGE, "oee.sql").replace("ORDER BY", "AND device IN $devices ORDER BY")
    report = report.replace("'2026-10-24 14:00'", "$from").replace("'2026-10-25 14:00'", "$to")
    panels = [
        {"kind": "sql", "title": "OEE", "sql": report},
        {"kind": "sql", "title": "Downtime", "sql": read_guide_file(PAGE, "downtime.sql"), "show": "bars"},
    ]
    return {"version": 2, "name": "OEE", "panels": panels}


class Console:
    def __init__(self, site, url):
        self.url = url
        self.dashboards = dict(site.query("SELECT name, id FROM edgewater_dashboards"))

    @contextmanager
    def sign_in(self, user):
        with httpx2.Client(base_url=self.url, timeout=DEADLINE_S, trust_env=False) as client:
            client.post("/api/session", json={"name": user, "password": PASSWORD}).raise_for_status()
            yield client

    def read_panels(self, user, dashboard, start, end):
        params = {"id": self.dashboards[dashboard], "from": start.timestamp(), "to": end.timestamp()}
        with self.sign_in(user) as client:
            return client.get("/api/dashboard-data", params=params).raise_for_status().json()["panels"]

    def show(self, browser, user, dashboard, width):
        with self.sign_in(user) as client:
            for name, value in client.cookies.items():
                browser.ask("Network.setCookie", name=name, value=value, url=self.url)
        browser.open(f"{self.url}/dashboard.html?id={self.dashboards[dashboard]}", width=width, height=900)


@pytest.fixture(scope="module")
def console(site, tmp_path_factory):
    folder = tmp_path_factory.mktemp("recipes")
    served = site.copy_to(folder / "project")
    served.run("devices", "set", "*", "cost.unit=€")
    (folder / "costs.json").write_text(read_guide_file(PAGE, "costs.json"), "utf-8")
    (folder / "oee.json").write_text(json.dumps(build_oee_dashboard()), "utf-8")
    served.run("dashboards", "import", folder)

    port = free_port()
    options = ("--dir", served.data, "--config", served.folder / "edgewater.toml", "--port", str(port))
    with Product(folder, "console", edgewater("console", *options)) as product:
        until(lambda: "Ctrl-C" in product.stderr_path.read_text() or not product.alive, what="the console")
        assert product.alive, product.tail()
        yield Console(served, f"http://127.0.0.1:{port}")


def find_month(day):
    first = day.replace(day=1)
    return start_of(first), start_of((first + 31 * DAY).replace(day=1))


def find_last_month():
    return find_month(day_of(datetime.now(UTC)).replace(day=1) - DAY)


def list_clock_changes(truth):
    """Return the first two days that do not have 24 hours, apart from the site's first week."""
    days = (day_of(truth.start) + number * DAY for number in range(7, 390))
    return [day for day in days if start_of(day + DAY) - start_of(day) != DAY][:2]


def test_cost_of_every_day_follows_the_tariff_of_its_date(site):
    rows = site.query("SELECT device, ts::DATE, sum(cost) FROM cost_by_hour GROUP BY ALL")
    days = {(row.device, day_of(row.ts)) for row in site.truth.select(name="energy")}
    expected = {(meter, day): site.truth.compute_cost(meter, start_of(day), start_of(day + DAY)) for meter, day in days}
    assert {(meter, day): cost for meter, day, cost in rows} == pytest.approx(expected)


def test_costs_dashboard_is_right_for_an_expired_month(site, console):
    truth = site.truth
    month = find_month(truth.today - 200 * DAY)
    cost = pytest.approx(truth.compute_cost(METERS[0], *month))
    cop = pytest.approx(truth.increase(METERS[0], "heat", *month) / truth.increase(METERS[0], "energy", *month))

    totals, ratios, chart = console.read_panels("oak", "Costs", *month)
    assert [(item["device"], item["use"]["total"]) for item in totals["values"]] == [(METERS[0], cost)]
    assert [(item["device"], item["value"]) for item in ratios["values"]] == [(METERS[0], cop)]
    assert [sum(bar["use"] for bar in counter["bars"]) for counter in chart["counters"]] == [cost]

    # The other customer has no heat meter.
    assert console.read_panels("elm", "Costs", *month)[1]["values"] == []


@pytest.mark.extended
def test_two_customers_see_their_own_cost_for_last_month(site, console, tmp_path):
    requires("chromium")
    with Browser(tmp_path) as browser:
        for customer, meter, width in (("oak", METERS[0], 1280), ("elm", METERS[1], 390)):
            month = find_last_month()
            console.show(browser, customer, "Costs", width)
            browser.until(
                "document.querySelector('canvas') && document.querySelector('.values')?.innerText.includes('€')"
            )
            browser.picture(tmp_path / f"{customer}.png")

            text = browser.value("document.querySelector('.values').innerText")
            (amount,) = re.findall(r"([\d.]+)\s*€", text)
            # A month may have ended while the page was loading.
            costs = [site.truth.compute_cost(meter, *period) for period in (month, find_last_month())]
            assert float(amount) in [pytest.approx(cost, abs=ROUNDING) for cost in costs]

            page = browser.value("document.body.innerHTML")
            assert [device for device in METERS if device.partition("~")[2] in page] == [meter]
            assert browser.value("document.documentElement.scrollWidth") <= width
            assert browser.errors == []


@pytest.mark.parametrize("change", [0, 1])
def test_oee_panel_has_whole_shifts_around_a_change_of_the_clocks(site, console, change):
    truth = site.truth
    day = list_clock_changes(truth)[change]
    # The range cuts the early shift, and ends just after the night shift has begun.
    start, end = (datetime.combine(day - DAY, moment, ZONE) for moment in (time(10, 50), time(22, 10)))
    report, _ = console.read_panels(VIEWER, "OEE", start, end)
    assert [row[:2] for row in report["rows"]] == [[PRESS, f"{day - DAY} {hour:02}:00"] for hour in (22, 14, 6)]

    for _, shift, *cells in report["rows"]:
        local_start = datetime.fromisoformat(shift).replace(tzinfo=ZONE)
        period = local_start.astimezone(UTC), (local_start + 8 * HOUR).astimezone(UTC)
        hours = truth.hours_in_states(*period)
        planned_h = hours["RUN"] + hours["FAULT"]
        made = truth.increase(PRESS, "parts", *period)
        good = made - truth.increase(PRESS, "rejects", *period)

        fractions = [(good, 120 * planned_h), (hours["RUN"], planned_h), (made, 120 * hours["RUN"]), (good, made)]
        expected = [part / whole if whole else None for part, whole in fractions]
        assert [float(cell) if cell else None for cell in cells] == pytest.approx(expected, abs=ROUNDING)


def test_downtime_panel_has_the_faults_of_its_range(site, console):
    period = site.truth.end - timedelta(days=60, minutes=17), site.truth.end
    _, downtime = console.read_panels(VIEWER, "OEE", *period)
    ((device, reason, minutes),) = downtime["rows"]

    assert (device, reason) == (PRESS, "FAULT")
    assert float(minutes) == pytest.approx(60 * site.truth.hours_in_states(*period)["FAULT"], abs=0.501)


@pytest.mark.extended
def test_oee_dashboard_fits_a_desktop_and_a_phone(console, tmp_path):
    requires("chromium")
    with Browser(tmp_path) as browser:
        for width in (1280, 390):
            console.show(browser, VIEWER, "OEE", width)
            browser.until("document.querySelector('tbody tr') && document.body.innerText.match(/FAULT|No rows/)")
            browser.picture(tmp_path / f"oee-{width}.png")

            assert browser.value("document.documentElement.scrollWidth") <= width
            assert browser.errors == []
