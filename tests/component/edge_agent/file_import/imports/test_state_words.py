"""Words such as `none` are states among texts, and mark missing values among numbers."""

from contextlib import closing

import pytest

from edge_agent.file_import.imports.import_store import ImportStore
from edgewater.file_formats import FileOptions, plan_file
from edgewater.file_formats.planning import value_columns
from tests.support.fakes.import_harness import MemoryImportHarness

ROWS = ["Jam,1.5", "none,none", "Missing,2.5", "n/a,3.5"]


def write_file(folder, rows, header="fault,load"):
    path = folder / "press.csv"
    lines = [f"2026-06-01T08:{minute:02}:00Z,{row}\n" for minute, row in enumerate(rows)]
    path.write_text(f"time,{header}\n{''.join(lines)}")
    return path


def list_values(harness, name):
    return [row[3] for row in sorted(harness.rows().elements()) if row[1] == name]


@pytest.fixture
def harness(tmp_path):
    return MemoryImportHarness(tmp_path)


def test_none_is_a_state_among_texts_and_no_reading_among_numbers(harness, tmp_path):
    path = write_file(tmp_path, ROWS)
    harness.run_import(path)
    assert list_values(harness, "fault") == ["Jam", "none", "Missing"]
    assert list_values(harness, "load") == [1.5, 2.5, 3.5]
    assert plan_file(path, FileOptions()).left_out == ("2 cells marked as missing (1 'n/a', 1 'none')",)


def test_none_is_a_state_in_a_long_file_that_has_texts(harness, tmp_path):
    harness.run_import(write_file(tmp_path, ["fault,Jam", "load,1", "fault,none", "load,2"], "name,value"))
    assert list_values(harness, "fault") == ["Jam", "none"]


def test_missing_option_leaves_the_words_out(harness, tmp_path):
    harness.run_import(write_file(tmp_path, ROWS), missing=("fault=none", "Missing"))
    assert list_values(harness, "fault") == ["Jam"]


@pytest.mark.parametrize("has_tag", [True, False])
def test_file_that_was_imported_without_its_states_grows_without_doubles(harness, tmp_path, monkeypatch, has_tag):
    with monkeypatch.context() as patch:
        patch.setattr(value_columns, "STATE_WORDS", frozenset())
        harness.run_import(write_file(tmp_path, ROWS))
    if not has_tag:  # The first releases did not tag their imports.
        with closing(ImportStore(tmp_path / "import")) as store, store.transaction():
            store.execute("UPDATE imports SET tag = ''")

    harness.run_import(write_file(tmp_path, ROWS))
    assert list_values(harness, "fault") == ["Jam"]

    harness.run_import(write_file(tmp_path, [*ROWS, "none,4.5"]))
    assert list_values(harness, "fault") == (["Jam", "none", "Missing", "none"] if has_tag else ["Jam", "none"])
    assert list_values(harness, "load") == [1.5, 2.5, 3.5, 4.5]
