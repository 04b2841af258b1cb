"""Tests of the file names and paths in a lake."""

import pytest

from edgewater.errors import RejectError
from edgewater.protocol.streams import READINGS, RESERVED_TABLES
from lake.stores import paths
from lake.tables.schema import BUILTIN_TABLES


def test_staging_base_is_parsed_only_from_valid_ids() -> None:
    assert paths.staging_base(paths.new_staging(0x1234)) == 0x1234
    assert paths.staging_base("1234") is None
    assert paths.staging_base(paths.new_staging(1) + "x") is None
    assert paths.new_staging(1) != paths.new_staging(1)


def test_record_numbers_are_sorted_and_other_names_ignored() -> None:
    names = [paths.transaction_path(number).rpartition("/")[2] for number in (10, 9, 123456789)]
    assert paths.parse_record_numbers([*names, "staging", "1.json", names[0] + ".tmp"]) == [9, 10, 123456789]


@pytest.mark.parametrize("name", ["", "1a", "A", "a-b", "a.b", "a/b", "../x", "x" * 64, "readings_partials", "a\n"])
def test_invalid_table_name_is_rejected(name: str) -> None:
    with pytest.raises(RejectError, match="table name"):
        paths.check_table_name(name)


def test_valid_table_name_is_accepted() -> None:
    assert paths.check_table_name("readings_1m") == "readings_1m"


def test_reserved_stream_names_match_the_builtin_tables() -> None:
    """Devices cannot import the lake, so they have their own list."""
    assert {*BUILTIN_TABLES} == {READINGS, *RESERVED_TABLES}


def test_data_files_sort_newest_first_and_then_by_numeric_index() -> None:
    old, new = (paths.new_staging(base) for base in (0x9, 0x10))
    files = [paths.data_path("t", staging, index).rpartition("/")[2] for staging in (new, old) for index in range(11)]
    assert paths.sort_data_files(sorted(files)) == files
