"""`--texts` stores a column only as text, also in files that grow or overlap."""

import json

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import xlsxwriter

from edgewater.errors import SettingsError
from edgewater.file_formats import FileOptions, plan_file, plan_to_arguments
from stream_jobs.ingest.mappings.history.mapped_file import open_line_protocol
from tests.support.fakes.import_harness import MemoryImportHarness

CARDS = ["0004417265", "0000E123", "0E123456", "1.10", "Off", "1,250", "-999", "none", "7"]


@pytest.fixture
def harness(tmp_path):
    return MemoryImportHarness(tmp_path)


def write_cards(path, cards, start=0):
    rows = [(f"2026-06-01T08:{minute:02}:00Z", card, minute + 0.5) for minute, card in enumerate(cards, start)]
    header = ("time", "card", "load")
    records = [dict(zip(header, row, strict=True)) for row in rows]
    if path.suffix == ".csv":
        path.write_text("time,card,load\n" + "".join(f'{time},"{card}",{load}\n' for time, card, load in rows))
    elif path.suffix == ".json":
        path.write_text(json.dumps(records))
    elif path.suffix == ".parquet":
        pq.write_table(pa.Table.from_pylist(records), path)
    else:
        with xlsxwriter.Workbook(path) as book:
            sheet = book.add_worksheet()
            for number, row in enumerate([header, *rows]):
                sheet.write_row(number, 0, row)
    return path


def list_values(harness, name="card"):
    rows = sorted(harness.rows().elements(), key=lambda row: (row[2], isinstance(row[3], str)))
    return [row[3] for row in rows if row[1] == name]


@pytest.mark.parametrize("suffix", ["csv", "json", "parquet", "xlsx"])
def test_column_keeps_its_spelling_in_each_format(harness, tmp_path, suffix):
    harness.run_import(write_cards(tmp_path / f"gate.{suffix}", [*CARDS, "", "n/a"]), texts=("card",))
    assert list_values(harness) == CARDS
    assert list_values(harness, "load") == [minute + 0.5 for minute in range(len(CARDS) + 2)]


def test_field_of_line_protocol_keeps_its_spelling(harness, tmp_path):
    path = tmp_path / "gate.lp"
    path.write_text('gate card="0417",load=1.5 1780300800\ngate card=7i,load=2.5 1780300860\n')
    source = open_line_protocol(path, "", ("card", "crad"))
    harness.run_import(path, source=source, texts=("card", "crad"))
    assert source.list_notes() == ["--texts: none of the lines read has a field 'crad'"]
    assert list_values(harness, "gate.card") == ["0417", "7"]
    assert list_values(harness, "gate.load") == [1.5, 2.5]


def test_missing_marks_apply_to_texts(harness, tmp_path):
    path = write_cards(tmp_path / "gate.csv", ["0417", "0", "MM", "00"])
    harness.run_import(path, texts=("card",), missing=("card=0", "MM"))
    assert list_values(harness) == ["0417", "00"]


def test_equivalent_command_has_the_option(tmp_path):
    options = FileOptions(texts=("card",))
    plan = plan_file(write_cards(tmp_path / "gate.csv", CARDS), options)
    assert "--texts card" in " ".join(plan_to_arguments(plan, options))


@pytest.mark.parametrize(("name", "reason"), [("crad", "has no column 'crad'"), ("time", "not imported as a reading")])
def test_column_that_is_no_reading_is_refused(tmp_path, name, reason):
    with pytest.raises(SettingsError, match=reason):
        plan_file(write_cards(tmp_path / "gate.csv", ["1", "2"]), FileOptions(texts=(name,)))


def test_grown_file_remembers_the_option(harness, tmp_path):
    harness.run_import(write_cards(tmp_path / "gate.csv", ["01", "02"]), texts=("card",))
    harness.run_import(write_cards(tmp_path / "gate.csv", ["01", "02", "03", "Off"]))
    assert list_values(harness) == ["01", "02", "03", "Off"]
    assert len(harness.list_imports()) == 1


@pytest.mark.parametrize("more", [[], ["03"]])
def test_option_corrects_the_import_of_the_same_file(harness, tmp_path, more):
    harness.run_import(write_cards(tmp_path / "gate.csv", ["1", "2"]))
    path = write_cards(tmp_path / "gate.csv", ["1", "2", *more])
    assert "with other options" in harness.run_import(path, texts=("card",)).subject
    assert list_values(harness) == [1, 2]

    assert harness.run_import(path, "replace", texts=("card",)).replaced == 2
    assert list_values(harness) == ["1", "2", *more]


@pytest.mark.parametrize(
    ("first", "second", "expected"), [((), ("card",), [1, "2", "3"]), (("card",), (), ["1", 2, 3])]
)
def test_overlapping_file_does_not_store_both_forms(harness, tmp_path, first, second, expected):
    harness.run_import(write_cards(tmp_path / "old.csv", ["1", "2"]), texts=first)
    stored = harness.rows()
    path = write_cards(tmp_path / "new.csv", ["2", "3"], start=1)
    assert "only one of the two imports reads it as text" in harness.run_import(path, texts=second).subject
    assert harness.rows() == stored

    harness.run_import(path, "replace", texts=second)
    assert list_values(harness) == expected
    assert list_values(harness, "load") == [0.5, 1.5, 2.5]


def test_overlapping_file_with_the_same_option_is_skipped(harness, tmp_path):
    large = 2**53 + 1
    for name in ("old", "new"):
        path = tmp_path / f"{name}.csv"
        path.write_text(f"time,card,serial,{name}\n2026-06-01T08:00Z,01,{large},1\n")
        counts = harness.run_import(path, texts=("card",))
    assert counts.identical == 3
    assert list_values(harness, "serial") == [float(large), str(large)]


@pytest.mark.parametrize("suffix", ["csv", "json", "parquet", "sql"])
def test_integers_above_2_to_the_53_keep_their_digits_even_if_a_float_holds_them(harness, tmp_path, suffix):
    ids = [2**53, 2**53 + 1, 2**53 + 2, 2**60]
    if suffix == "sql":
        harness.run_query_import(
            f"SELECT 'a' AS device, to_timestamp(n) AS ts, 'card' AS name, {ids}[n] AS value FROM range(1, 5) t(n)"
        )
    else:
        harness.run_import(write_cards(tmp_path / f"gate.{suffix}", ids))
    assert [value for value in list_values(harness) if isinstance(value, str)] == [*map(str, ids[1:])]
