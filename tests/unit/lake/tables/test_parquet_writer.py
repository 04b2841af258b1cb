"""Tests of writing Parquet files. Readers skip files by their statistics, so those must never be wrong."""

import errno
import io
import math
import random
import weakref
from collections.abc import Iterator
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from edgewater.errors import RetryError
from lake.stores.storage import DirectoryStorage
from lake.tables.aggregate import partials_from
from lake.tables.parquet_writer import STATISTIC_CHARACTERS_MAX, write_file, write_parts
from lake.tables.schema import READINGS, columns_from_schema, conform_rows
from lake.transaction_log.records import File
from tests.support.data.lake_rows import readings


def _written(tmp_path: Path, rows: pa.Table) -> tuple[File, Path]:
    storage = DirectoryStorage(tmp_path)
    storage.make_folders()
    file = write_file(storage, rows, "t", "staging", 0)
    return file, tmp_path / "tables" / "t" / file.path


def test_written_rows_round_trip_and_the_size_is_recorded(tmp_path: Path) -> None:
    rows = conform_rows(readings(1000), columns_from_schema(READINGS, "readings"), "readings")
    file, path = _written(tmp_path, rows)
    assert pq.read_schema(path).equals(READINGS)
    assert pq.read_table(path).equals(rows.cast(READINGS))
    assert path.stat().st_size == file.size


class _FillingDisk(io.BytesIO):
    def __init__(self, free_bytes):
        super().__init__()
        self._free_bytes = free_bytes

    def write(self, data):
        if self.tell() + len(data) > self._free_bytes:
            raise OSError(errno.ENOSPC, "No space left on device")
        return super().write(data)


def test_disk_that_fills_at_any_point_of_a_file_gives_an_error_that_is_retried(tmp_path, monkeypatch):
    noise = random.Random(1)
    rows = pa.table({"text": [noise.randbytes(300).hex() for _ in range(10)]})
    storage = DirectoryStorage(tmp_path)
    storage.make_folders()
    size = write_parts(storage, rows.schema, [rows, rows], "t", "staging", 0).size

    for free_bytes in range(0, size, 100):
        monkeypatch.setattr(DirectoryStorage, "open_output", lambda *_, free=free_bytes: _FillingDisk(free))
        with pytest.raises(RetryError, match="no space left"):
            write_parts(storage, rows.schema, [rows, rows], "t", "staging", 0)


def test_rounded_values_take_fewer_bytes_in_a_file_that_is_written_in_parts(tmp_path: Path) -> None:
    noise = random.Random(1)
    series = [(20, 0.1), (50, 0.5), (300, 5), (1013, 0.1), (80, 0)]
    values = [
        round(noise.gauss(mean + math.sin(step / 230), spread), 1) for step in range(8000) for mean, spread in series
    ]
    rows = pa.table({"value": values})
    whole, _ = _written(tmp_path, rows)
    merged = write_parts(DirectoryStorage(tmp_path), rows.schema, [rows], "t", "staging", 1)
    assert merged.size < whole.size
    assert pq.read_table(tmp_path / "tables" / "t" / merged.path).equals(rows)


def test_a_written_part_is_freed_before_the_next_one_is_built(tmp_path: Path) -> None:
    built: list[weakref.ref[pa.Table]] = []

    def build_part() -> pa.Table:
        assert not any(part() is not None for part in built)
        rows = pa.table({"value": [1.0]})
        built.append(weakref.ref(rows))
        return rows

    parts: Iterator[pa.Table] = (build_part() for _ in range(3))
    file = write_parts(DirectoryStorage(tmp_path), pa.schema([("value", pa.float64())]), parts, "t", "staging", 0)
    assert file.stats["numRecords"] == 3


def test_file_uses_zstd_delta_and_dictionary_encodings(tmp_path: Path) -> None:
    rows = readings(1000, values=[round(i % 50 / 7, 2) for i in range(1000)])
    _, path = _written(tmp_path, rows)
    group = pq.ParquetFile(path).metadata.row_group(0)
    encodings = {group.column(i).path_in_schema: group.column(i).encodings for i in range(group.num_columns)}
    assert {group.column(i).compression for i in range(group.num_columns)} == {"ZSTD"}
    assert "DELTA_BINARY_PACKED" in encodings["ts"]
    assert "DELTA_BINARY_PACKED" in encodings["seq"]
    assert "RLE_DICTIONARY" in encodings["device"]
    assert "RLE_DICTIONARY" in encodings["value"]


def test_statistics_have_counts_and_bounds_in_delta_format(tmp_path: Path) -> None:
    file, _ = _written(tmp_path, readings(3, values=[2.5, None, -1.0]))
    assert file.stats["numRecords"] == 3
    assert file.stats["minValues"]["value"] == -1.0
    assert file.stats["maxValues"]["value"] == 2.5
    assert file.stats["nullCount"]["value"] == 1
    assert file.stats["minValues"]["ts"] == "2026-09-21T14:13:20.000000Z"
    assert file.stats["maxValues"]["ts"] == "2026-09-21T14:13:22.000000Z"
    assert (file.stats["minValues"]["device"], file.stats["maxValues"]["name"]) == ("pi4", "b")
    assert file.stats["nullCount"]["trace"] == 3
    assert "trace" not in file.stats["minValues"]


@pytest.mark.parametrize("odd", [math.nan, math.inf, -math.inf])
def test_non_finite_floats_have_no_bounds(tmp_path: Path, odd: float) -> None:
    """Readers disagree on where NaN sorts, and JSON has no infinities."""
    file, _ = _written(tmp_path, readings(3, values=[1.0, odd, 2.0]))
    assert "value" not in file.stats["minValues"]
    assert "value" not in file.stats["maxValues"]


def test_long_text_is_stored_and_is_no_bound(tmp_path: Path) -> None:
    rows = pa.table({"s": ["a", "b" * (STATISTIC_CHARACTERS_MAX + 1), "\x00\x1b[2J"]})
    file, path = _written(tmp_path, rows)
    assert (file.stats["minValues"], file.stats["maxValues"]) == ({"s": "\x00\x1b[2J"}, {})
    assert pq.read_table(path).equals(rows)


@pytest.mark.parametrize("extreme_us", [-(1 << 62), 1 << 62])
def test_file_with_a_time_outside_the_calendar_has_no_bounds(tmp_path: Path, extreme_us: int) -> None:
    rows = pa.table({"ts": pa.array([0, extreme_us], pa.timestamp("us", "UTC")), "id": [1, 2]})
    file, path = _written(tmp_path, rows)
    assert file.stats == {"numRecords": 2, "nullCount": {"ts": 0, "id": 0}}
    assert pq.read_table(path).equals(rows)


@pytest.mark.parametrize(
    ("moment_us", "text"),
    [
        (-62_135_596_800_000_000, "0001-01-01T00:00:00.000000Z"),
        (-1, "1969-12-31T23:59:59.999999Z"),
        (253_402_300_799_999_999, "9999-12-31T23:59:59.999999Z"),
    ],
)
def test_time_bounds_always_have_four_digit_years(tmp_path: Path, moment_us: int, text: str) -> None:
    times = pa.array([moment_us], pa.int64()).cast(pa.timestamp("us", "UTC"))
    file, _ = _written(tmp_path, pa.table({"ts": times}))
    assert file.stats["minValues"]["ts"] == text


def test_file_bounds_cover_all_row_groups(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lake.tables.parquet_writer.ROW_GROUP_ROWS", 10)
    file, path = _written(tmp_path, readings(35))
    assert pq.ParquetFile(path).metadata.num_row_groups == 4
    assert (file.stats["minValues"]["value"], file.stats["maxValues"]["value"]) == (0.0, 34.0)


def test_partial_rows_get_smaller_row_groups(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lake.tables.parquet_writer.PARTIAL_GROUP_ROWS", 10)
    partials = partials_from(readings(40, step_us=60_000_000))
    for rows, groups in ((readings(40), 1), (partials, 4)):
        _, path = _written(tmp_path / str(groups), rows)
        assert pq.ParquetFile(path).metadata.num_row_groups == groups


def test_bounds_are_omitted_if_a_row_group_with_values_lacks_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Parquet has no bounds for a row group with a string over 4096 bytes."""
    monkeypatch.setattr("lake.tables.parquet_writer.ROW_GROUP_ROWS", 2)
    rows = pa.table({"long": ["m", "m", "a", "z" * 5000], "gaps": ["m", "m", None, None]})
    file, path = _written(tmp_path, rows)
    assert pq.ParquetFile(path).metadata.num_row_groups == 2
    assert (file.stats["minValues"], file.stats["maxValues"]) == ({"gaps": "m"}, {"gaps": "m"})
