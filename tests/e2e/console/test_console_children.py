"""The console lists a gateway's child, and its page leads to the gateway."""

import time
from pathlib import Path

import pyarrow as pa

import lake
from tests.support.data.lake_rows import readings
from tests.support.data.minutes import ingest
from tests.support.fakes.fake_stack import FakeStack
from tests.support.services.browser import Browser

DESK = {"width": 1440, "height": 900}


def test_list_leads_to_the_child_which_names_its_silent_gateway(browser: Browser, tmp_path: Path) -> None:
    seen_s = time.time() - 900
    children = ["gw1~meter-1", "gw1~meter-7"]
    with lake.open(tmp_path / "lake", create=True) as here:
        times = pa.array([int(seen_s - age_s) * 1_000_000 for age_s in range(30)], pa.timestamp("us", tz="UTC"))
        for name in children:
            rows = readings(30, device=name, names=["voltage", "energy"])
            ingest(here, rows.set_column(0, "ts", times).set_column(9, "received_at", times))
    with FakeStack(tmp_path) as stack:
        gateway = stack.device("gw1") | {"seen_at": seen_s, "silent": True, "agent_version": "0.3.0", "reconnects": 37}
        stack.devices = [
            gateway,
            *(stack.device(name) | {"seen_at": seen_s, "gateway_away": True} for name in children),
        ]
        stack.write()

        def follow_link(device: str) -> None:
            link = f"document.querySelector('main a[title=\"{device}\"]')"
            browser.until(f"{link} !== null")
            browser.open(browser.value(f"{link}.href"), **DESK)
            browser.until(
                f"document.querySelector('h1')?.textContent === '{device}' && !!document.querySelector('.facts')"
            )

        browser.open(f"{stack.url}/devices.html", **DESK)
        browser.until("document.body.textContent.includes('gw1~meter-7')")
        browser.picture(tmp_path / "list.png")
        follow_link("gw1~meter-7")
        browser.until("document.body.textContent.includes('Its gateway')")
        browser.until("document.querySelectorAll('.plot canvas').length === 2")
        assert "Sending as expected" not in browser.value("document.body.textContent")
        browser.picture(tmp_path / "child.png")
        follow_link("gw1")
        assert "reconnects37agent0.3.0" in browser.value("document.querySelector('.facts').textContent")
        assert browser.errors == []
        browser.open("about:blank", **DESK)  # The page would keep polling during the next test.
