"""Use controls on a phone, as an editor and as a customer."""

import time

from edgewater.status.services import AlarmsStatus
from edgewater_server.console.access.auth import Authenticator
from edgewater_server.console.users import ConsoleUsers, set_password
from edgewater_server.serving import password_files
from tests.e2e.console.plant import write_points
from tests.e2e.console.test_console_customers import PASSWORD, sign_in
from tests.e2e.console.test_console_dashboards import PHONE, call, choose, open_editor
from tests.e2e.console.test_console_states import click, wait_for_text
from tests.support.fakes.fake_controls import FakeControls
from tests.support.fakes.fake_stack import FakeStack

PUMP = "[data-control=pump]"
HEATING = "[data-control=heating]"
ON, OFF = (f"{PUMP} [data-value={value}]" for value in ("on", "off"))


def open_on_phone(browser, stack, address):
    browser.open(f"{stack.url}/{address}", width=PHONE[0], height=PHONE[1])
    browser.until(f"$({ON!r})?.ariaDisabled === 'false'")
    assert browser.value("document.documentElement.scrollWidth") <= PHONE[0]
    assert browser.value(f"$({OFF!r}).offsetHeight") >= 48


def check_report_is_first_and_largest(browser, control, expected):
    """Only the control's name may be above the report."""
    parts = browser.value(f"""[...$({control!r}).querySelectorAll('h3, b, .buttons > *, .state')].map((part) => ({{
        text: part.textContent, top: part.getBoundingClientRect().top,
        size: parseFloat(getComputedStyle(part).fontSize),
    }}))""")
    name, report, *others = sorted(parts, key=lambda part: part["top"])
    assert report["text"] == expected
    assert report["size"] > max(part["size"] for part in (name, *others))


def test_editor_and_customer_switch_a_pump_and_a_stale_page_sends_only_off(browser, tmp_path, monkeypatch):
    monkeypatch.setattr(password_files, "_SCRYPT_MEMORY", {"n": 2, "r": 1})
    write_points(tmp_path, "oak-well", "depth", [(int(time.time()) - 60 * age, 4.0 + age % 3) for age in range(30)])
    with FakeControls(tmp_path) as service, FakeStack(tmp_path) as stack:
        stack.alarms = AlarmsStatus()
        stack.write()

        # The editor adds a panel, and taps twice on the page of a device without rows.
        document = {"version": 1, "name": "Wells", "shared": True, "panels": [{"kind": "alarms", "height": 1}]}
        identifier = call(stack, "do/save-dashboard", {"dashboard": document})["id"]
        open_editor(browser, stack, identifier, PHONE)
        click(browser, "#add")
        choose(browser, "#panel-form", "Controls")
        choose(browser, "#control-names", "pump")
        browser.until(f"$('.preview[inert] {PUMP}') && !$('.preview {HEATING}')")
        browser.picture(tmp_path / "editor-form.png")
        click(browser, "#panel-form .bar > button.main:not([aria-pressed])")
        click(browser, "#save")
        browser.until("$('#viewing') !== null")

        open_on_phone(browser, stack, "device.html?id=new-well")
        browser.value(f"$({ON!r}).click(); $({ON!r}).click()")
        wait_for_text(browser, PUMP, "Accepted")
        wait_for_text(browser, PUMP, "Wanted on, by somebody at the console")
        browser.picture(tmp_path / "editor-device-without-rows.png")

        stack.devices = [stack.device("oak-well", silent=True, problem="function relay: OSError: <b>bus</b> 7")]
        stack.write()
        for width, height in ((1440, 900), PHONE):
            browser.open(f"{stack.url}/device.html?id=oak-well", width=width, height=height)
            wait_for_text(browser, HEATING, "Commands go to the topic estate/oak-well/set.")
            check_report_is_first_and_largest(browser, HEATING, "19.5")
            wait_for_text(browser, f"{HEATING} .reported", "no message since")
            wait_for_text(browser, HEATING, "an error in function relay: OSError: <b>bus</b> 7")
            browser.picture(tmp_path / f"editor-device-{width}.png")

            browser.open(f"{stack.url}/dashboard.html?id={identifier}", width=width, height=height)
            wait_for_text(browser, PUMP, "Offline")
            check_report_is_first_and_largest(browser, PUMP, "Offline")
            wait_for_text(browser, "[data-kind=controls]", "no message since")
            note = "$('.reported > .warn')"
            assert browser.value(f"{note}.getBoundingClientRect().right <= $({PUMP!r}).getBoundingClientRect().right")
            browser.picture(tmp_path / f"editor-panel-{width}.png")

        unshared = call(stack, "do/save-dashboard", {"dashboard": document | {"name": "Own", "shared": False}})["id"]
        set_password(tmp_path, "oak", PASSWORD, devices="site=oak")
        stack.console.app.access = Authenticator(ConsoleUsers(tmp_path))
        sign_in(browser, stack, "oak")
        browser.open(f"{stack.url}/dashboard.html?id={unshared}", width=PHONE[0], height=PHONE[1])
        wait_for_text(browser, "main", "is shared with your account")

        # The relay is silent, and still gets its commands.
        open_on_phone(browser, stack, "device.html?id=oak-well")
        wait_for_text(browser, "[data-control=valve]", "Your account may not change this.")
        browser.value(f"typeInto('{HEATING} input', '22.5')")
        choose(browser, HEATING, "Set")
        wait_for_text(browser, HEATING, "Wanted 22.5, by hand")
        wait_for_text(browser, HEATING, "Accepted")
        assert "estate/" not in browser.value("document.body.innerHTML")
        assert "OSError" not in browser.value("$('#controls').innerHTML")
        browser.picture(tmp_path / "customer-device.png")

        open_on_phone(browser, stack, f"dashboard.html?id={identifier}")
        assert "elm" not in browser.value("document.body.innerHTML")
        browser.picture(tmp_path / "customer-panel.png")
        assert browser.errors == []

        # The console is away during a tap, and comes back.
        browser.ask("Network.enable")
        browser.ask("Network.setBlockedURLs", urls=["*/api/controls?*", "*/api/do/control"])
        click(browser, OFF)
        wait_for_text(browser, PUMP, "It is not known whether this arrived.")
        browser.ask("Network.setBlockedURLs", urls=[])
        wait_for_text(browser, PUMP, "has had no effect")
        assert "console" not in browser.value(f"$('{PUMP} .verdict').textContent")
        browser.picture(tmp_path / "customer-lost-tap.png")

        # The phone wakes after an hour, and the tap comes before the page has drawn or fetched anything.
        browser.ask("Network.setBlockedURLs", urls=["*/api/controls?*"])
        browser.value(f"const awake = Date.now; Date.now = () => awake() + 3600e3; $({ON!r}).click()")
        wait_for_text(browser, PUMP, "was not sent")
        wait_for_text(browser, PUMP, "Only Off can be sent.")
        browser.picture(tmp_path / "customer-stale.png")
        click(browser, OFF)
        wait_for_text(browser, PUMP, "Accepted")

    assert [(request.user, request.device, request.value) for request in service.requests] == [
        ("somebody at the console", "new-well", "on"),
        ("oak", "oak-well", "22.5"),
        ("oak", "oak-well", "off"),
    ]
