"""A release's retained message, correction, declared meter and job panel remain. See `write_meters_sample.py`."""

import re
from datetime import timedelta

import httpx2
import pytest
from paho.mqtt import subscribe

from tests.compatibility.releases.release_commands import query, wait_for_rows
from tests.compatibility.releases.samples import list_stack_cases, releases_with, running_up, unpacked
from tests.compatibility.releases.write_customers_sample import DATA, UP
from tests.compatibility.releases.write_meters_sample import (
    CORRECTION,
    COSTS,
    DAY,
    RETAINED_PAYLOAD,
    RETAINED_TOPIC,
    TRUE_COUNTS,
    append_count,
    read_mqtt_port,
)
from tests.support import forked
from tests.support.processes import Product, edgewater
from tests.support.wait import DEADLINE_S, until


@pytest.fixture(params=releases_with("meters.tar.xz"), ids=lambda release: release.name, autouse=True)
def folder(request, tmp_path, monkeypatch):
    sample = unpacked(request.param, "meters", tmp_path)
    monkeypatch.chdir(sample)
    return sample


@pytest.mark.parametrize("folder", list_stack_cases("meters.tar.xz"), indirect=True)
def test_retained_message_is_delivered_and_the_job_continues():
    with running_up(*UP):
        message = subscribe.simple(RETAINED_TOPIC, hostname="127.0.0.1", port=read_mqtt_port())
        append_count(7, 33.0)
        wait_for_rows(COSTS, [["meter-1", 25.0]])

    assert (message.payload, message.retain) == (RETAINED_PAYLOAD, True)


def test_correction_is_not_applied_twice(folder):
    repeated = forked.run(edgewater(*CORRECTION), cwd=folder)

    assert repeated.returncode != 0
    assert "--again" in repeated.stderr
    assert query("SELECT value FROM readings ORDER BY ts") == [[count] for count in TRUE_COUNTS]
    assert query("SELECT device, name, scale FROM edgewater_corrections") == [["meter-1", "energy", "1/2"]]


@pytest.mark.parametrize("folder", list_stack_cases("meters.tar.xz"), indirect=True)
def test_new_correction_is_recorded_beside_the_old_one_which_still_refuses_a_repeat(folder):
    append_count(7, 66.0)
    late_hour = "--from", "2025-01-14T07:00Z", "--to", "2025-01-14T08:00Z"

    commands = CORRECTION, (*CORRECTION, *late_hour), (*CORRECTION, "--to", "2025-01-14T07:00Z")
    assert [forked.run(edgewater(*command), cwd=folder).returncode for command in commands] == [1, 0, 1]
    assert query("SELECT value FROM readings ORDER BY ts") == [[count] for count in (*TRUE_COUNTS, 33.0)]
    assert query("SELECT count(*), arg_max(row_count, after_transaction) FROM edgewater_corrections") == [[2, 1]]


@pytest.mark.parametrize("folder", list_stack_cases("meters.tar.xz"), indirect=True)
def test_panels_show_the_use_of_the_declared_meter_and_the_costs_of_the_job(tmp_path):
    day = {"from": DAY.timestamp(), "to": (DAY + timedelta(days=1)).timestamp()}
    with Product(tmp_path, "console", edgewater("console", "--dir", DATA.resolve(), "--port", "0")) as console:
        url = until(lambda: re.search(r"http://127\.0\.0\.1:\d+", console.tail()), what="the console's address")[0]
        with httpx2.Client(base_url=url, timeout=DEADLINE_S, trust_env=False) as client:
            (dashboard,) = client.get("/api/dashboards").json()["dashboards"]
            panels = client.get("/api/dashboard-data", params={"id": dashboard["id"], **day}).json()["panels"]

    assert [item["use"]["total"] for panel in panels for item in panel["values"]] == pytest.approx([40, 20])
