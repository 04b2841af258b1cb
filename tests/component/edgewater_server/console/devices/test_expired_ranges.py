"""Downloads and charts of periods that retention has thinned, as a customer gets them."""

import csv
import io
import time
from contextlib import contextmanager
from datetime import UTC, datetime

import pyarrow as pa
import pytest
from python_calamine import CalamineWorkbook
from starlette.testclient import TestClient

import lake
from edgewater_server.console.access.auth import Authenticator
from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.device_data.stream_columns import query_stream_columns
from edgewater_server.console.devices import download_queries
from edgewater_server.console.monitoring.status_poller import StatusPoller
from edgewater_server.console.users import ConsoleUsers, set_password
from edgewater_server.serving import password_files
from lake.commits import open_commits
from tests.component.edgewater_server.console.dashboards.test_routes import WORDS, save, sign_in
from tests.support.cases import as_extended

HOUR_S = 3600
DAY_S = 86_400
NOW_S = int(time.time()) // HOUR_S * HOUR_S
TIMES_S = range(NOW_S - 18 * DAY_S, NOW_S, 20)
TIERS = {"readings": 2, "readings_1m": 5, "readings_1h": 8, "readings_text": 4, "motors": 2}


def measure(at_s):
    return float(at_s // 20 % 101)


def make_rows(device, times_s, **columns):
    times = pa.array([at_s * 1_000_000 for at_s in times_s], pa.timestamp("us", "UTC"))
    return pa.table({"ts": times, "device": [device] * len(times), **columns})


def make_numbers(device, times_s):
    return make_rows(device, times_s, name=["level"] * len(times_s), value=[*map(measure, times_s)])


@contextmanager
def open_console(directory, ages_days):
    """Write eighteen days, let them expire, and yield a client of the console."""
    (directory / "run").mkdir()
    days_s = range(TIMES_S.start, NOW_S, DAY_S // 2)
    with lake.open(directory / "lake", create=True) as here:
        with here.transaction() as change:
            change.append("readings", make_numbers("oak-1", TIMES_S))
            change.append("readings", make_numbers("elm-1", days_s))
            change.append("readings", make_numbers("oak-old", [NOW_S - 3 * DAY_S]))
            change.append("readings_text", make_rows("oak-1", days_s, name=["mode"] * 36, value=["on"] * 36))
            change.append("motors", make_rows("oak-1", days_s, rpm=[7] * 36))
        here.maintain({table: days * DAY_S for table, days in ages_days.items()})

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(password_files, "_SCRYPT_MEMORY", {"n": 2, "r": 1})
        set_password(directory, "anna", WORDS)
        set_password(directory, "oak", WORDS, devices="oak-*")
        app = ConsoleApp(StatusPoller(directory)).app
        app.access = Authenticator(ConsoleUsers(directory))
        with TestClient(app, base_url="http://127.0.0.1:8088") as client:
            sign_in(client, "oak")
            yield client


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    return tmp_path_factory.mktemp("tiers")


@pytest.fixture(scope="module")
def page(directory):
    with open_console(directory, TIERS) as client:
        yield client


def get(page, route, first_day, last_day, **params):
    """Request the period between two ages in days."""
    period = {"from": NOW_S - round(first_day * DAY_S), "to": NOW_S - round(last_day * DAY_S)}
    return page.get(f"/api/{route}", params={"device": "oak-1"} | period | params).raise_for_status()


def read_numbers(answer):
    return [row for row in csv.DictReader(io.StringIO(answer.text.lstrip("\ufeff"))) if row["value"]]


def check_numbers(rows, first_day, last_day):
    """Check that the rows follow each other without a gap, and that each has the figures of its time."""
    at_s = NOW_S - round(first_day * DAY_S)
    for row in rows:
        length_s = {"hour": HOUR_S, "minute": 60, "": 20}[row["period"]]
        values = [*map(measure, range(at_s, at_s + length_s, 20))]
        assert datetime.fromisoformat(row["ts"]) == datetime.fromtimestamp(at_s, UTC)
        assert float(row["value"]) == pytest.approx(sum(values) / len(values))
        if row["period"]:
            assert [float(row[key]) for key in ("count", "min", "max")] == [len(values), min(values), max(values)]
        at_s += length_s
    assert at_s == NOW_S - round(last_day * DAY_S)


@pytest.mark.parametrize(
    ("first_day", "last_day", "periods"),
    [
        (7, 1.5, ["hour", "minute", ""]),
        (2.25, 1.75, ["minute", ""]),
        *as_extended((7, 6, ["hour"]), (3.0625, 3, ["minute"])),
    ],
)
def test_download_has_each_number_once_in_the_finest_form_that_is_left(page, first_day, last_day, periods):
    answer = get(page, "download", first_day, last_day)
    rows = read_numbers(answer)

    assert [*dict.fromkeys(row["period"] for row in rows)] == periods
    check_numbers(rows, first_day, last_day)
    assert "-partly-expired.csv" in answer.headers["content-disposition"]
    assert "is the mean of one" in answer.headers["edgewater-note"]
    assert "Numbers before" not in answer.headers["edgewater-note"]
    assert ("Texts before" in answer.headers["edgewater-note"]) == (first_day > TIERS["readings_text"])


def test_download_of_too_many_minutes_has_hours_between_the_minutes_at_its_ends(page, monkeypatch):
    monkeypatch.setattr(download_queries, "MINUTE_ROWS_MAX", 1000)
    rows = read_numbers(get(page, "download", 4.0625, 3.0625))
    assert [row["period"] for row in rows] == ["minute"] * 30 + ["hour"] * 23 + ["minute"] * 30
    check_numbers(rows, 4.0625, 3.0625)


def test_download_of_a_whole_period_has_the_plain_columns_and_no_note(page):
    answer = get(page, "download", 0.1, 0)
    assert list(read_numbers(answer)[0]) == ["ts", "device", "name", "value", "text"]
    assert "edgewater-note" not in answer.headers
    assert "expired" not in answer.headers["content-disposition"]


def test_workbook_has_the_customers_device_of_which_only_minutes_are_left(page):
    answer = get(page, "download", 3.0625, 2.9375, device="", format="xlsx")
    cells = (
        CalamineWorkbook.from_filelike(io.BytesIO(answer.content))
        .get_sheet_by_index(0, load_merged_cells=False)
        .to_python()
    )
    assert {row[1] for row in cells[1:]} == {"oak-1", "oak-old"}


@pytest.mark.parametrize(("first_day", "last_day"), [(10, 7), (6.02, 6.01)])
def test_download_says_from_when_it_has_all_numbers(page, first_day, last_day):
    assert "Numbers before" in get(page, "download", first_day, last_day).headers["edgewater-note"]


def test_download_and_chart_of_a_stream_say_that_rows_have_expired(page, directory):
    assert get(page, "download", 3, 0, stream="motors").headers["edgewater-note"].startswith("Rows before")

    snapshot = open_commits(directory).snapshot()
    long, short = (
        query_stream_columns(snapshot, "oak-1", ["motors"], {}, (NOW_S - days * DAY_S, NOW_S), 100) for days in (3, 1)
    )
    assert long["note"].startswith("Rows before")
    assert "note" not in short


def test_download_says_what_it_lacks_if_nothing_outlives_the_numbers(tmp_path):
    with open_console(tmp_path, {"readings": 2, "readings_1m": 2}) as page:
        answer = get(page, "download", 3, 1.9)
        assert "period" not in read_numbers(answer)[0]
        assert answer.headers["edgewater-note"].startswith("Numbers before")
        assert get(page, "series", 3, 1.9).json()["note"].startswith("Values before")


def test_chart_of_a_day_whose_minutes_have_expired_has_its_hours(page):
    chart = get(page, "series", 7, 6).json()
    (line,) = chart["readings"]
    assert (chart["step"], len(line["at"])) == (HOUR_S, 24)
    assert sum(line["sum"]) == sum(map(measure, range(NOW_S - 7 * DAY_S, NOW_S - 6 * DAY_S, 20)))
    assert "only whole hours are left" in chart["note"]
    assert "note" not in get(page, "series", 4, 3).json()


def test_dashboard_of_a_day_whose_minutes_have_expired_has_its_hours(page):
    sign_in(page, "anna")
    document = {"version": 1, "name": "Plant", "shared": True, "panels": [{"kind": "chart", "readings": ["level"]}]}
    dashboard = save(page, document).raise_for_status().json()["id"]
    sign_in(page, "oak")

    answer = get(page, "dashboard-data", 7, 6, id=dashboard).json()
    assert [len(line["at"]) for line in answer["panels"][0]["lines"]] == [24]
    assert "only whole hours are left" in answer["note"]


@pytest.mark.parametrize("suffix", ["csv", "xlsx"])
def test_download_of_a_query_has_the_note_that_the_page_shows(page, suffix):
    old, recent = ({"sql": f"SELECT count(*) FROM readings WHERE ts > now() - INTERVAL {days} DAY"} for days in (4, 1))
    sign_in(page, "anna")
    note = page.post("/api/ask", json=old).json()["note"]
    thinned, whole = (page.post(f"/api/{suffix}", json=query).raise_for_status().headers for query in (old, recent))
    sign_in(page, "oak")

    assert thinned["edgewater-note"] == note
    assert thinned["content-disposition"] == f'attachment; filename="result-partly-expired.{suffix}"'
    assert "edgewater-note" not in whole
    assert whole["content-disposition"] == f'attachment; filename="result.{suffix}"'
