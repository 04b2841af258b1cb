"""Operators acknowledge, mute, annotate and close the alarms of a real alarm service, in a real browser."""

import time
from datetime import datetime

import pytest

from edgewater.status.services import AlarmsStatus
from edgewater_server.alarms.tracking.table import acknowledge_alarm, mute_alarm, set_note
from edgewater_server.console.access.auth import Authenticator
from edgewater_server.console.users import ConsoleUsers, set_password
from edgewater_server.serving import password_files
from tests.component.edgewater_server.alarms.delivery.test_delivery_queue import send
from tests.component.edgewater_server.alarms.test_service import AlarmSetup
from tests.e2e.console.plant import register
from tests.e2e.console.test_console_customers import PASSWORD, sign_in
from tests.e2e.console.test_console_dashboards import LAPTOP, PHONE, call, find_centre, list_texts, open_dashboard
from tests.e2e.console.test_console_layout import list_violations
from tests.e2e.console.test_console_states import click, wait_for_text
from tests.support.fakes.fake_stack import FakeStack
from tests.support.required import requires

HOT = '[[alarms]]\nname = "hot"\nreading = "temperature"\nabove = 80\nto = "me"\n'
NOTE = "<b>valve</b> ordered"


@pytest.fixture
def service(tmp_path):
    """Provide an alarm service with the open alarms 1, of the oven, and 2, of the kiln."""
    setup = AlarmSetup(tmp_path, HOT)
    register(tmp_path, {"oven": {"site": "oak"}, "kiln": {"site": "elm"}})
    send(setup, oven=90)
    send(setup, kiln=95)
    return setup


@pytest.fixture
def stack(tmp_path, service, monkeypatch):
    monkeypatch.setattr(password_files, "_SCRYPT_MEMORY", {"n": 2, "r": 1})
    set_password(tmp_path, "anna", PASSWORD, "change")
    set_password(tmp_path, "oak", PASSWORD, devices="site=oak")
    fake_stack = FakeStack(tmp_path)
    fake_stack.alarms = AlarmsStatus(alarms_watched=1, rules=[("hot", "temperature above 80", "me")])
    with fake_stack:
        yield fake_stack


def open_alarms(browser, stack, user, size=LAPTOP):
    stack.console.app.access = Authenticator(ConsoleUsers(stack.directory))
    sign_in(browser, stack, user)
    browser.open(f"{stack.url}/alarms.html", width=size[0], height=size[1])
    browser.until("$('#which') !== null")


def choose_action(browser, action, number):
    click(browser, f'[aria-label="{action} alarm {number}"]')


def choose_tab(browser, position):
    click(browser, f"#which button:nth-child({position})")


def fill_in(browser, text):
    browser.until("$('#change-alarm')?.open")
    browser.value(f"typeInto('#change-alarm input', {text!r})")


def double_click(browser, selector, between):
    """Click twice at the same point. `between` is a condition that the first click brings about."""
    browser.until(f"$({selector!r}) !== null")
    point = find_centre(browser, f"$({selector!r})")
    for count in (1, 2):
        for kind in ("mousePressed", "mouseReleased"):
            browser.ask("Input.dispatchMouseEvent", type=kind, button="left", clickCount=count, **point)
        browser.until(between)


def read_hours_muted(browser, selector=".history strong time"):
    """Return the hours until the end of the mute that the page shows."""
    end = datetime.fromisoformat(browser.value(f"$({selector!r}).dateTime"))
    return round((end.timestamp() - time.time()) / 3600)


def test_acknowledged_alarm_is_muted_for_a_chosen_time_and_says_so_when_it_returns(browser, stack, service):
    requires("node-modules")
    open_alarms(browser, stack, "anna", PHONE)
    choose_action(browser, "Acknowledge", 1)
    wait_for_text(browser, "#which", "Acknowledged 1")
    choose_tab(browser, 2)
    choose_action(browser, "Mute", 1)
    fill_in(browser, "soon")
    click(browser, "#change-alarm .main")
    wait_for_text(browser, "#change-alarm .notice", "soon")
    assert list_violations(browser) == []

    fill_in(browser, "3d")
    click(browser, "#change-alarm .main")
    wait_for_text(browser, ".history", "by anna. Mail and chat are held back; webhooks and controls are not.")
    assert read_hours_muted(browser) == 72

    send(service, oven=20)
    send(service, oven=91)
    open_alarms(browser, stack, "anna", PHONE)
    wait_for_text(browser, "#list tbody tr", "temperature 91")
    assert read_hours_muted(browser) == 72
    assert browser.value("findClippedTexts()") == []

    choose_action(browser, "Mute", 3)
    fill_in(browser, "0h60m")
    click(browser, "#change-alarm .main")
    wait_for_text(browser, ".toast", "Muted for 0h60m")
    browser.until("Date.parse($('.history strong time').dateTime) < Date.now() + 2 * 3600_000")
    assert read_hours_muted(browser) == 1

    choose_action(browser, "Unmute", 3)
    wait_for_text(browser, ".history", "Was muted by anna; unmuted by anna")
    choose_tab(browser, 3)
    wait_for_text(browser, ".history", "Acknowledged by anna")
    assert "Muted until" not in browser.value("$('#list').innerText")
    assert browser.errors == []


@pytest.mark.extended
def test_closing_asks_first_a_double_click_changes_one_alarm_and_ended_says_who_did_what(browser, stack, service):
    open_alarms(browser, stack, "anna")
    # The first click moves alarm 1, and its Acknowledge, under the pointer.
    double_click(browser, '[aria-label="Acknowledge alarm 2"]', "$('#which').innerText.includes('Acknowledged 1')")
    choose_action(browser, "Close", 1)
    wait_for_text(browser, "#change-alarm", "Close alarm 1?")
    click(browser, "#change-alarm .end")
    browser.until("$('#change-alarm') === null")

    choose_tab(browser, 2)
    choose_action(browser, "Close", 2)
    browser.until("$('#change-alarm')?.open")
    double_click(browser, "#change-alarm .main", "true")
    wait_for_text(browser, "#which", "Ended 1")
    service.process.run_once()

    choose_tab(browser, 3)
    wait_for_text(browser, ".history", "Closed by anna")
    actions = [line.partition(",")[0] for line in list_texts(browser, ".history li")]
    assert actions == ["Acknowledged by anna", "Closed by anna"]
    assert list_texts(browser, "#which button") == ["Open 1", "Acknowledged 0", "Ended 1"]
    assert browser.errors == []


def test_note_stays_text_and_a_colleagues_note_is_shown_before_it_is_replaced(browser, stack, service):
    open_alarms(browser, stack, "anna")
    choose_action(browser, "Note", 1)
    fill_in(browser, NOTE)
    set_note(service.lake, 1, "ben", "called the plumber")
    send(service, oven=20)
    wait_for_text(browser, "#change-alarm .notice", "Note by ben: called the plumber")
    click(browser, "#change-alarm .main")
    choose_tab(browser, 3)
    wait_for_text(browser, ".history", f"Note by anna: {NOTE}")

    choose_action(browser, "Note", 1)
    fill_in(browser, "")
    click(browser, "#change-alarm .main")
    browser.until("$('.history') === null")
    assert browser.errors == []


def test_customer_sees_the_mute_on_the_page_and_in_a_panel_but_no_name_note_or_button(browser, stack, service):
    document = {"version": 1, "name": "Ovens", "shared": True, "panels": [{"kind": "alarms", "width": 12}]}
    identifier = call(stack, "do/save-dashboard", {"dashboard": document})["id"]
    mute_alarm(service.lake, 1, "benjamin", 7200)
    send(service, oven=20)
    send(service, oven=91)
    acknowledge_alarm(service.lake, 3, "benjamin", NOTE)
    assert "benjamin" in str(call(stack, "alarms"))

    open_alarms(browser, stack, "oak")
    choose_tab(browser, 2)
    wait_for_text(browser, ".history", "by an operator. Mail and chat")
    assert read_hours_muted(browser) == 2
    assert list_texts(browser, "#list button") == []
    browser.value("fetch('api/alarms').then((response) => response.text()).then((text) => window.answer = text)")
    browser.until("window.answer")
    assert [word for word in ("benjamin", "valve", "kiln") if word in browser.value("window.answer")] == []

    open_dashboard(browser, stack, identifier)
    wait_for_text(browser, ".panel", "acknowledged by an operator, muted until")


@pytest.mark.extended
@pytest.mark.parametrize("user", ["anna", "oak"])
def test_overview_and_the_pages_of_devices_say_until_when_an_alarm_is_muted(browser, stack, service, user):
    mute_alarm(service.lake, 1, "benjamin", 7200)
    send(service, oven=20)
    send(service, oven=91)
    fields = service.process.get_status_fields()
    stack.alarms = AlarmsStatus(alarms_watched=1, alarms_open=2, open_alarms=fields["open_alarms"])
    stack.write()
    open_alarms(browser, stack, user)

    places = {"index.html": "#open-alarms li", "devices.html": "#list tr", "device.html?id=oven": ".top"}
    for page, place in places.items():
        browser.open(f"{stack.url}/{page}", width=PHONE[0], height=PHONE[1])
        wait_for_text(browser, "main", ", muted until")
        (muted,) = [text for text in list_texts(browser, place) if "muted" in text]
        assert "oven" in muted
        assert read_hours_muted(browser, "main .muted time") == 2
        assert browser.value("findClippedTexts()") == []


@pytest.mark.extended
def test_page_introduces_alarms_without_rules_and_warns_only_of_a_service_that_has_stopped(browser, tmp_path):
    service = AlarmSetup(tmp_path, HOT)  # It creates the lake, and writes no status.
    with FakeStack(tmp_path) as stack:
        browser.open(f"{stack.url}/alarms.html", width=LAPTOP[0], height=LAPTOP[1])
        wait_for_text(browser, "#title", "No alarm rule is defined")
        wait_for_text(browser, "#start", "[[alarms]]")

        send(service, oven=90)
        browser.open(f"{stack.url}/alarms.html", width=LAPTOP[0], height=LAPTOP[1])
        wait_for_text(browser, "#title", "The alarms service is not running")
        wait_for_text(browser, "#stopped", "edgewater status")
