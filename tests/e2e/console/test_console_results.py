"""Put a job's results on a dashboard in a real browser, and look at them as customers and on a wall display."""

import json
import time
from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pyarrow as pa
import pytest

from edgewater_server.alarms.tracking.table import ALARMS, SCHEMA
from edgewater_server.console.access.auth import Authenticator
from edgewater_server.console.dashboards import pacing
from edgewater_server.console.users import ConsoleUsers, set_password
from lake.commits import open_commits
from stream_jobs.engine.registration import register_job
from tests.e2e.console.plant import register, write_points
from tests.e2e.console.test_console_customers import PASSWORD, select_option, sign_in
from tests.e2e.console.test_console_dashboards import (
    IS_DRAWN,
    LAPTOP,
    PHONE,
    WALL,
    call,
    choose,
    create,
    list_texts,
    open_dashboard,
    open_editor,
    save,
)
from tests.e2e.console.test_console_states import click, wait_for_text
from tests.support.data.registered_jobs import build_job, refresh
from tests.support.fakes.fake_stack import _PARTS, FakeStack

ZONE = "Europe/Berlin"
HOURLY_KWH = {"oakfield": 4, "elmwood": 2}
PRICE = 0.25
HOURS_IN_MARCH = 31 * 24 - 1  # The clocks go forward.
COST = {"kind": "total", "title": "Cost", "stream": "costs", "reading": "cost", "adds_up": True}


def parse_time(text):
    return datetime.fromisoformat(text).replace(tzinfo=ZoneInfo(ZONE)).timestamp()


def set_clock(monkeypatch, text):
    """Move the clock of the console, which its pages follow."""
    offset_s = parse_time(text) - time.monotonic()
    monkeypatch.setattr(time, "time", lambda: time.monotonic() + offset_s)


@pytest.fixture
def stack(tmp_path, browser, monkeypatch):
    monkeypatch.setattr(pacing, "PAUSE_MAX_S", 2.0)
    set_clock(monkeypatch, "2025-04-02 23:30")
    # By that clock, the status files are older than this process, so its pid would pass for a reused one.
    monkeypatch.setattr("edgewater.system.processes.process_state._TOLERANCE_S", float("inf"))
    monkeypatch.setattr("edgewater.system.processes.process_state._is_before_init", lambda _: False)

    hours = range(int(parse_time("2025-02-27")), int(parse_time("2025-04-03")) + 1, 3600)
    for site, kwh in HOURLY_KWH.items():
        write_points(tmp_path, f"{site}-pump", "kwh", [(at, kwh) for at in hours])
        register(tmp_path, {f"{site}-pump": {"site": site, "cost.unit": "EUR"}})

    with open_commits(tmp_path / "lake") as commits:
        register_job(commits, build_job("energy", costs=f"SELECT device, ts, value * {PRICE} AS cost FROM readings"))
        register_job(commits, build_job("wear", "view", scores="SELECT device, ts, value / 5 AS score FROM readings"))
        refresh(commits, time.time_ns() // 1000)

    with FakeStack(tmp_path) as fake_stack:
        fake_stack.console.timezone = ZONE
        yield fake_stack
        # Unsaved changes would keep the next test from navigating.
        browser.value("window.confirm = () => true; $('#cancel')?.click()")


def start_panel(browser, kind, source, column):
    click(browser, "#add")
    choose(browser, "#panel-form", kind)
    wait_for_text(browser, "#source", source)
    select_option(browser, "#source", source)
    choose(browser, ".chips", column)


def list_totals(browser):
    return [float(text) for text in list_texts(browser, "[data-kind=total] .digits")]


def test_two_customers_land_on_their_own_cost_for_last_month(browser, stack):
    browser.open(f"{stack.url}/dashboard.html", width=LAPTOP[0], height=LAPTOP[1])
    browser.until("document.activeElement.id === 'name'")
    browser.ask("Input.insertText", text="Your bill")
    choose(browser, "#days", "Last month")
    start_panel(browser, "Total", "costs (job energy)", "cost")
    click(browser, "#panel-form .main")
    wait_for_text(browser, "#panel-form [role=alert]", "A total needs values that add up")
    click(browser, "#adds-up")
    wait_for_text(browser, ".preview", "EUR")
    click(browser, "#panel-form .main")

    start_panel(browser, "Chart", "costs (job energy)", "cost")
    click(browser, "#adds-up")
    choose(browser, "#panel-form", "Day")
    wait_for_text(browser, ".preview", "EUR")
    browser.picture(stack.directory / "form.png")
    click(browser, "#panel-form .main")

    click(browser, "#shared")
    wait_for_text(browser, "#shared-note", "rows of costs.")
    browser.picture(stack.directory / "editor.png")
    assert save(browser, stack)["range"] == "last_month"
    click(browser, "#share")
    wait_for_text(browser, "#sharing", "rows of costs.")

    only_sql = {"version": 5, "name": "Audit", "shared": True, "panels": [{"kind": "sql", "sql": "SELECT 1"}]}
    call(stack, "do/save-dashboard", {"dashboard": only_sql})
    for site in HOURLY_KWH:
        set_password(stack.directory, site, PASSWORD, devices=f"site={site}")
    stack.console.app.access = Authenticator(ConsoleUsers(stack.directory))

    for site, other, size in (("oakfield", "elmwood", LAPTOP), ("elmwood", "oakfield", PHONE)):
        sign_in(browser, stack, site)
        wait_for_text(browser, "h1", "Your bill")
        browser.open(f"{stack.url}/", width=size[0], height=size[1])
        browser.until(IS_DRAWN)
        wait_for_text(browser, "#span", "1 Mar")
        browser.picture(stack.directory / f"{site}.png")

        assert list_totals(browser) == [HOURS_IN_MARCH * HOURLY_KWH[site] * PRICE]
        assert list_texts(browser, "#controls [aria-pressed=true]") == ["Last month"]
        assert [word for word in (other, "costs", "NaN") if word in browser.value("document.body.innerHTML")] == []
        assert browser.errors == []

    click(browser, ".bottom-bar a")
    wait_for_text(browser, "#dashboards", "Your bill")


@pytest.mark.extended
def test_editing_on_a_phone_keeps_the_source_and_drops_the_keys_that_no_longer_apply(browser, stack):
    chart = {"kind": "chart", "stream": "costs", "readings": ["cost"], "adds_up": True, "every": "day"}
    dashboard = {"version": 6, "name": "Costs", "range": "this_month", "panels": [chart]}
    open_editor(browser, stack, call(stack, "do/save-dashboard", {"dashboard": dashboard})["id"], PHONE)
    assert browser.value("$('#range-menu').selectedOptions[0].text") == "This month"
    select_option(browser, "#range-menu", "8 h")

    click(browser, "#board .panel")
    choose(browser, "#arrange", "Edit")
    click(browser, "#adds-up")
    wait_for_text(browser, ".preview", "EUR")
    browser.picture(stack.directory / "phone-form.png")
    click(browser, "#panel-form .main")

    saved = save(browser, stack)
    assert (saved.get("range"), saved["last_s"]) == (None, 8 * 3600)
    assert [saved["panels"][0].get(key) for key in ("stream", "adds_up", "every")] == ["costs", None, None]


@pytest.mark.extended
def test_editor_offers_the_names_of_a_table_that_mixes_readings(browser, stack):
    write_points(stack.directory, "oakfield-pump", "heat", [(parse_time("2025-04-02 12:00"), 7)])
    with open_commits(stack.directory / "lake") as commits:
        register_job(commits, build_job("meters", "view", amounts="SELECT device, name, ts, value FROM readings"))

    browser.open(f"{stack.url}/dashboard.html", width=LAPTOP[0], height=LAPTOP[1])
    browser.until("document.activeElement.id === 'name'")
    browser.ask("Input.insertText", text="Heat")
    start_panel(browser, "Total", "amounts (job meters)", "value")
    click(browser, "#adds-up")
    wait_for_text(browser, ".preview", "several names")
    wait_for_text(browser, "#row-name", "heat")
    select_option(browser, "#row-name", "heat")
    browser.until("$('.preview .digits')?.textContent === '7'")

    click(browser, "#panel-form .main")
    assert save(browser, stack)["panels"][0]["name"] == "heat"


@pytest.mark.extended
def test_means_missing_rows_and_alarms_do_not_pass_for_something_else(browser, stack):
    since = datetime.fromtimestamp(time.time(), UTC)
    alarm = {"alarm": 1, "rule": "overload", "severity": "critical", "text": "[critical] too much", "state": "raised"}
    alarm |= {"device": "oakfield-pump", "reading": "kwh", "since": since, "changed_at": since}
    with open_commits(stack.directory / "lake") as commits:
        commits.write({ALARMS: pa.Table.from_pylist([alarm], SCHEMA)})
    bars = {"kind": "chart", "stream": "costs", "readings": ["cost"], "adds_up": True}
    dashboard = create(stack, bars, {"kind": "chart", "readings": ["kwh"]}, COST, {"kind": "alarms"})

    open_dashboard(browser, stack, f"{dashboard}&last={90 * 86_400}")
    assert list_texts(browser, ".legend .mean") == ["6 h mean"] * 2
    assert list_texts(browser, ".about .alarm") == []
    assert list_texts(browser, ".alarms a > bdi, .alarms strong") == ["too much"]

    # The first third of the range has no rows. Only grid lines and the mark on the axis cross it.
    painted_share = """(({ width, height }, context) => {
        const pixels = context.getImageData(width / 5, 0, width / 10, height).data;
        return pixels.filter((value, index) => index % 4 === 3 && value).length / (pixels.length / 4);
    })($('canvas'), $('canvas').getContext('2d'))"""
    assert 0 < browser.value(painted_share) < 0.25


@pytest.mark.extended
def test_wall_display_of_today_starts_again_at_midnight_in_the_zone_of_the_site(browser, stack, monkeypatch):
    for limit in ("PAUSE_MIN_S", "PAUSE_MAX_S"):
        monkeypatch.setattr(pacing, limit, 3600.0)  # No panel is due during the test.
    dashboard = {"version": 6, "name": "Today", "range": "today", "panels": [COST]}
    open_dashboard(browser, stack, call(stack, "do/save-dashboard", {"dashboard": dashboard})["id"] + "&wall", WALL)
    assert list_totals(browser) == [12, 24]

    set_clock(monkeypatch, "2025-04-03 00:01")
    browser.until("$('.digits').textContent < 12 && /^3 Apr/.test($('#span').lastChild.data)")
    assert list_totals(browser) == [0.5, 1]


@pytest.mark.extended
def test_failing_job_marks_only_the_panels_that_read_its_results(browser, stack, monkeypatch):
    table = {"table": "costs", "job": "energy", "job_id": "energy", "kind": "stored", "problem": "no tariff"}
    table |= {"refresh": "", "queries_see": "", "notes": ""}
    monkeypatch.setitem(_PARTS["worker"], "tables", [table])
    stack.write()
    own = [COST, {"kind": "sql", "title": "Bill", "sql": "SELECT sum(cost) FROM costs"}]
    unrelated = [
        {"kind": "gauge", "stream": "scores", "reading": "score"},
        {"kind": "sql", "sql": "SELECT count(*) FROM readings"},
    ]

    open_dashboard(browser, stack, create(stack, *own, *unrelated) + "&wall", WALL)
    wait_for_text(browser, "#stale", "no tariff")
    browser.picture(stack.directory / "wall.png")
    assert list_texts(browser, "#freshness") == ["Partly delayed"]
    assert ["Not live" in text for text in list_texts(browser, ".panel header")] == [True, True, False, False]

    open_dashboard(browser, stack, create(stack, *unrelated) + "&wall", WALL)
    wait_for_text(browser, "#freshness", "Live")


@pytest.mark.extended
def test_add_button_can_be_reached_below_a_long_query(browser, stack):
    query = "SELECT 0" + ",\n1" * 40
    for width, height in (LAPTOP, (1280, 500), PHONE):
        browser.open(f"{stack.url}/dashboard.html", width=width, height=height)
        click(browser, "#add")
        choose(browser, "#panel-form", "SQL")
        browser.until("$('#panel-form textarea') !== null")
        browser.value(f"typeInto('#panel-form textarea', {json.dumps(query)})")

        browser.value("$('#panel-form .main').scrollIntoView()")
        assert browser.value("$('#panel-form .main').getBoundingClientRect().bottom") <= height
