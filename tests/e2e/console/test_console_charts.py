"""Use the page Charts in a real browser, as an editor and as a customer."""

import csv

import pytest

from edgewater.errors import RejectError
from edgewater_server.console.access.auth import Authenticator
from edgewater_server.console.devices import chart_lines
from edgewater_server.console.users import ConsoleUsers, set_password
from tests.e2e.console.plant import register, write_points
from tests.e2e.console.test_console_customers import PASSWORD, select_option, sign_in
from tests.e2e.console.test_console_dashboards import LAPTOP, PHONE, choose, list_texts
from tests.e2e.console.test_console_states import click, wait_for_text
from tests.support.fakes.fake_stack import FakeStack
from tests.support.services.browser import wait_for_download

START_S = 1_772_323_200  # 2026-03-01 00:00 UTC
DAY_S = 86_400
SPAN = f"from={START_S}&to={START_S + 7 * DAY_S}"
SITES = {f"plug-{number:02}": "oakfield" if number <= 3 else "elmwood" for number in range(1, 16)}


@pytest.fixture(scope="module")
def stack(tmp_path_factory):
    """Each plug draws 2,400 W for as many hours a day as its number says, and reports only then."""
    directory = tmp_path_factory.mktemp("charts")
    for hours, device in enumerate(SITES, 1):
        day = [*((at_s, 2400) for at_s in range(0, hours * 3600, 600)), (hours * 3600, 0)]
        points = [(START_S + number * DAY_S + at_s, watts) for number in range(7) for at_s, watts in day]
        write_points(directory, device, "power", points)
    write_points(directory, "plug-01", "mode", [(START_S, "ECO"), (START_S + 5 * DAY_S, "BOOST")])
    write_points(directory, "room", "temperature", [(START_S + 3600 * hour, 18 + hour % 24 / 4) for hour in range(168)])

    entries = {device: {"site": site} for device, site in (SITES | {"room": "oakfield"}).items()}
    register(directory, entries | {"*": {"power.kind": "state", "power.unit": "W", "mode.kind": "state"}})
    set_password(directory, "installer", PASSWORD)
    set_password(directory, "oakfield", PASSWORD, devices="site=oakfield")
    with FakeStack(directory) as fake_stack:
        fake_stack.console.timezone = "UTC"
        fake_stack.console.app.access = Authenticator(ConsoleUsers(directory))
        yield fake_stack


def add_selection(browser, devices, name):
    browser.value(f"typeInto('[name=devices]', {devices!r}); typeInto('[name=name]', {name!r})")
    click(browser, "#add-selection button")


def list_means(browser):
    return [text.removeprefix("mean ") for text in list_texts(browser, "#lines td.bottom-left")]


def test_editor_adds_a_selection_and_learns_what_is_left_out(browser, stack):
    sign_in(browser, stack, "installer")
    browser.open(f"{stack.url}/device.html?id=plug-02&{SPAN}", width=LAPTOP[0], height=LAPTOP[1])
    click(browser, "#open")
    wait_for_text(browser, "#lines", "weighted by time")
    assert list_means(browser) == ["200"]

    add_selection(browser, "x=y", "power")
    browser.until("$('#left-out') !== null")
    add_selection(browser, "all", "power")
    wait_for_text(
        browser, "#left-out", "Left out: plug-13, plug-14, plug-15. The reading “power” is missing on 1 of 16"
    )
    wait_for_text(browser, "#lines table", "plug-12")
    assert list_means(browser) == [f"{100 * hours:,}" for hours in (2, 1, *range(3, 13))]
    assert browser.errors == []


def test_customer_on_a_phone_chooses_and_downloads_the_lines_of_their_own_devices(browser, stack, tmp_path):
    browser.ask("Page.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
    sign_in(browser, stack, "oakfield")
    lines = "d=room&r=temperature&d=plug-01&r=mode"
    browser.open(f"{stack.url}/charts.html?{lines}&{SPAN}", width=PHONE[0], height=PHONE[1])
    wait_for_text(browser, ".state-history", "BOOST:\n48 h")
    add_selection(browser, "plug-*", "power")
    wait_for_text(browser, "#lines table", "plug-03")
    browser.until("$('#selectors option') !== null")
    assert [word for word in ("elmwood", "plug-04") if word in browser.value("document.body.innerHTML")] == []

    select_option(browser, "#interval", "Interval: 1 day")
    for button, text, is_drawn in (("Highest", "highest", "> 2000"), ("Lowest", "lowest", "<= 100")):
        choose(browser, "#statistic", button)
        wait_for_text(browser, "#lines", f"Each point is the {text} value of 1 day")
        labels = "$('[aria-label^=power] canvas').labels.map(({ text }) => Number(text.replace(',', '')) || 0)"
        browser.until(f"Math.max(...{labels}) {is_drawn}")
    assert browser.value("location.search").endswith("interval=86400&show=min")
    assert browser.value("document.documentElement.scrollWidth") == PHONE[0]

    click(browser, "#download")
    choose(browser, "#downloading", "CSV")
    rows = list(csv.DictReader(wait_for_download(tmp_path, "chart-*.csv").read_text("utf-8-sig").splitlines()))
    means = [(row["device"], float(row["mean"])) for row in rows if row["name"] == "power"]
    assert means == [("plug-01", 100), ("plug-02", 200), ("plug-03", 300)] * 7
    assert browser.errors == []


def test_link_with_another_customers_device_draws_and_downloads_the_own_lines(browser, stack, tmp_path):
    browser.ask("Page.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
    sign_in(browser, stack, "oakfield")
    for name, (width, height) in {"wide": LAPTOP, "phone": PHONE}.items():
        texts = set()
        for device in ("plug-04", "no-such-plug"):
            lines = f"d={device}&r=power&d=plug-02&r=power&d={device}&r=mode"
            browser.open(f"{stack.url}/charts.html?{lines}&{SPAN}", width=width, height=height)
            wait_for_text(browser, "#link-notes", "Left out: 1 device of this link")
            assert (list_texts(browser, "h1"), list_means(browser)) == (["Charts: plug-02"], ["200"])
            texts.add(browser.value("$('#lines').innerText"))
        assert len(texts) == 1
        browser.picture(tmp_path / f"charts-note-{name}.png")

    click(browser, "#download")
    choose(browser, "#downloading", "CSV")
    rows = csv.DictReader(wait_for_download(tmp_path, "chart-*.csv").read_text("utf-8-sig").splitlines())
    assert {row["device"] for row in rows} == {"plug-02"}


@pytest.mark.extended
def test_link_that_is_full_of_unknown_devices_leaves_room_for_own_lines(browser, stack):
    sign_in(browser, stack, "oakfield")
    lines = "&".join(f"d={device}&r=power" for device, site in SITES.items() if site == "elmwood")
    browser.open(f"{stack.url}/charts.html?{lines}&{SPAN}", width=LAPTOP[0], height=LAPTOP[1])
    wait_for_text(browser, "#link-notes", "Left out: 12 devices")

    add_selection(browser, "plug-*", "power")
    wait_for_text(browser, "#lines table", "plug-03")
    assert (list_texts(browser, "h1"), list_means(browser)) == (["Charts"], ["100", "200", "300"])
    assert list_texts(browser, "#link-notes") == []


@pytest.mark.extended
def test_other_error_of_a_device_is_shown_and_not_counted_as_unknown(browser, stack, monkeypatch):
    def refuse(*_):
        raise RejectError("the query took too long")

    monkeypatch.setattr(chart_lines, "query_device_lines", refuse)
    sign_in(browser, stack, "oakfield")
    browser.open(f"{stack.url}/charts.html?d=plug-02&r=power&{SPAN}", width=LAPTOP[0], height=LAPTOP[1])
    wait_for_text(browser, "#lines", "query took too long")
    assert list_texts(browser, "#link-notes") == []
