"""Names and paths of a lake."""

from __future__ import annotations

import pytest

from edgewater.errors import RejectError
from edgewater.protocol.streams import READINGS, TABLES_TAKEN
from lake.stores import paths
from lake.tables.schema import KNOWN_TABLES


def test_a_staging_id_tells_its_base() -> None:
    """The number within the id is read from it, and from nothing that is none."""
    assert paths.staging_base(paths.new_staging(0x1234)) == 0x1234
    assert paths.staging_base("1234") is None
    assert paths.staging_base(paths.new_staging(1) + "x") is None
    assert paths.new_staging(1) != paths.new_staging(1)


def test_numbers_sort_and_other_names_are_no_numbers() -> None:
    """A listing gives the numbers in order, whatever else lies there."""
    names = [paths.transaction_path(number).rpartition("/")[2] for number in (10, 9, 123456789)]
    assert paths.numbers_in([*names, "staging", "1.json", names[0] + ".tmp"]) == [9, 10, 123456789]


@pytest.mark.parametrize("name", ["", "1a", "A", "a-b", "a.b", "a/b", "../x", "x" * 64, "readings_partials", "a\n"])
def test_table_names_that_are_refused(name: str) -> None:
    """What some reader or file system could stumble over is no table name."""
    with pytest.raises(RejectError, match="table name"):
        paths.check_table_name(name)


def test_table_names_that_are_taken() -> None:
    """Lower case, digits, underscores."""
    assert paths.check_table_name("readings_1m") == "readings_1m"


def test_tables_that_streams_cannot_have() -> None:
    """A device, which has nothing of the lake, knows the tables that everybody may ask for."""
    assert {*KNOWN_TABLES} == {READINGS, *TABLES_TAKEN}


def test_the_newest_files_come_first() -> None:
    """Of one transaction in the order of their rows, the tenth after the ninth."""
    old, new = (paths.new_staging(base) for base in (0x9, 0x10))
    files = [paths.data_path("t", staging, index).rpartition("/")[2] for staging in (new, old) for index in range(11)]
    assert paths.newest_first(sorted(files)) == files
