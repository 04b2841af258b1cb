"""Test in a real browser that what the console shows is true: marks, delays, ages, digits, days, and slow panels."""

import time
from datetime import UTC, datetime, timedelta
from threading import Event
from zoneinfo import ZoneInfo

import pyarrow as pa
import pytest

from edgewater import Job
from edgewater.status.ingest import MappingStatus
from edgewater.status.services import AlarmsStatus
from edgewater.status.status_file import StatusFile
from edgewater_server.alarms.tracking.table import ALARMS, SCHEMA
from edgewater_server.console.dashboards import pacing, panels
from lake.commits import open_commits
from stream_jobs.engine.registration import register_job
from tests.e2e.console.plant import register, write_points
from tests.e2e.console.test_console_dashboards import (
    LAPTOP,
    PHONE,
    WALL,
    choose,
    create,
    list_texts,
    open_dashboard,
    value_panel,
)
from tests.e2e.console.test_console_states import click, wait_for_text
from tests.support.fakes.fake_controller import install_fake_controller
from tests.support.fakes.fake_stack import FakeStack
from tests.support.wait import DEADLINE_S

CHART = {"kind": "chart", "readings": ["temperature"], "width": 12}
START_S = 1_772_323_200  # 2026-03-01 00:00 UTC


@pytest.fixture
def stack(tmp_path, browser, monkeypatch):
    monkeypatch.setattr(pacing, "PAUSE_MAX_S", 0.2)
    write_points(tmp_path, "oven", "temperature", [(time.time() - 1, 111)])
    with FakeStack(tmp_path) as fake_stack:
        fake_stack.devices = [fake_stack.device("oven")]
        yield fake_stack
        browser.open("about:blank", width=LAPTOP[0], height=LAPTOP[1])


def open_page(browser, stack, page):
    browser.open(f"{stack.url}/{page}", width=LAPTOP[0], height=LAPTOP[1])


def test_every_reading_leaves_a_mark_beside_dense_ones_and_gaps_stay_empty(browser, stack):
    dense = [(START_S + second, 20 + second % 2) for second in range(3600)]
    burst = [(START_S + 600 + second, 50) for second in range(120)]
    lone_s = [5, 1500, 2400, 3595]
    write_points(stack.directory, "a", "temperature", dense)
    write_points(stack.directory, "b", "temperature", [*burst, *((START_S + at, 60) for at in lone_s)])
    write_points(stack.directory, "c", "temperature", [(START_S + at, 80) for at in range(0, 3600, 300)])
    span = f"from={START_S}&to={START_S + 3600}"
    lines = "&".join(f"d={device}&r=temperature" for device in "abc")
    for page in (f"dashboard.html?id={create(stack, CHART)}&{span}", f"charts.html?{lines}&{span}"):
        open_page(browser, stack, page)
        browser.until("$('canvas')?.labels?.length > 0")
        for line, marked_s, empty_s in (("line-2", [*lone_s, 660], [300, 1100, 2000]), ("line-3", [0, 900, 3300], [])):
            shares = [at / 3600 for at in [*marked_s, *empty_s]]
            marks = browser.value(f"findMarks('main', '{line}', {shares})")
            assert marks == [True] * len(marked_s) + [False] * len(empty_s), (page, line)


def test_wall_is_live_only_while_services_and_its_own_devices_are_current(browser, stack):
    stack.devices.append(stack.device("elsewhere", silent=True))
    meters = {"mapping": "meters", "message_problems": {"time": "cannot read the time '09.01.2027 10:48:03'"}}
    stack.others["mapping"] = MappingStatus(ready=True, mappings=[meters])
    stack.write()
    assert any("09.01.2027" in problem for problem in stack.watch.get_status()["problems"])
    open_dashboard(browser, stack, create(stack, value_panel("a"), {"kind": "alarms"}) + "&wall", WALL)
    wait_for_text(browser, "#freshness", "Live")
    wait_for_text(browser, "[data-kind=alarms]", "No alarm rule is defined")
    stack.devices[0] = stack.device("oven", silent=True)
    wait_for_text(browser, "#stale", "oven is silent; it was last seen 10 min ago.")
    assert list_texts(browser, "#freshness") == ["Partly delayed"]
    stack.devices[0] = stack.device("oven")
    stack.hung = {"worker"}
    wait_for_text(browser, "#stale", "worker is stale")
    assert browser.value(r"/^Data has been delayed for \d+ s: /.test($('#stale').textContent)")
    assert list_texts(browser, "#freshness, .nothing") == [
        "Not live",
        "Alarms are not being checked against current data",
    ]
    stack.hung = set()
    browser.until("$('#freshness').textContent === 'Live' && $('#stale').hidden")


def test_pages_claim_nothing_of_an_unread_view_or_a_device_that_has_just_dropped(browser, stack):
    job = Job("plant")
    job.sql("broken", "SELECT device FROM readings")
    job.sql("tiny", "SELECT CAST(value * 3 AS TINYINT) AS small FROM readings")
    with open_commits(stack.directory / "lake") as commits:
        register_job(commits, job)
    text = "view broken of job plant cannot be read: a column is gone"
    notice = {"level": "warning", "kind": "view", "name": "broken", "job": "plant", "text": text}
    stack.fields["worker"] = {"notices": [notice]}
    stack.devices = [stack.device("oven", silent=True, seen_at=time.time(), agent_version="0.10.0")]
    stack.write()

    open_page(browser, stack, "device.html?id=oven")
    wait_for_text(browser, "main", "Last seen ")
    wait_for_text(browser, "#functions", "None run in this project")

    open_page(browser, stack, "jobs.html")
    wait_for_text(browser, "#problems", "a column is gone")
    assert list_texts(browser, "#tables td:last-child") == ["failing", "runs only when read"]


@pytest.mark.extended
def test_old_value_shows_its_age_on_every_page_and_a_backlog_explains_it(browser, stack):
    write_points(stack.directory, "barn", "temperature", [(time.time() - 3 * 3600 - age, 7.5) for age in (60, 0)])
    stack.devices = [stack.device(name, backlog_batches=500, reported_at=time.time()) for name in ("barn", "oven")]
    stack.write()
    open_dashboard(browser, stack, create(stack, value_panel("a"), CHART))
    assert list_texts(browser, ".about .age, .legend .age") == ["3 h old"] * 2
    wait_for_text(browser, "#stale", "barn has not yet sent 500 batches; its values are up to 3 h old.")
    assert "oven" not in list_texts(browser, "#stale")[0]
    for page, selector in (("devices.html", "#list"), ("device.html?id=barn", ".reading")):
        open_page(browser, stack, page)
        wait_for_text(browser, selector, "3 h old")


@pytest.mark.extended
def test_small_values_keep_their_digits_and_none_seems_to_be_on_its_limit(browser, stack):
    write_points(stack.directory, "oven", "temperature", [(time.time(), 220.004)])
    register(stack.directory, {"oven": {"temperature.high": "220"}})
    table = {"kind": "sql", "sql": "SELECT unnest([1013.2, 0.45, 0.0001, 1e9]::DOUBLE[])"}
    open_dashboard(browser, stack, create(stack, table, value_panel("a")))
    assert list_texts(browser, "td, .figure") == ["1,013.2", "0.45", "0.0001", "1,000,000,000", "220.004"]


@pytest.mark.extended
def test_pages_keep_a_latitude_and_show_the_name_that_an_id_encodes(browser, stack):
    device, label = "xn--m0a4erai5c", "Кухня (xn--m0a4erai5c)"
    write_points(stack.directory, device, "lat", [(time.time() - 1, 48.137154)])
    stack.devices = [stack.device(device)]
    stack.write()
    number = create(stack, {"kind": "value", "reading": "lat"}, {"kind": "chart", "readings": ["lat"]})
    dashboard = f"dashboard.html?id={number}"
    places = [
        ("devices.html?q=кухня", "#list"),
        (f"device.html?id={device}", "main"),
        (f"charts.html?d={device}&r=lat", "main table"),
        (dashboard, "[data-kind=value]"),
        (dashboard, ".legend"),
    ]
    for page, selector in places:
        open_page(browser, stack, page)
        wait_for_text(browser, selector, label)
        wait_for_text(browser, selector, "48.137154")


@pytest.mark.extended
def test_slow_panel_holds_up_no_other_panel_and_no_other_window(browser, stack, monkeypatch):
    release, read_sql = Event(), panels._PanelReader._read_sql

    def hold_slow_query(reader, panel):
        assert "slow" not in panel.sql or release.wait(DEADLINE_S)
        return read_sql(reader, panel)

    monkeypatch.setattr(panels._PanelReader, "_read_sql", hold_slow_query)
    queries = [{"kind": "sql", "sql": f"SELECT '{speed}' || ' result'"} for speed in ("slow", "quick")]
    page = f"dashboard.html?id={create(stack, *queries, value_panel('a'))}"
    open_page(browser, stack, page)
    wait_for_text(browser, "#board", "quick result")
    windows = [browser.ask("Target.createTarget", url=f"{stack.url}/{page}", newWindow=True) for _ in range(6)]
    try:
        write_points(stack.directory, "oven", "temperature", [(time.time(), 222)])
        wait_for_text(browser, ".figure", "222")
        assert "slow result" not in browser.value("$('#board').innerText")
    finally:
        release.set()
        for window in windows:
            browser.ask("Target.closeTarget", **window)
    wait_for_text(browser, "#board", "slow result")


def test_night_shift_is_picked_in_the_configured_zone_and_steps_lead_to_other_days(browser, stack, monkeypatch):
    zone = ZoneInfo("Asia/Kolkata")
    monkeypatch.setattr(stack.console, "timezone", zone.key)
    night_s = int(datetime(2026, 3, 3, 22, tzinfo=zone).timestamp())
    write_points(stack.directory, "oven", "temperature", [(night_s - 60, 1), (night_s, 2), (night_s + 8 * 3600, 3)])
    pages = "charts.html?d=oven&r=temperature", "device.html?id=oven", f"dashboard.html?id={create(stack, CHART)}"
    for page in pages:
        open_page(browser, stack, page)
        choose(browser, "#steps", "Dates")
        browser.until("$('#dates') !== null")
        browser.value("typeInto('[name=from]', '2026-03-03T22:00'); typeInto('[name=to]', '2026-03-04T06:00')")
        click(browser, "#dates .main")
        browser.until(f"location.search.endsWith('from={night_s}&to={night_s + 8 * 3600}')")
    wait_for_text(browser, ".legend .ink", "2")
    click(browser, "[aria-label=Earlier]")
    wait_for_text(browser, ".legend .ink", "1")
    choose(browser, "#days", "Yesterday")
    days = {datetime.now(zone).date()}
    click(browser, "[aria-label=Earlier]")
    days.add(datetime.now(zone).date())
    start = datetime.fromtimestamp(int(browser.value("new URLSearchParams(location.search).get('from')")), zone)
    assert (start.hour, start.minute, start.date() + timedelta(days=2) in days) == (0, 0, True)


@pytest.mark.extended
@pytest.mark.parametrize("zone", ["America/New_York", "Asia/Kolkata"])
def test_day_in_a_chart_has_the_readings_from_midnight_to_midnight_of_the_zone(browser, stack, monkeypatch, zone):
    monkeypatch.setattr(stack.console, "timezone", zone)
    midnight_s = datetime(2026, 3, 9, tzinfo=ZoneInfo(zone)).timestamp()
    points = [(midnight_s - 60, 1000), (midnight_s, 10), (midnight_s + 86_340, 30)]
    write_points(stack.directory, "attic", "temperature", points)
    span = f"from={START_S - 300 * 86_400}&to={START_S + 30 * 86_400}"
    open_dashboard(browser, stack, f"{create(stack, CHART)}&device=attic&{span}")
    assert list_texts(browser, ".legend .ink") == ["20"]


def test_new_kinds_of_panels_are_built_in_the_editor_and_show_their_data(browser, stack):
    now_s = time.time() // 60 * 60
    write_points(stack.directory, "oven", "burner", [(now_s - 60 * age, float(age > 30)) for age in range(60)])
    write_points(stack.directory, "oven", "mode", [(now_s - 7200, "bake"), (now_s - 600, "clean")])
    open_page(browser, stack, "dashboard.html")
    browser.until("document.activeElement.id === 'name'")
    browser.ask("Input.insertText", text="Ovens")
    choose(browser, "#range", "1 h")
    for kind, option in (
        ("Gauge", "temperature"),
        ("State", "burner"),
        ("State", "mode"),
        ("SQL", "Bars"),
        ("SQL", "Number"),
    ):
        click(browser, "#add")
        choose(browser, "#panel-form", kind)
        choose(browser, "#panel-form", option)
        click(browser, "#panel-form .main")
    click(browser, "#save")
    browser.until("!$('#editing') && $('[data-kind=number] .figure') && !$('#board').ariaBusy")
    assert list_texts(browser, "[data-kind=gauge] .figure, .dial-ends > :not(.unseen)") == ["0", "200", "111"]
    assert list_texts(browser, ".state-rows strong") == ["off", "clean"]
    segments = browser.value("[...document.querySelectorAll('.timeline span')].map(({ title }) => title.split(':')[0])")
    assert segments == ["on", "off", "bake", "clean"]
    assert list_texts(browser, ".bars li, [data-kind=number] .figure") == ["oven61", "61 readings"]
    assert browser.errors == []


def test_overview_names_alarms_and_dashboards_and_the_device_page_draws_limit_and_alarm(browser, stack):
    now = datetime.now(UTC)
    alarm = {"alarm": 1, "rule": "hot", "severity": "critical", "device": "oven", "text": "oven: 111, above 100"}
    row = {
        **alarm,
        "state": "raised",
        "reading": "temperature",
        "changed_at": now,
        "since": now - timedelta(minutes=20),
    }
    with open_commits(stack.directory / "lake") as commits:
        commits.write({ALARMS: pa.Table.from_pylist([row], SCHEMA)})
    register(stack.directory, {"oven": {"name": "Big oven", "temperature.high": "100"}})
    StatusFile(stack.directory / "run", "alarms").write(AlarmsStatus(alarms_open=1, open_alarms=[alarm]))
    create(stack, CHART, name="Bakery")
    open_page(browser, stack, "")
    for selector, text in (("#open-alarms", alarm["text"]), ("#current", "alarm: hot"), ("#dashboards", "Bakery")):
        wait_for_text(browser, selector, text)
    assert list_texts(browser, "#current .figure, #current .about a") == ["111", "Big oven"]
    assert list_texts(browser, "main h2")[:5] == [
        "Open alarms",
        "Current values",
        "Dashboards",
        "Throughput",
        "Services",
    ]
    click(browser, "#open-alarms li a")
    wait_for_text(browser, "#readings", alarm["text"])
    browser.until("$('canvas')?.labels?.length > 0")
    assert browser.value("findMarks('.reading', 'bad', [0.2, 0.9])") == [True, True]
    assert browser.value("findShade('.reading', [0.2, 0.9])") == [False, True]
    open_page(browser, stack, "devices.html")
    wait_for_text(browser, "main .line:has(.mark.bad)", "open alarm: hot")


@pytest.mark.extended
def test_overview_is_not_well_with_a_value_out_of_limits_and_a_column_has_its_unit_and_limit(browser, stack):
    now = datetime.now(UTC)
    row = {"device": "oven", "ts": now, "received_at": now, "unset_clock": None, "rms": 4.5}
    rows = pa.Table.from_pylist([row])
    with open_commits(stack.directory / "lake") as commits:
        commits.write({"vibration": rows.set_column(3, "unset_clock", pa.nulls(1, pa.string()))})
    register(stack.directory, {"*": {"temperature.high": "100", "rms.unit": "mm/s", "vibration.rms.high": "7"}})
    open_page(browser, stack, "")
    wait_for_text(browser, "#well", "1 device is out of limits")
    click(browser, "#current .about a")
    wait_for_text(browser, "#readings", "vibration.rms")
    assert list_texts(browser, ".reading p") == ["111", "Limit: 100", "4.5 mm/s", "Limit: 7"]
    assert browser.errors == []


@pytest.mark.extended
def test_sql_result_is_sorted_beyond_its_first_rows_and_saved_as_a_panel(browser, stack):
    identifier = create(stack, value_panel("a"))
    open_page(browser, stack, "ask.html?sql=SELECT range AS n FROM range(1000);")
    click(browser, "#ask .main")
    for order, first in (("ascending", "0"), ("descending", "999")):
        click(browser, "#answer th button")
        browser.until(f"$('#answer th').ariaSort === '{order}' && $('#answer td').textContent === '{first}'")
    choose(browser, "#answer", "Save as a panel")
    browser.until(f"$('#save-panel [value=\"{identifier}\"]') !== null")
    browser.value(
        "$('#save-panel select').selectedIndex = 1; $('#save-panel select').dispatchEvent(new Event('change'))"
    )
    choose(browser, "#save-panel", "Number")
    click(browser, "#save-panel .main")
    wait_for_text(browser, "[data-kind=number]", "999")
    assert list_texts(browser, "#board h2") == ["a", "Query"]


@pytest.mark.extended
def test_complete_rollout_fills_its_bar_although_some_devices_accept_no_deployments(browser, stack, monkeypatch):
    deployment = install_fake_controller(monkeypatch).list_deployments.return_value[0]
    deployment.states.clear()
    deployment.states.update({"running": 3, "not accepting": 4})
    open_page(browser, stack, "deployments.html")
    wait_for_text(browser, ".keys", "4 not accepting")
    assert browser.value("$('.states .well').offsetWidth / $('.states').offsetWidth") == 1


@pytest.mark.extended
def test_chart_without_values_has_a_whole_label_at_its_left_edge(browser, stack):
    open_page(browser, stack, f"charts.html?d=oven&r=temperature&from={START_S}&to={START_S + 3600}")
    browser.until("$('canvas')?.labels?.length > 0")
    assert browser.value("findClippedTexts()") == []


@pytest.mark.extended
def test_chart_on_a_phone_has_whole_axis_labels_for_tiny_and_huge_values(browser, stack):
    for device, low in (("tiny", 0.0001), ("huge", 1e9)):
        write_points(stack.directory, device, "temperature", [(time.time() - 60, low), (time.time(), low * 1.5)])
        open_dashboard(browser, stack, f"{create(stack, CHART)}&device={device}", PHONE)
        browser.until("$('canvas')?.labels?.length > 0")
        labels = browser.value("$('canvas').labels.map(({ text }) => Number(text.replaceAll(',', '')))")
        assert any(label and low <= label <= 1.5 * low for label in labels)
        assert browser.value("findClippedTexts()") == []
