"""A customer finds the deliveries that got too warm, in a real browser."""

import csv
import time
from datetime import UTC, datetime

import pyarrow as pa
import pytest

from edgewater_server.console.access.auth import Authenticator
from edgewater_server.console.users import ConsoleUsers, set_password
from edgewater_server.serving import password_files
from lake.commits import open_commits
from stream_jobs.engine.registration import register_job
from tests.e2e.console.plant import register
from tests.e2e.console.test_console_customers import PASSWORD, select_option, sign_in
from tests.e2e.console.test_console_dashboards import LAPTOP, PHONE, call, choose, list_texts, open_dashboard
from tests.e2e.console.test_console_layout import list_violations
from tests.e2e.console.test_console_states import click, press, wait_for_text
from tests.support.data.registered_jobs import add_step, build_job
from tests.support.fakes.fake_stack import FakeStack
from tests.support.required import requires
from tests.support.services.browser import wait_for_download

TABLET = 800, 1000
TABLE = {"kind": "table", "stream": "stops", "columns": ["max_temp", "shop_name"], "width": 12, "height": 3}
OLD_TEMPERATURES = {("oak-van", 240): 11.5, ("oak-truck", 241): 9.0, ("oak-van", 242): 8.1, ("elm-van", 243): 30.0}
"""By device and hours ago. They are not among the 200 newest rows."""


def write_stops(directory, temperatures):
    now_s = int(time.time())
    rows = [
        {"device": device, "ts": datetime.fromtimestamp(now_s - 3600 * hours, UTC), "max_temp": value}
        | {"shop_name": f"shop_{hours}"}
        for (device, hours), value in temperatures.items()
    ]
    with open_commits(directory / "lake", create=True) as commits:
        commits.write({"stops": pa.Table.from_pylist(rows)})


@pytest.fixture
def stack(tmp_path):
    usual = {("oak-van", hours): 3 + hours % 40 / 10 for hours in range(2, 230)}
    write_stops(tmp_path, usual | OLD_TEMPERATURES | {("oak-van", 244): -1.0, ("oak-van", 245): None})
    with open_commits(tmp_path / "lake") as commits:
        register_job(commits, add_step(build_job("deliveries", "view", warm="SELECT max_temp FROM stops"), "stops"))

    oak = {"site": "oak", "max_temp.unit": "°C", "max_temp.low": "2"}
    register(tmp_path, {"oak-van": oak | {"max_temp.high": "8"}, "oak-truck": oak | {"max_temp.high": "10"}})
    with FakeStack(tmp_path) as fake_stack:
        yield fake_stack


def wait_for_first_shop(browser, hours):
    browser.until(f"$('.panel:not(.outdated) tbody td:last-child [title]')?.textContent === 'shop_{hours}'")


def list_marked(browser):
    return list_texts(browser, "td [title]:has(.mark.bad)")


def test_customer_sorts_the_warm_deliveries_to_the_top_and_sees_them_marked(browser, stack, tmp_path, monkeypatch):
    requires("node-modules")
    document = {"version": 9, "name": "Deliveries", "shared": True, "last_s": 30 * 86_400, "panels": [TABLE]}
    identifier = call(stack, "do/save-dashboard", {"dashboard": document})["id"]
    monkeypatch.setattr(password_files, "_SCRYPT_MEMORY", {"n": 2, "r": 1})
    set_password(tmp_path, "oak", PASSWORD, devices="site=oak")
    stack.console.app.access = Authenticator(ConsoleUsers(tmp_path))
    sign_in(browser, stack, "oak")

    # The link is from a time when the panel had another column.
    open_dashboard(browser, stack, f"{identifier}&sort.0=desc:margin", LAPTOP)
    wait_for_first_shop(browser, 2)
    assert list_texts(browser, "th button") == ["time", "device", "max temp", "shop name"]
    assert browser.value(r"/^\d+ \w+, \d\d:\d\d$/.test($('tbody td').textContent)")
    assert list_marked(browser) == []
    wait_for_text(browser, ".notes", "This list has the first 200 of 233 rows.")
    browser.until("Math.abs(innerHeight - 24 - $('.panel').getBoundingClientRect().bottom) < 2")

    browser.value("$('th button').focus()")
    press(browser, "Tab")
    press(browser, "Tab")
    press(browser, "Enter")
    wait_for_first_shop(browser, 240)
    assert list_marked(browser) == ["11.5 °C", "8.1 °C"]
    assert list_texts(browser, "td .unseen") == [", above the limit of 8"] * 2
    assert list_violations(browser) == []

    write_stops(tmp_path, {("oak-van", 1): 14.2})
    wait_for_first_shop(browser, 1)
    assert list_marked(browser) == ["14.2 °C", "11.5 °C", "8.1 °C"]
    assert browser.value("document.activeElement.closest('th').ariaSort") == "descending"
    browser.picture(tmp_path / "table-sorted-wide.png")

    browser.ask("Browser.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path / "downloads"))
    click(browser, "#download")
    choose(browser, "#downloading", "CSV")
    _, *rows = csv.reader(wait_for_download(tmp_path / "downloads", "*.csv").read_text("utf-8-sig").splitlines())
    assert [row[2] for row in (*rows[:4], *rows[-2:])] == ["14.2", "11.5", "9", "8.1", "-1", ""]

    sorted_query = browser.value("location.search").removeprefix("?id=")
    for name, size in {"tablet": TABLET, "phone": PHONE}.items():
        open_dashboard(browser, stack, sorted_query, size)
        wait_for_first_shop(browser, 1)
        assert browser.value("['td .mark', '.sort-menu'].every((selector) => $(selector).checkVisibility())")
        assert browser.value("findClippedTexts()") == []
        browser.picture(tmp_path / f"table-sorted-{name}.png")

    select_option(browser, ".sort-menu select", "max temp, lowest first")
    wait_for_first_shop(browser, 244)
    assert list_marked(browser) == ["-1.0 °C"]
    assert (list_violations(browser), browser.errors) == ([], [])


def test_wall_display_keeps_its_order_and_legible_rows_when_a_table_is_renamed(browser, stack):
    other = TABLE | {"columns": ["max_temp"], "width": 6}
    document = {"version": 9, "name": "Deliveries", "last_s": 30 * 86_400}
    panels = [TABLE | {"title": "Stops", "width": 6}, other]
    identifier = call(stack, "do/save-dashboard", {"dashboard": document | {"panels": panels}})["id"]
    open_dashboard(browser, stack, f"{identifier}&wall&sort.stops=beyond:desc:ts", (1280, 800))
    browser.until("location.search.includes('sort.max_temp-shop_name=beyond')")

    document["panels"] = [panels[0] | {"title": "Shops"}, other]
    call(stack, "do/save-dashboard", {"id": identifier, "revision": 1, "dashboard": document})
    wait_for_text(browser, "#board h2", "Shops")
    wait_for_first_shop(browser, 240)
    assert "beyond" in browser.value("location.search")
    assert browser.value("parseFloat(getComputedStyle($('td')).fontSize)") >= 14


@pytest.mark.extended
def test_operators_link_shows_a_customer_the_rows_beyond_limits_first(browser, stack, tmp_path, monkeypatch):
    panels = [{"kind": "sql", "sql": "SELECT 1", "show": "number"}, TABLE | {"title": "Stops"}]
    document = {"version": 9, "name": "Deliveries", "shared": True, "last_s": 30 * 86_400, "panels": panels}
    identifier = call(stack, "do/save-dashboard", {"dashboard": document})["id"]
    open_dashboard(browser, stack, identifier, LAPTOP)
    wait_for_text(
        browser, "[data-kind=table] .notes", "first 200 of 234 rows. Among the others are 3 rows beyond the limits."
    )

    choose(browser, "[data-kind=table] thead", "device")
    wait_for_first_shop(browser, 243)
    click(browser, ".beyond-first input")
    wait_for_first_shop(browser, 240)
    wait_for_text(browser, "[data-kind=table] .notes", "first 200 of 234 rows. The download")
    link = browser.value("location.search").removeprefix("?id=")

    monkeypatch.setattr(password_files, "_SCRYPT_MEMORY", {"n": 2, "r": 1})
    set_password(tmp_path, "oak", PASSWORD, devices="site=oak")
    stack.console.app.access = Authenticator(ConsoleUsers(tmp_path))
    sign_in(browser, stack, "oak")
    open_dashboard(browser, stack, link, PHONE)
    wait_for_first_shop(browser, 240)
    assert list_marked(browser) == ["11.5 °C", "8.1 °C", "-1.0 °C"]
    wait_for_text(browser, ".beyond-first:has(:checked)", "(3)")

    # A wall display has room for a few rows only.
    open_dashboard(browser, stack, f"{identifier}&wall&sort.stops=desc:shop_name&last={242.5 * 3600}", LAPTOP)
    wait_for_text(browser, "[data-kind=table] .notes", "Among the others are 2 rows beyond the limits.")
    assert browser.errors == []


@pytest.mark.extended
def test_two_equal_tables_keep_their_own_orders(browser, stack):
    document = {"version": 9, "name": "Deliveries", "last_s": 30 * 86_400, "panels": [TABLE | {"width": 6}] * 2}
    identifier = call(stack, "do/save-dashboard", {"dashboard": document})["id"]
    open_dashboard(browser, stack, f"{identifier}&sort.1=desc:max_temp", LAPTOP)
    browser.until("document.querySelectorAll('.panel:not(.outdated) tbody').length === 2")
    browser.until("location.search.endsWith('&sort.max_temp-shop_name.2=desc%3Amax_temp')")
    assert list_texts(browser, "tr:first-child > td:last-child > [title]") == ["shop_2", "shop_243"]
    assert browser.value(
        "[...document.querySelectorAll('.content')].every((box) => box.scrollWidth <= box.clientWidth)"
    )
