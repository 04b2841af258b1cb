"""Test that the readings and rejected rows of a file become batches within the size limit."""

from array import array
from pathlib import Path

import pytest

from edge_agent.file_import.batches import (
    BATCH_READINGS,
    build_dead_letter_batches,
    build_readings_batch,
    split_readings,
    to_storable_text,
)
from edgewater import limits
from edgewater.file_formats import DeviceReadings, RejectedRow
from edgewater.protocol.streams import DEAD_LETTER_CHARACTERS_MAX, IMPORTED
from tests.support.data.spooled import append_batches, open_spool
from tests.support.fakes.replay_harness import readings_of


@pytest.mark.parametrize(
    ("count", "batch_rows"), [(256, [256]), (257, [257]), (BATCH_READINGS + 10, [BATCH_READINGS, 10])]
)
def test_row_with_many_columns_keeps_each_name_and_value(tmp_path: Path, count: int, batch_rows: list[int]) -> None:
    names = tuple(f"c{number}" for number in range(count))
    row = DeviceReadings(None, array("q", [1] * count), names, array("i", range(count)), array("d", range(count)))
    batches = [build_readings_batch([part], IMPORTED) for part in split_readings(row)]
    assert [batch.rows for batch in batches] == batch_rows
    spool = open_spool(tmp_path)
    position, *_ = append_batches(spool, *batches)
    readings = [reading for held in spool.read(position.epoch, 1, 1 << 30, 10) for reading in readings_of(held.message)]
    spool.close()
    assert [(name, value) for *_, name, value in readings] == [(f"c{number}", number) for number in range(count)]


@pytest.mark.parametrize(
    ("file_name", "text", "count"),
    [("\U0001f321" * 100, "", 8192), ("\udcff" * 100, "", 8192), ("a.csv", "\U0001f321" * 5000, 100)],
    ids=["long name", "escaped name", "long rows"],
)
def test_dead_letters_fit_into_their_batches(file_name: str, text: str, count: int) -> None:
    rejected = [RejectedRow(line, text, "bad") for line in range(count)]
    batches = build_dead_letter_batches(rejected, file_name, 1, IMPORTED)
    assert sum(batch.rows for batch in batches) == count
    assert max(len(batch.body) for batch in batches) <= limits.BATCH_BYTES_MAX


def test_dead_letter_text_is_escaped_and_truncated() -> None:
    assert to_storable_text("1,\udcff") == "'1,\\udcff'"
    assert len(to_storable_text("x" * 10_000)) == DEAD_LETTER_CHARACTERS_MAX
