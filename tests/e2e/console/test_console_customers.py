"""Sign in as two customers in a real browser. A denied request or a script error fails the test."""

import csv
import json
import time
from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pytest
from python_calamine import CalamineWorkbook

import lake
from edgewater.status.services import AlarmsStatus
from edgewater_server.alarms.definition.config_types import RuleKind
from edgewater_server.alarms.tracking.table import ALARMS, SCHEMA
from edgewater_server.console.access.auth import Authenticator
from edgewater_server.console.dashboards.document import decode_dashboard
from edgewater_server.console.dashboards.store import create_dashboard
from edgewater_server.console.users import ConsoleUsers, set_password
from lake.commits import open_commits
from lake.devices.registry import read_registry
from lake.tables.aggregate import partials_from
from stream_jobs.engine.registration import register_job
from tests.e2e.console.plant import build_points, register
from tests.e2e.console.test_console_dashboards import LAPTOP, PHONE, call, choose, list_texts, open_editor
from tests.e2e.console.test_console_states import click, wait_for_text
from tests.support.data.registered_jobs import build_job
from tests.support.fakes.fake_stack import FakeStack
from tests.support.services.browser import wait_for_download
from tests.support.wait import DEADLINE_S

PASSWORD = "three plain words"  # noqa: S105 - for tests
DEVICE_COUNTS = {"oakfield": 15, "elmwood": 2}
DAYS = 70
FAULT_AGE_S = 7200
PANELS = [
    {"kind": "value", "title": "Flow temperature", "reading": "flow"},
    {"kind": "total", "title": "Energy", "reading": "energy"},
    {"kind": "state", "title": "Mode", "reading": "mode"},
    {"kind": "chart", "title": "Flow over time", "readings": ["flow"]},
    {"kind": "alarms"},
    {"kind": "sql", "title": "Invoices", "sql": "SELECT DISTINCT device FROM readings"},
]
RED, GREEN = "rgb(179, 38, 30)", "rgb(46, 163, 88)"


def list_devices(site):
    return [f"{site}-{number:02}" for number in range(1, DEVICE_COUNTS[site] + 1)]


def write_heat_pumps(directory, now_s):
    """Each uses 24 kWh a day, and the first of each site has a fault. Their names are in reverse order of their ids."""
    entries = {"*": {"flow.unit": "°C", "energy.unit": "kWh", "energy.kind": "counter", "mode.kind": "state"}}
    numbers, texts = [], []
    for site in DEVICE_COUNTS:
        for index, device in enumerate(list_devices(site)):
            entries[device] = {"site": site, "name": f"House {30 - index}"}
            energy = [(now_s - 86400 * (DAYS - day), 24 * day) for day in range(DAYS + 1)]
            flow = [(now_s - 1800 * age, 35.5 + index + age % 3) for age in range(40)]
            modes = [(now_s - 86400, "HEATING"), (now_s - FAULT_AGE_S, "HEATING" if index else "FAULT")]
            numbers += [build_points(device, "energy", energy), build_points(device, "flow", flow)]
            texts.append(build_points(device, "mode", modes))

    rows = pa.concat_tables(numbers).combine_chunks()
    with lake.open(directory / "lake", create=True) as new_lake:
        new_lake.commit(
            {"readings": rows, "readings_1m": partials_from(rows), "readings_text": pa.concat_tables(texts)}
        )
    register(directory, entries)


def raise_alarms(directory, since):
    alarms, rows = [], []
    for number, site in enumerate(DEVICE_COUNTS, 1):
        device = list_devices(site)[0]
        alarm = {"alarm": number, "rule": "pump stopped", "severity": "critical", "device": device}
        alarms.append(alarm | {"text": f"{device}: mode is FAULT"})
        details = {"state": "raised", "kind": RuleKind.THRESHOLD, "site": site, "reading": "mode"}
        rows.append(alarms[-1] | details | {"since": since, "changed_at": since})

    with open_commits(directory / "lake") as commits:
        commits.write({ALARMS: pa.Table.from_pylist(rows, SCHEMA)})
    return AlarmsStatus(alarms_open=len(alarms), open_alarms=alarms)


@pytest.fixture(scope="module")
def stack(tmp_path_factory):
    directory = tmp_path_factory.mktemp("customers")
    now_s = int(time.time())
    write_heat_pumps(directory, now_s)
    alarms = raise_alarms(directory, datetime.fromtimestamp(now_s - FAULT_AGE_S, UTC))
    with FakeStack(directory) as fake_stack:
        fake_stack.devices = [fake_stack.device(device) for site in DEVICE_COUNTS for device in list_devices(site)]
        fake_stack.alarms = alarms
        fake_stack.write()
        yield fake_stack


@pytest.fixture(scope="module")
def dashboard(browser, stack):
    """Share a dashboard in the editor, add the users, and return the dashboard's address."""
    identifier = call(stack, "do/save-dashboard", {"dashboard": {"version": 4, "name": "Heating", "panels": PANELS}})[
        "id"
    ]
    open_editor(browser, stack, identifier)
    click(browser, "#shared")
    wait_for_text(browser, "#shared-note", "They will not see SQL panels: Invoices.")
    browser.picture(stack.directory / "editor.png")
    click(browser, "#save")
    browser.until("$('#viewing') !== null")

    for site in DEVICE_COUNTS:
        set_password(stack.directory, site, PASSWORD, devices=f"site={site}")
    set_password(stack.directory, "installer", PASSWORD)
    stack.console.app.access = Authenticator(ConsoleUsers(stack.directory))
    return f"dashboard.html?id={identifier}"


def sign_in(browser, stack, user):
    browser.ask("Network.clearBrowserCookies")
    browser.open(f"{stack.url}/signin.html", width=LAPTOP[0], height=LAPTOP[1])
    browser.until("$('#in') !== null")
    browser.value(f"typeInto('#in [name=name]', {user!r}); typeInto('#in [name=password]', {PASSWORD!r})")
    click(browser, "#in button")
    wait_for_text(browser, ".who", user)


def select_option(browser, selector, text):
    browser.until(f"$({selector!r}) !== null")
    # A redraw between two scripts would put the old option back.
    browser.value(
        f"[...$({selector!r}).options].find((option) => option.text === {text!r}).selected = true;"
        f"$({selector!r}).dispatchEvent(new Event('change'))"
    )


@pytest.mark.parametrize(
    ("site", "other", "size"),
    [pytest.param("oakfield", "elmwood", LAPTOP, marks=pytest.mark.extended), ("elmwood", "oakfield", PHONE)],
)
def test_each_page_shows_a_customer_only_their_devices_and_what_works(browser, stack, dashboard, site, other, size):
    first, *_, last = list_devices(site)
    expected_texts = {
        "index.html": ["pump stopped", "Current values", "Heating", f"1 of {DEVICE_COUNTS[site]} devices"],
        "devices.html": [f"All {DEVICE_COUNTS[site]}", "35.5"],
        f"device.html?id={first}": ["Use per", "pump stopped"],
        "alarms.html": ["pump stopped", f"{first}: mode is FAULT"],
        "dashboards.html": ["Heating"],
        dashboard: ["35.5", "kWh", "HEATING", f"{first}: mode is FAULT"],
        f"charts.html?d={last}&r=flow": ["Each point is"],
    }
    pages = {address.partition("?")[0] for address in expected_texts}
    sign_in(browser, stack, site)

    for address, texts in expected_texts.items():
        browser.open(f"{stack.url}/{address}", width=size[0], height=size[1])
        for text in texts:
            wait_for_text(browser, "main", text)
        browser.until("$('.who') && $('.live').textContent && !$('[aria-busy]')")
        browser.picture(stack.directory / f"{site}-{size[0]}-{address.partition('.')[0]}.png")

        markup = browser.value("document.body.innerHTML")
        assert [word for word in (other, "edgewater ", "SQL", "Invoices", "NaN", "undefined") if word in markup] == []
        assert set(browser.value("[...document.links].map((link) => link.pathname.slice(1) || 'index.html')")) <= {
            *pages,
            "signin.html",
        }
        assert list_texts(browser, ".problem, .notice.bad") == []
        assert browser.value("findClippedTexts()") == []
        assert browser.errors == []


@pytest.mark.extended
def test_customer_on_a_phone_sees_all_fifteen_devices_and_downloads_last_month(browser, stack, dashboard, tmp_path):
    sign_in(browser, stack, "oakfield")
    browser.open(f"{stack.url}/{dashboard}", width=PHONE[0], height=PHONE[1])
    choose(browser, "[data-kind=value]", "Show all 15")
    for kind in ("value", "total", "state"):
        browser.until(f"document.querySelectorAll('[data-kind={kind}] .rows > li').length === 15")

    colours = browser.value("[...document.querySelectorAll('.lamp')].map((lamp) => getComputedStyle(lamp).color)")
    assert colours == [RED] + [GREEN] * 14
    assert browser.value("$('.board-head').offsetHeight + $('#controls').offsetHeight") < PHONE[1] / 7

    select_option(browser, "#range-menu", "Last month")
    browser.until("$('[data-kind=total] .digits').innerText >= 28 * 24")
    assert float(list_texts(browser, "[data-kind=total] .digits")[0]) <= 31 * 24 + 1

    browser.picture(stack.directory / "oakfield-390-dashboard.png")
    browser.ask("Browser.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
    for button in ("CSV", "Excel"):
        click(browser, "#download")
        select_option(browser, "#downloading select", "Single readings behind the panels")
        choose(browser, "#downloading", button)
        browser.until("!$('#downloading')")
    rows = list(csv.DictReader(wait_for_download(tmp_path, "*.csv").read_text("utf-8-sig").splitlines()))
    sheet = (
        CalamineWorkbook.from_path(wait_for_download(tmp_path, "*.xlsx"))
        .get_sheet_by_index(0, load_merged_cells=False)
        .to_python()
    )
    assert sorted({row["device"] for row in rows}) == list_devices("oakfield")
    assert len({row["ts"][:7] for row in rows}) == 1
    assert len(sheet) == len(rows) + 1
    assert browser.errors == []


@pytest.mark.extended
@pytest.mark.usefixtures("dashboard")
def test_customer_sees_and_downloads_the_same_column_of_two_views(browser, stack, tmp_path, monkeypatch):
    for limit in ("SQL_TIMEOUT_S", "SQL_TOTAL_S"):  # The machine may be slow.
        monkeypatch.setattr(f"edgewater_server.console.dashboards.panels.{limit}", DEADLINE_S)

    select = "SELECT device, ts, {} AS price, 5 AS margin FROM readings WHERE name = 'flow'"
    views = {"net": select.format(100), "gross": select.format(119)}
    panels = [{"kind": "value", "title": f"Price, {name}", "stream": name, "reading": "price"} for name in views]
    document = decode_dashboard(json.dumps({"version": 6, "name": "Prices", "shared": True, "panels": panels}))
    with open_commits(stack.directory / "lake") as commits:
        register_job(commits, build_job("billing", "view", **views))
        stored = create_dashboard(commits, document, "installer", datetime.now(UTC))

    sign_in(browser, stack, "elmwood")
    browser.open(f"{stack.url}/dashboard.html?id={stored.id}", width=PHONE[0], height=PHONE[1])
    browser.until("document.querySelectorAll('.digits').length === 4")
    assert list_texts(browser, ".digits") == ["100", "100", "119", "119"]

    browser.ask("Browser.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
    click(browser, "#download")
    wait_for_text(browser, "#downloading option:checked", "Price, net")
    select_option(browser, "#downloading select", "Price, gross")
    browser.picture(stack.directory / "elmwood-390-download.png")
    choose(browser, "#downloading", "CSV")
    header, *rows = csv.reader(wait_for_download(tmp_path, "*.csv").read_text("utf-8-sig").splitlines())
    assert header == ["ts", "device", "price"]
    assert {(device, price) for _, device, price in rows} == {(device, "119") for device in list_devices("elmwood")}
    assert browser.errors == []


@pytest.mark.extended
@pytest.mark.usefixtures("dashboard")
def test_installer_sees_why_a_receiver_was_not_notified(browser, stack):
    now = datetime.now(UTC)
    not_told = "tickets, lamp (only mail and chat get an alarm that is over a day late)"
    row = {"alarm": 3, "state": "ended", "rule": "warm", "device": "van", "text": "van: load 12 °C, above 8 °C"}
    row |= {"since": now - timedelta(hours=50), "until": now - timedelta(hours=48), "changed_at": now}
    with open_commits(stack.directory / "lake") as commits:
        commits.write({ALARMS: pa.Table.from_pylist([row | {"told": "shift", "not_told": not_told}], SCHEMA)})

    sign_in(browser, stack, "installer")
    for width, height in (LAPTOP, PHONE):
        browser.open(f"{stack.url}/alarms.html?which=ended", width=width, height=height)
        wait_for_text(browser, "#list", f"Not notified: {not_told}")
        browser.picture(stack.directory / f"installer-{width}-late.png")
        assert browser.value("findClippedTexts()") == []


@pytest.mark.usefixtures("dashboard")
def test_installer_must_confirm_a_move_to_another_customer(browser, stack):
    def read_site():
        with open_commits(stack.directory / "lake") as commits:
            return read_registry(commits.snapshot())["oakfield-15"].values["site"]

    def save_and_answer(site, answer):
        browser.value(f"typeInto('#register [name=site]', {site!r})")
        choose(browser, "#register", "Save")
        wait_for_text(browser, "#confirm", f"{site} would see all earlier readings and alarms of oakfield-15.")
        browser.picture(stack.directory / "installer-share-history.png")
        choose(browser, "#confirm", answer)
        browser.until("!$('#confirm')")

    sign_in(browser, stack, "installer")
    browser.open(f"{stack.url}/device.html?id=oakfield-15", width=LAPTOP[0], height=LAPTOP[1])
    wait_for_text(browser, "#register", "Save")
    try:
        save_and_answer("elmwood", "Cancel")
        assert read_site() == "oakfield"

        save_and_answer("elmwood", "Share history")
        wait_for_text(browser, "body", "site=elmwood --share-history")
        assert read_site() == "elmwood"
    finally:
        register(stack.directory, {"oakfield-15": {"site": "oakfield"}})  # The other tests share the stack.


@pytest.mark.extended
@pytest.mark.usefixtures("dashboard")
def test_installer_orders_devices_and_gets_no_agent_advice_for_a_plain_sensor(browser, stack):
    sign_in(browser, stack, "installer")
    browser.open(f"{stack.url}/devices.html", width=LAPTOP[0], height=LAPTOP[1])
    wait_for_text(browser, "#list td", "House 30")
    for order, first in (("By name", "House 16 oakfield"), ("By site", "House 29 elmwood")):
        select_option(browser, "#sort", order)
        wait_for_text(browser, "#list td", first)

    click(browser, "#list td a")
    wait_for_text(browser, "#functions", "No agent has reported")
    assert browser.value("$('main').innerText.match(/edgewater doctor|Tracebacks/)") is None
