"""Tests for `ThresholdWatch`: which readings move on without waiting for others."""

import math
from pathlib import Path

import pytest

from edgewater.protocol import wire
from edgewater.protocol.columns import Column, float_column, string_column, timestamp_column
from stream_jobs import threshold_watch
from stream_jobs.threshold_watch import ReadingThresholds, ThresholdWatch, name_column, write_thresholds


def start_watch(folder: Path, thresholds: ReadingThresholds) -> ThresholdWatch:
    write_thresholds(folder, {"temperature": thresholds})
    watch = ThresholdWatch(folder)
    assert watch.reload()
    return watch


def encode_record(*columns: Column, stream: str = "readings", shared: bool = False) -> bytes:
    body = wire.encode_columns(columns)
    return wire.encode_batch(body, device="pump", epoch=1, seq=1, rows=columns[0].rows, stream=stream, shared=shared)


def build_columns(value: float | None, at_s: int = 0, name: str = "temperature") -> list[Column]:
    return [timestamp_column("ts", [at_s * 1_000_000]), string_column("name", [name]), float_column("value", [value])]


def list_urgent(watch: ThresholdWatch, values: list[float]) -> list[int]:
    """Return the indexes of the urgent values, which are one second apart."""
    records = [encode_record(*build_columns(value, at_s)) for at_s, value in enumerate(values)]
    return [index for index, record in enumerate(records) if watch.is_urgent([record])]


@pytest.mark.parametrize(
    ("thresholds", "values", "urgent"),
    [
        (ReadingThresholds([80]), [20, 21, 95, 96, 97, 20, 21], [0, 2, 5]),
        (ReadingThresholds([80]), [20, 80, 81, 80, 80, 79], [0, 1, 2, 3, 5]),
        (ReadingThresholds([75, 80]), [95, 90, 77, 76, 74], [0, 2, 4]),
        (ReadingThresholds([80], delays_s=[2.5]), [95] * 6 + [20] * 5, [0, 3, 6, 9]),
        (ReadingThresholds([80], values=3), [95] * 5 + [20] * 4, [0, 1, 2, 5, 6, 7]),
        (ReadingThresholds([], {"pump": [50], "other": [30]}), [20, 40, 60], [0, 2]),
        (ReadingThresholds([80]), [95, math.nan, 96], [0]),
        (ReadingThresholds(is_confirmation=True), [21, 21, 21.5, 21.5, 21], [0, 2, 4]),
    ],
)
def test_only_values_on_which_a_rule_may_decide_are_urgent(
    tmp_path: Path, thresholds: ReadingThresholds, values: list[float], urgent: list[int]
) -> None:
    assert list_urgent(start_watch(tmp_path, thresholds), values) == urgent


def test_cells_of_a_watched_column_are_followed_apart_from_a_reading_of_that_name(tmp_path: Path) -> None:
    write_thresholds(
        tmp_path, {"rms": ReadingThresholds([80]), name_column("vibration", "rms"): ReadingThresholds([2])}
    )
    watch = ThresholdWatch(tmp_path)
    assert watch.reload()

    def is_urgent(column: Column, stream: str = "Vibration") -> bool:
        return watch.is_urgent([encode_record(timestamp_column("ts", [0]), column, stream=stream)])

    assert [is_urgent(float_column("RMS", [value])) for value in (1, 1.5, 3, None, 4)] == [1, 0, 1, 0, 0]
    assert not is_urgent(string_column("rms", ["fault"]))
    assert not is_urgent(float_column("peak", [1]))
    assert not is_urgent(float_column("rms", [1]), stream="supply")
    assert watch.is_urgent([encode_record(*build_columns(1, name="rms"))])
    assert is_urgent(float_column("rms", [1]))


def test_values_after_an_urgent_one_are_remembered_too(tmp_path: Path) -> None:
    watch = start_watch(tmp_path, ReadingThresholds([80]))
    assert watch.is_urgent([encode_record(*build_columns(value)) for value in (20, 95)])
    assert list_urgent(watch, [96, 20]) == [1]


def test_devices_of_a_shared_batch_are_followed_separately(tmp_path: Path) -> None:
    watch = start_watch(tmp_path, ReadingThresholds([80]))
    rows = [("a", 20), ("b", 95), ("a", 21), ("b", 96), ("a", 95)]
    records = [
        encode_record(*build_columns(value), string_column("device", [name]), shared=True) for name, value in rows
    ]
    assert [watch.is_urgent([record]) for record in records] == [True, True, False, False, True]


def test_children_are_followed_by_their_full_names(tmp_path: Path) -> None:
    watch = start_watch(tmp_path, ReadingThresholds([], {"pump~a": [50], "pump~b": [90]}))
    urgent = []
    for name, value in [("a", 20), ("b", 20), ("a", 60), ("b", 60)]:
        body = wire.encode_columns([string_column("device", [name]), *build_columns(value)])
        message = wire.encode_batch(body, device="pump", epoch=1, seq=1, rows=1, stream="readings", children=True)
        urgent.append(watch.is_urgent([message]))
    assert urgent == [True, True, True, False]


def test_other_readings_and_invalid_records_are_not_urgent(tmp_path: Path) -> None:
    valid = encode_record(*build_columns(95))
    records = [
        encode_record(*build_columns(95, name="pressure")),
        encode_record(*build_columns(95), stream="other"),
        encode_record(*build_columns(None)),
        encode_record(*build_columns(95)[:2]),
        encode_record(*build_columns(95)[:2], string_column("value", ["hot"])),
        valid[:-1],
        b"noise",
    ]
    watch = start_watch(tmp_path, ReadingThresholds([80]))
    assert not watch.is_urgent(records)
    assert watch.is_urgent([valid])


def test_series_beyond_the_limit_are_not_followed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(threshold_watch, "SERIES_MAX", 0)
    assert list_urgent(start_watch(tmp_path, ReadingThresholds([80])), [20, 95]) == []


def test_reload_follows_the_file_and_reports_a_damaged_one(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    watch = ThresholdWatch(tmp_path)
    assert not watch.reload()
    write_thresholds(tmp_path, {"temperature": ReadingThresholds([50])})
    assert watch.reload()
    assert list_urgent(watch, [20, 40, 60]) == [0, 2]
    [file] = tmp_path.iterdir()
    file.write_bytes(b"")
    assert not watch.reload()
    assert "alarms may be up to two seconds late" in caplog.text
