"""The SQL page's answers: a panel's parameters, sorting, exact cells, the keys of charts, and the hint of an error."""

import io
import time
from datetime import UTC, datetime

import pytest
from python_calamine import CalamineWorkbook
from starlette.testclient import TestClient

import lake
from edgewater import Job
from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.monitoring.status_poller import StatusPoller
from lake.commits import open_commits
from lake.devices.registry import update_registry
from stream_jobs.engine.registration import register_job
from tests.support.cases import as_extended
from tests.support.data.lake_rows import readings

PARAMETERS = "SELECT epoch($from), epoch($TO), epoch($step), array_to_string($devices, ' ')"
VIEW = {"from": 1_772_323_200, "to": 1_772_409_600, "site": "north"}


@pytest.fixture(scope="module")
def page(tmp_path_factory):
    path = tmp_path_factory.mktemp("stack")
    with lake.open(path / "lake", create=True) as here:
        for device in ("oven", "pump"):
            here.commit({"readings": readings(4, device=device)})
    job = Job("plant")
    job.sql("doubled", "SELECT ts, 2 * value AS twice FROM readings")
    with open_commits(path / "lake") as commits:
        register_job(commits, job)
        update_registry(commits, {"pump": {"site": "north"}}, datetime.now(UTC))
    return TestClient(ConsoleApp(StatusPoller(path)).app, base_url="http://127.0.0.1")


def ask(page, sql, **params):
    return page.post("/api/ask", params=params, json={"sql": sql}).json()


def test_page_and_its_downloads_bind_the_same_values_as_a_panel(page):
    dashboard = {"version": 1, "name": "Same", "panels": [{"kind": "sql", "sql": PARAMETERS}]}
    (panel,) = page.post("/api/dashboard-preview", params=VIEW, json={"dashboard": dashboard}).json()["panels"]
    (row,) = panel["rows"]
    assert (row[:2], row[3]) == ([str(VIEW["from"]), str(VIEW["to"])], "pump")

    assert ask(page, PARAMETERS, **VIEW)["rows"] == [row]
    csv, workbook = (page.post(f"/api/{kind}", params=VIEW, json={"sql": PARAMETERS}) for kind in ("csv", "xlsx"))
    assert csv.text.splitlines()[1].replace('"', "").split(",") == row
    sheet = CalamineWorkbook.from_filelike(io.BytesIO(workbook.content)).get_sheet_by_index(0, load_merged_cells=False)
    assert sheet.to_python()[1] == [*map(float, row[:3]), "pump"]


def test_parameters_default_to_the_last_day_and_all_devices(page):
    before_s = time.time()
    answer = ask(page, PARAMETERS)
    assert answer["from"] <= time.time() - 86_400
    assert before_s <= answer["to"] <= answer["from"] + 86_460
    assert answer["rows"][0][3] == "oven pump"


@pytest.mark.parametrize(
    ("sql", "params", "error"),
    [
        ("SELECT $site", {}, "no parameter $site; a query can use $from"),
        ("SELECT ?", {}, "no parameter $1"),
        ("SELECT $from", {"from": 5, "to": 1}, "must start before it ends"),
        ("SELEC $from", {}, "syntax error"),
        ("SELECT 1", {"sort": "desc:1; FROM readings"}, "is not a direction"),
        ("SELECT 1; SELECT 'unfinished", {"sort": "desc:1"}, "the query failed"),
    ],
)
def test_bad_parameter_or_order_is_explained(page, sql, params, error):
    assert error in ask(page, sql, **params)["error"]


def test_selection_without_devices_is_explained(page):
    assert "No device belongs to the site" in ask(page, PARAMETERS, site="south")["note"]


@pytest.mark.parametrize(
    "ending", [";", "; -- it's fine", "; /* a /* ; */ ' */", *as_extended("", "; /* done */", " -- a; b\n;;\n")]
)
def test_sorted_query_loses_only_the_semicolons_at_its_end(page, ending):
    answer = ask(page, f"SELECT 'ä; --' AS text, range FROM range(200){ending}", sort="desc:2")
    assert answer["rows"][0] == ["ä; --", "199"]
    assert ask(page, answer["sql"])["rows"] == answer["rows"]


def test_cells_have_all_digits_and_null_is_no_text(page):
    cells = {
        "123456789.125::DOUBLE": "123456789.125",
        "0.1::FLOAT": "0.1",
        "3::DOUBLE": "3",
        "'nan'::DOUBLE": "NaN",
        "12345678901234567.89": "12345678901234567.89",
        "''": "",
        "'NULL'": "NULL",
        "NULL": None,
        "NULL::DOUBLE": None,
        "NULL::TEXT": None,
        "NULL::BLOB": None,
    }
    assert ask(page, f"SELECT {', '.join(cells)}")["rows"] == [[*cells.values()]]


@pytest.mark.parametrize(
    ("columns", "expected"),
    [
        ("to_timestamp(n), n % 2 AS meter_number, n AS value", {"value": ["meter_number 0", "meter_number 1"]}),
        ("to_timestamp(n), n AS value, (n % 2)::DOUBLE AS id, 'a'", {"value": ["a id 0", "a id 1"]}),
        ("to_timestamp(n // 2), n % 2 AS L, 5 AS amps, n", {"amps": ["L 0", "L 1"], "n": ["L 0", "L 1"]}),
        ("to_timestamp(n), n % 2 AS stops, n AS value", {"stops": [""], "value": [""]}),
        ("to_timestamp(n // 2), n AS count, n AS value", {"count": [""], "value": [""]}),
        ("to_timestamp(n), n % 2 AS batch_number", {"batch_number": [""]}),
    ],
    ids=["named", "named and last", "repeated times", "small counts", "counts that differ", "the only number"],
)  # fmt: skip
def test_chart_has_a_line_for_each_numeric_key_and_draws_other_whole_numbers(page, columns, expected):
    plots = ask(page, f"SELECT {columns} FROM range(8) t(n)")["chart"]["plots"]
    assert {plot["name"]: [line["name"] for line in plot["lines"]] for plot in plots} == expected


@pytest.mark.parametrize(
    ("columns", "labels"),
    [
        ("hour(ts) AS hour, 'oven', avg(n)", [0]),
        ("avg(n), hour(ts), extract(year FROM ts), dayofweek(ts) AS day_of_week", [1, 2, 3]),
        ("year(ts) AS y, month(ts) AS m, count(*), avg(n)", [0, 1]),
        ("n::TEXT, count(*) AS hours, 40 + max(n) AS month, avg(n)", []),
        ("'oven', n // 2 AS stops, n / 2, n", []),
    ],
    ids=["hour", "last and unnamed", "year and month by any name", "amounts", "rows stay alike"],
)
def test_parts_of_a_time_label_the_bars_and_amounts_do_not(page, columns, labels):
    rows = "SELECT range AS n, TIMESTAMP '2026-11-01' + to_hours(500 * range) AS ts FROM range(6)"
    answer = ask(page, f"SELECT {columns} FROM ({rows}) GROUP BY ALL")
    assert [index for index, column in enumerate(answer["columns"]) if column["is_key"]] == labels


def test_unix_time_without_a_zone_gets_a_warning_outside_utc(page, tmp_path):
    lake.open(tmp_path / "lake", create=True).close()
    console = ConsoleApp(StatusPoller(tmp_path))
    console.timezone = "Europe/Berlin"
    berlin = TestClient(console.app, base_url="http://127.0.0.1")

    (warning,) = ask(berlin, "SELECT epoch_ms(5), $from; -- a number")["warnings"]
    assert "write to_timestamp(number / 1e3)" in warning
    assert ask(berlin, "SELECT epoch_ms($from)")["warnings"] == []
    assert ask(page, "SELECT epoch_ms(5)")["warnings"] == []


@pytest.mark.parametrize(
    ("typed", "meant"), [("wdie", "wide"), ("dubled", "doubled"), *as_extended(("lastest", "latest"))]
)
def test_unknown_table_gets_the_views_in_its_hint_and_no_internal_tables(page, typed, meant):
    error = ask(page, f"FROM {typed}")["error"]
    assert f"did you mean {meant}?" in error
    listed = error.rpartition("tables: ")[2].split(", ")
    assert listed == sorted(
        table["name"] for table in page.get("/api/tables").json()["tables"] if not table["is_internal"]
    )
