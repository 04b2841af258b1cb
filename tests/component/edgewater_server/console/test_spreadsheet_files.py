"""Download files as the console's buttons do, and as programs do, for the operator anna and the customer oak."""

import codecs
import csv
import io
import json
import random
from datetime import timedelta

import duckdb
import pyarrow as pa
import pytest
from python_calamine import CalamineWorkbook
from starlette.testclient import TestClient

from edgewater.file_formats import FileOptions, Plan, plan_file, read_batches
from edgewater_server.console.access.auth import Authenticator
from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.monitoring.status_poller import StatusPoller
from edgewater_server.console.users import ConsoleUsers, set_password
from edgewater_server.serving import password_files
from lake.commits import open_commits
from lake.devices.registry import update_registry
from lake.output.output_formats import format_duration
from lake.tables.schema import READINGS
from stream_jobs.engine.registration import register_job
from tests.component.edgewater_server.console.dashboards.test_routes import WORDS
from tests.component.edgewater_server.console.dashboards.test_sharing import NOON, get, share, sign_in
from tests.support.data.registered_jobs import add_step, build_job
from tests.support.seeds import current_seed

TRIPS = [("oak-1", 5400, 7.5, "Köln"), ("oak-2", -300, 9.0, "=1+1"), ("elm-1", 172_800, 45.0, "Bonn")]
REGISTRY = {
    "oak-1": {"site": "oak", "name": "Van Jürgen", "max_temp.unit": "°C"},
    "oak-2": {"site": "oak", "name": "=van", "timed.max_temp.unit": "°C"},
    "oak-3": {"site": "oak", "max_temp.unit": "K"},
    "elm-1": {"site": "elm", "max_temp.unit": "°F"},
}
VIEW = "SELECT *, to_seconds(seconds) AS took, town AS label, 'cold' AS name, max_temp AS value FROM trips"
TABLE = {"kind": "table", "stream": "timed", "columns": ["took", "max_temp", "town"]}
# Each value as people get it, and as the CSV of release 0.8 has it.
VALUES = {
    "INTERVAL 90 MINUTE": ("1:30:00", "[0, 0, 5400000000000]"),
    "INTERVAL 0 SECOND": ("0:00:00", "[0, 0, 0]"),
    "INTERVAL '1.25 seconds'": ("0:00:01.25", "[0, 0, 1250000000]"),
    "INTERVAL '2 days -1 hour'": ("47:00:00", "[0, 2, -3600000000000]"),
    "-INTERVAL '0.5 seconds'": ("'-0:00:00.5", "[0, 0, -500000000]"),
    "INTERVAL 1 YEAR": ("12 months", "[12, 0, 0]"),
    "INTERVAL '1 month 2 days'": ("1 month 48:00:00", "[1, 2, 0]"),
    "NULL::INTERVAL": ("", ""),
    "{'stops': [INTERVAL 1 HOUR, NULL]}": ('{"stops": ["1:00:00", null]}', '{"stops": [[0, 0, 3600000000000], null]}'),
    "['Köln']": ('["Köln"]', '["K\\u00f6ln"]'),
    "'infinity'::TIMESTAMPTZ": ("infinity", "<value out of range: 9223372036854775807>Z"),
    "'-infinity'::DATE": ("'-infinity", "<value out of range: -2147483647>"),
    "DATE '2024-03-15'": ("2024-03-15", "2024-03-15"),
    "'[0, 0, 5]'": ("[0, 0, 5]", "[0, 0, 5]"),
    "'=1+1'": ("'=1+1", "'=1+1"),
}


@pytest.fixture(scope="module")
def page(tmp_path_factory):
    directory = tmp_path_factory.mktemp("trips")
    trips = [dict(zip(("device", "seconds", "max_temp", "town"), trip, strict=True), ts=NOON) for trip in TRIPS]
    readings = [
        {
            "device": trip["device"],
            "ts": NOON,
            "name": "Kühlung",
            "value": trip["max_temp"],
            "epoch": 1,
            "seq": 1,
            "row": 0,
        }
        for trip in trips
    ]
    with open_commits(directory / "lake", create=True) as lake:
        lake.write({"trips": pa.Table.from_pylist(trips), "readings": pa.Table.from_pylist(readings, READINGS)})
        register_job(lake, add_step(build_job("deliveries", "view", timed=VIEW), "trips"))
        update_registry(lake, REGISTRY, NOON)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(password_files, "_SCRYPT_MEMORY", {"n": 2, "r": 1})
        set_password(directory, "anna", WORDS)
        set_password(directory, "oak", WORDS, devices="site=oak")
        app = ConsoleApp(StatusPoller(directory)).app
        app.access = Authenticator(ConsoleUsers(directory))
        with TestClient(app, base_url="http://127.0.0.1:8088") as client:
            yield client


def run_sql(page, route, sql, **params):
    sign_in(page, "anna")
    return page.post(f"/api/{route}", json={"sql": sql}, params=params).raise_for_status()


def open_csv(answer):
    assert answer.content.startswith(codecs.BOM_UTF8), answer.text
    return [*csv.reader(answer.content.decode("utf-8-sig").splitlines())]


def open_workbook(answer):
    return (
        CalamineWorkbook.from_filelike(io.BytesIO(answer.content))
        .get_sheet_by_index(0, load_merged_cells=False)
        .to_python()
    )


def import_file(answer, path, **options):
    path.write_bytes(answer.raise_for_status().content)
    plan = plan_file(path, FileOptions(**options))
    assert isinstance(plan, Plan), plan.text()
    batches = list(read_batches(plan, path))
    assert not any(batch.rejected for batch in batches)

    values = {}
    for part in [part for batch in batches for part in batch.numbers + batch.texts]:
        assert set(part.ts_us) == {NOON.timestamp() * 10**6}
        values |= {(part.device, part.names[code]): value for code, value in zip(part.codes, part.values, strict=True)}
    return values


def test_sql_page_writes_values_for_people_only_on_request(page):
    sql = "SELECT " + ", ".join(f"{value} AS a" for value in VALUES)
    for_people, for_programs = map(list, zip(*VALUES.values(), strict=True))
    header = ["a"] * len(VALUES)
    assert open_csv(run_sql(page, "csv", sql, spreadsheet=1)) == [header, for_people]
    assert [*csv.reader(run_sql(page, "csv", sql).content.decode().splitlines())] == [header, for_programs]
    assert open_csv(run_sql(page, "csv", f"{sql} WHERE false", spreadsheet=1)) == [header]


def test_long_file_has_one_byte_order_mark(page):
    rows = open_csv(run_sql(page, "csv", "SELECT to_hours(range) AS took FROM range(5000)", spreadsheet=1))
    assert rows == [["took"], *([f"{hours}:00:00"] for hours in range(5000))]


def test_workbook_has_readable_texts_where_excel_has_no_duration(page):
    sql = "SELECT INTERVAL 90 MINUTE, -INTERVAL 90 SECOND, INTERVAL 1 MONTH, [INTERVAL 1 DAY]"
    cells = [timedelta(minutes=90), "-0:01:30", "1 month", '["24:00:00"]']
    assert open_workbook(run_sql(page, "xlsx", sql, spreadsheet=1))[1] == cells
    assert open_workbook(run_sql(page, "xlsx", sql))[1][1] == "0 months 0 days -90 seconds"


def test_duckdb_reads_each_duration_back_as_the_same_interval():
    draw = random.Random(current_seed())
    sql = "SELECT ?::INTERVAL = to_months(?) + to_microseconds(?)"
    with duckdb.connect() as connection:
        for _ in range(100):
            months, days, time_us = (draw.choice([0, draw.randint(-size, size)]) for size in (14, 500, 10**11))
            text = format_duration(months, days, time_us * 1000)
            assert connection.execute(sql, [text, months, days * 86_400 * 10**6 + time_us]).fetchone() == (True,), text


def test_table_url_without_the_parameter_keeps_the_bytes_of_release_0_8(page):
    assert get(page, "oak", "download", dashboard=share(page, [TABLE]), zone="Europe/Berlin").content.decode() == (
        '"ts","device","took","max_temp","town"\n'
        '"2024-03-15 13:00:00.000000+01:00","oak-1","[0, 0, 5400000000000]",7.5,"Köln"\n'
        '"2024-03-15 13:00:00.000000+01:00","oak-2","[0, 0, -300000000000]",9,"\'=1+1"\n'
    )


def test_files_of_a_table_have_names_and_the_unit_of_the_devices_with_rows(page):
    params = {"dashboard": share(page, [TABLE]), "zone": "Europe/Berlin", "spreadsheet": 1, "sort.0": "desc:max_temp"}
    header = ["ts", "device", "took", "max_temp (°C)", "town", "label"]
    assert open_csv(get(page, "oak", "download", **params)) == [
        header,
        ["2024-03-15 13:00:00.000000+01:00", "oak-2", "'-0:05:00", "9", "'=1+1", "'=van"],
        ["2024-03-15 13:00:00.000000+01:00", "oak-1", "1:30:00", "7.5", "Köln", "Van Jürgen"],
    ]

    rows = open_workbook(get(page, "oak", "download", format="xlsx", **params))
    assert (rows[0], rows[1][1:]) == (header, ["oak-2", "-0:05:00", 9, "=1+1", "=van"])


def test_header_has_no_unit_if_the_devices_differ(page):
    header, first, *_ = open_csv(get(page, "anna", "download", dashboard=share(page, [TABLE]), spreadsheet=1))
    assert (header[3], first[1:]) == ("max_temp", ["elm-1", "48:00:00", "45", "Bonn", "elm-1"])


def test_tables_own_label_keeps_its_header(page):
    shared = share(page, [TABLE | {"columns": ["label"]}])
    header, first, _ = open_csv(get(page, "oak", "download", dashboard=shared, spreadsheet=1))
    assert (header[2:], first[2:]) == (["label", "device_label"], ["Köln", "Van Jürgen"])


@pytest.mark.parametrize("suffix", ["csv", "xlsx"])
def test_file_of_a_table_can_be_imported(page, tmp_path, suffix):
    params = {"dashboard": share(page, [TABLE]), "zone": "Europe/Berlin", "spreadsheet": 1, "format": suffix}
    values = import_file(get(page, "oak", "download", **params), tmp_path / f"trips.{suffix}")
    assert [values["oak-2", name] for name in ("took", "max_temp (°C)", "town", "label")] == [
        "-0:05:00",
        9,
        "=1+1",
        "=van",
    ]


@pytest.mark.parametrize("suffix", ["csv", "xlsx"])
def test_table_of_names_and_values_imports_as_it_does_without_labels(page, tmp_path, suffix):
    params = {"dashboard": share(page, [TABLE | {"columns": ["name", "value"]}]), "format": suffix}
    for spreadsheet in (0, 1):
        answer = get(page, "oak", "download", spreadsheet=spreadsheet, **params)
        values = import_file(answer, tmp_path / f"trips.{suffix}", device_column="device")
        assert values == {("oak-1", "cold"): 7.5, ("oak-2", "cold"): 9}


def test_files_of_readings_charts_and_other_panels_only_gain_the_mark(page, tmp_path):
    shared = share(page, [{"kind": "value", "stream": "timed", "reading": "max_temp"}])
    for params in ({"dashboard": shared}, {"lines": json.dumps([["oak-1", "Kühlung"]])}, {}):
        plain = get(page, "oak", "download", **params).raise_for_status()
        marked = get(page, "oak", "download", spreadsheet=1, **params)
        assert plain.content.startswith(b'"ts"')
        assert marked.content == codecs.BOM_UTF8 + plain.content

    values = import_file(marked, tmp_path / "readings.csv", device_column="device")
    assert values == {("oak-1", "Kühlung"): 7.5, ("oak-2", "Kühlung"): 9}


def test_other_value_of_the_parameter_is_refused(page):
    assert get(page, "oak", "download", spreadsheet="yes").json()["error"] == "spreadsheet='yes' is neither 0 nor 1"
