"""Workbooks are read back with calamine, which shares no code with the writer."""

import io
import re
import tempfile
import tracemalloc
import zipfile
from datetime import date, datetime, time, timedelta

import pyarrow as pa
import pytest
from python_calamine import CalamineWorkbook

import lake
from edgewater.cli.main import main
from edgewater.errors import RejectError, StopError
from lake.output import excel_output
from lake.output.excel_output import write_excel

VALUES = {
    "1.25::DOUBLE": 1.25,
    "0.1::FLOAT": 0.1,
    "'nan'::DOUBLE": "NaN",
    "'inf'::DOUBLE": "Infinity",
    "'-inf'::FLOAT": "-Infinity",
    "1.7976931348623157e308": "1.7976931348623157e+308",
    "5e-324": "5e-324",
    "999999999999999": 999_999_999_999_999,
    "9007199254740993": "9007199254740993",
    "-9223372036854775807": "-9223372036854775807",
    "18446744073709551615::UBIGINT": "18446744073709551615",
    "sum(7)": 7,
    "12.50::DECIMAL(38, 18)": 12.5,
    "0.1234567890123456789::DECIMAL(38, 19)": "0.1234567890123456789",
    "true": True,
    "NULL::DOUBLE": "",
    "NULL::TIMESTAMPTZ": "",
    "DATE '2026-03-02'": date(2026, 3, 2),
    "DATE '1900-03-01'": date(1900, 3, 1),
    "DATE '1900-02-28'": "1900-02-28",
    "DATE '1815-06-18'": "1815-06-18",
    "DATE '10000-01-01'": "10000-01-01",
    "DATE 'infinity'": "infinity",
    "TIMESTAMP '2026-03-02 01:40:05.25'": datetime.fromisoformat("2026-03-02 01:40:05.25"),
    "TIMESTAMP_NS '2026-03-02 01:40:05'": datetime.fromisoformat("2026-03-02 01:40:05"),
    "TIMESTAMP_S '1969-12-31 23:59:59'": datetime.fromisoformat("1969-12-31 23:59:59"),
    "TIMESTAMPTZ '1899-12-31 12:00:00Z'": "1899-12-31 12:00:00.000000Z",
    "TIMESTAMP '9999-12-31 23:59:59.999999'": "9999-12-31 23:59:59.999999",
    "TIMESTAMP '12000-01-01'": "12000-01-01 00:00:00.000000",
    "TIMESTAMPTZ '-infinity'": "-infinity",
    "TIME '08:30:15'": time(8, 30, 15),
    "INTERVAL 36 HOUR": timedelta(hours=36),
    "-INTERVAL 90 SECOND": "0 months 0 days -90 seconds",
    "INTERVAL '1 month 2 days'": "1 months 2 days 0 seconds",
    "'on'::ENUM('on', 'off')": "on",
    r"'\x00\xFF'::BLOB": "00ff",
    "[1, NULL]": "[1, null]",
    "{'a': 'b'}": '{"a": "b"}',
}
TEXTS = [
    "=1+1", "{=SUM(A1)}", "+1", "@A1", "https://example.com/", "mailto:a@example.com", "01061", "1e5", "2026-03-02",
    "TRUE", " padded ", "a\r\nb\tc", "\x00\x01\x1b", "_x0041_", "<r><t>markup</t></r>", "<&>", "\uffff", "Wärme 🌡",
    "x" * 32_767,
]  # fmt: skip


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    path = tmp_path_factory.mktemp("lake")
    lake.open(path, create=True).close()
    return path


def write(table):
    output = io.BytesIO()
    write_excel(table.schema, table.to_batches(), output)
    return output.getvalue()


def read_rows(workbook):
    return (
        CalamineWorkbook.from_filelike(io.BytesIO(workbook)).get_sheet_by_index(0, load_merged_cells=False).to_python()
    )


def read_part(workbook, name):
    with zipfile.ZipFile(io.BytesIO(workbook)) as archive:
        return archive.read(f"xl/{name}.xml").decode()


def test_each_value_is_a_number_or_a_date_if_excel_has_one_and_otherwise_text(directory):
    with lake.open(directory) as here:
        table = here.query(f"SELECT {', '.join(VALUES)}").arrow()
    assert dict(zip(VALUES, read_rows(write(table))[1], strict=True)) == VALUES


def test_text_and_column_names_stay_text_and_are_no_formulas_or_links():
    workbook = write(pa.table({"=A1": TEXTS}))
    assert read_rows(workbook) == [[text] for text in ["=A1", *TEXTS]]
    assert re.findall("<f[ >]|<hyperlink|<r>|[\x00-\x08\uffff]", read_part(workbook, "worksheets/sheet1")) == []


def test_command_writes_local_times_and_shows_the_offsets_of_the_repeated_hour(directory, tmp_path):
    sql = "SELECT unnest([TIMESTAMPTZ '2025-10-26 00:30:00Z', TIMESTAMPTZ '2025-10-26 01:30:00Z']) AS ts"
    path = tmp_path / "out.XLSX"
    assert main(["query", sql, "--dir", str(directory), "--timezone", "Europe/Berlin", "--output", str(path)]) == 0
    assert read_rows(path.read_bytes()) == [["ts"], *[[datetime.fromisoformat("2025-10-26 02:30")]] * 2]
    assert re.findall(r"UTC[+\d:]*", read_part(path.read_bytes(), "styles")) == ["UTC+02:00", "UTC+01:00"]


def test_command_refuses_one_row_more_than_a_sheet_holds_and_keeps_the_old_file(directory, tmp_path, capsys):
    path = tmp_path / "out.xlsx"
    path.write_bytes(b"old")
    assert main(["query", f"FROM range({2**20})", "--dir", str(directory), "--output", str(path)]) != 0
    assert "more than 1,048,575 rows" in capsys.readouterr().err
    assert path.read_bytes() == b"old"


def test_result_without_rows_has_its_header():
    assert read_rows(write(pa.schema({"a": pa.int8(), "b": pa.string()}).empty_table())) == [["a", "b"]]


@pytest.mark.parametrize("text", ["x" * 32_768, "🌡" * 16_384], ids=["letters", "emoji"])
def test_text_that_exceeds_a_cell_is_refused_and_leaves_nothing_behind(text, tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    table, output = pa.table({"note": ["short", text]}), io.BytesIO()
    with pytest.raises(RejectError, match="'note' has a text of 32,768 characters"):
        write_excel(table.schema, table.to_batches(), output)
    assert (output.getvalue(), list(tmp_path.iterdir())) == (b"", [])


def test_more_columns_than_a_sheet_holds_are_refused():
    with pytest.raises(RejectError, match="16,385 columns"):
        write_excel(pa.schema([("a", pa.int8())] * 16_385), [], io.BytesIO())


def test_full_temporary_directory_is_named(monkeypatch):
    def fail(*_):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(zipfile.ZipFile, "write", fail)
    with pytest.raises(StopError, match=r"No space left on device.*TMPDIR"):
        write(pa.table({"a": [1]}))


def test_memory_does_not_grow_with_the_rows(monkeypatch):
    monkeypatch.setattr(excel_output, "_BATCH_ROWS", 500)
    table = pa.table({"text": [f"{number:0200}" for number in range(30_000)]})
    tracemalloc.start()
    try:
        write(table)
        assert tracemalloc.get_traced_memory()[1] < table.nbytes / 3
    finally:
        tracemalloc.stop()
