"""A customer downloads what a dashboard shows, in a real browser."""

import csv
import time
from datetime import UTC, date, datetime

import pyarrow as pa
import pytest
from python_calamine import CalamineWorkbook

from edgewater_server.console.access.auth import Authenticator
from edgewater_server.console.sql import excel_download
from edgewater_server.console.users import ConsoleUsers, set_password
from edgewater_server.serving import password_files
from lake.commits import open_commits
from stream_jobs.engine.registration import register_job
from tests.e2e.console.test_console_customers import PASSWORD, select_option, sign_in, write_heat_pumps
from tests.e2e.console.test_console_dashboards import PHONE, call, choose, list_texts, open_dashboard
from tests.e2e.console.test_console_states import click, wait_for_text
from tests.support.data.registered_jobs import add_step, build_job
from tests.support.fakes.fake_stack import FakeStack
from tests.support.services.browser import wait_for_download

CHOSEN = "oakfield-01,oakfield-02,elmwood-01"
PANELS = [
    {"kind": "sql", "sql": "SELECT 1", "show": "number"},
    {"kind": "chart", "title": "Energy", "readings": ["energy"], "every": "day", "devices": CHOSEN},
    {"kind": "total", "title": "Energy", "reading": "energy", "devices": CHOSEN},
    {"kind": "table", "title": "Visits", "stream": "visits", "columns": ["number"]},
]


@pytest.fixture(scope="module")
def stack(tmp_path_factory):
    directory = tmp_path_factory.mktemp("downloads")
    now_s = int(time.time())
    write_heat_pumps(directory, now_s)
    visits = [
        {"device": "oakfield-01", "ts": datetime.fromtimestamp(now_s - 86_400 * (4 - number), UTC), "number": number}
        for number in (1, 2, 3)
    ]
    with open_commits(directory / "lake") as commits:
        commits.write({"visits": pa.Table.from_pylist(visits)})
        register_job(commits, add_step(build_job("service", "view", numbers="SELECT number FROM visits"), "visits"))
    with FakeStack(directory) as fake_stack:
        yield fake_stack


@pytest.fixture(scope="module")
def dashboard(browser, stack):
    """Share a dashboard, sign in as the customer oakfield, and return the dashboard's id."""
    document = {"version": 9, "name": "Heating", "shared": True, "last_s": 7 * 86_400, "panels": PANELS}
    identifier = call(stack, "do/save-dashboard", {"dashboard": document})["id"]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(password_files, "_SCRYPT_MEMORY", {"n": 2, "r": 1})
        set_password(stack.directory, "oakfield", PASSWORD, devices="site=oakfield")
        stack.console.app.access = Authenticator(ConsoleUsers(stack.directory))
        sign_in(browser, stack, "oakfield")
        yield identifier


@pytest.fixture
def downloads(browser, stack, dashboard, tmp_path):
    """Open the dialog, and return the folder of the files."""
    browser.ask("Browser.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
    open_dashboard(browser, stack, dashboard, PHONE)
    click(browser, "#download")
    browser.until("$('#downloading select') !== null")
    return tmp_path


def read_csv(folder):
    return [*csv.DictReader(wait_for_download(folder, "*.csv").read_text("utf-8-sig").splitlines())]


def test_main_button_saves_the_first_panels_use_per_day_as_a_workbook(browser, downloads):
    assert list_texts(browser, "#downloading option") == [
        "Energy (chart, panel 1)",
        "Energy (total, panel 2)",
        "Visits",
        "Single readings behind the panels",
        "All readings of the chosen devices",
    ]
    click(browser, "#downloading .main")
    workbook = CalamineWorkbook.from_path(wait_for_download(downloads, "heating-energy-*.xlsx"))
    header, *rows = workbook.get_sheet_by_index(0, load_merged_cells=False).to_python()

    assert header == ["ts", "until", "device", "label", "name", "unit", "use", "quality"]
    assert {row[2] for row in rows} == {"oakfield-01", "oakfield-02"}
    # Each uses 1 kWh in an hour. The first and the last day may be incomplete.
    whole_days = rows[2:-4]
    assert len(whole_days) >= 8
    assert {row[6] for row in whole_days} <= {23, 24, 25}
    assert {type(row[0]) for row in whole_days} == {date}, "the reader gives a date for midnight"


@pytest.mark.extended
def test_unsorted_table_has_the_order_of_its_panel(browser, downloads):
    select_option(browser, "#downloading select", "Visits")
    choose(browser, "#downloading", "CSV")
    shown = list_texts(browser, "[data-kind=table] td:last-child > [title]")
    assert [row["number"] for row in read_csv(downloads)] == shown == ["3", "2", "1"]


@pytest.mark.extended
def test_csv_becomes_the_main_button_if_a_workbook_is_too_large(browser, downloads, monkeypatch):
    monkeypatch.setattr(excel_download, "CELLS_MAX", 10)
    select_option(browser, "#downloading select", "Single readings behind the panels")
    click(browser, "#downloading .main")
    wait_for_text(browser, "#downloading [role=alert]", "too large for a workbook. Download it as CSV")

    click(browser, "#downloading .main")
    series = {(row["device"], row["name"]) for row in read_csv(downloads)}
    assert series == {("oakfield-01", "energy"), ("oakfield-02", "energy")}
