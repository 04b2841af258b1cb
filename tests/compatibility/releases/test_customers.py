"""A release's journal, stored step, zone, kinds and limited viewer remain. See `write_customers_sample.py`."""

import re
from datetime import UTC, datetime, timedelta

import httpx2
import pytest

from tests.compatibility.releases.add_release import FIRST_DAY
from tests.compatibility.releases.release_commands import query, wait_for_rows
from tests.compatibility.releases.samples import list_stack_cases, releases_with, running_up, unpacked
from tests.compatibility.releases.write_customers_sample import (
    DAILY_TOTALS,
    DATA,
    HISTORY_BY_DAY,
    HISTORY_PRICES,
    JOURNALED_TOTALS,
    PASSWORD,
    PRICES,
    UP,
)
from tests.support.processes import Product, edgewater
from tests.support.wait import DEADLINE_S, until


@pytest.fixture(params=releases_with("customers.tar.xz"), ids=lambda release: release.name, autouse=True)
def in_sample(request, tmp_path, monkeypatch):
    monkeypatch.chdir(unpacked(request.param, "customers", tmp_path))


def test_results_of_the_job_are_read():
    assert query(DAILY_TOTALS) == HISTORY_BY_DAY
    assert query(PRICES) == HISTORY_PRICES


@pytest.mark.parametrize("in_sample", list_stack_cases("customers.tar.xz"), indirect=True)
def test_journaled_messages_arrive_once_with_their_time_and_the_job_continues_in_its_zone():
    with running_up(*UP):
        wait_for_rows(DAILY_TOTALS, [["ash-1", "2025-01-15", 3.0], *HISTORY_BY_DAY])
        wait_for_rows(PRICES, [["ash-1", "later", 3], *HISTORY_PRICES])

    rows = query("SELECT value, ts FROM readings WHERE device = 'ash-1' ORDER BY value")
    assert tuple(value for value, _ in rows) == JOURNALED_TOTALS
    assert all(FIRST_DAY < ts < FIRST_DAY + timedelta(hours=1) for _, ts in rows)


@pytest.mark.parametrize("in_sample", list_stack_cases("customers.tar.xz"), indirect=True)
def test_limited_viewer_sees_the_use_of_only_their_own_counter(tmp_path):
    night = {
        "from": datetime(2025, 1, 14, 22, tzinfo=UTC).timestamp(),
        "to": datetime(2025, 1, 15, 0, tzinfo=UTC).timestamp(),
    }
    with Product(tmp_path, "console", edgewater("console", "--dir", DATA.resolve(), "--port", "0")) as console:
        url = until(lambda: re.search(r"http://127\.0\.0\.1:\d+", console.tail()), what="the console's address")[0]
        with httpx2.Client(base_url=url, timeout=DEADLINE_S, trust_env=False) as client:
            client.post("/api/session", json={"name": "oak", "password": PASSWORD}).raise_for_status()
            (dashboard,) = client.get("/api/dashboards").json()["dashboards"]
            (panel,) = client.get("/api/dashboard-data", params={"id": dashboard["id"], **night}).json()["panels"]
            tables = client.get("/api/tables")

    assert {item["device"]: item["use"]["total"] for item in panel["values"]} == {"oak-1": 4}
    assert tables.status_code == 403
