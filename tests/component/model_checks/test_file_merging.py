"""Compaction's merge against plain Python, on random files and with limits so small that every path is taken."""

import math
import os
import random
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from edgewater.errors import RejectError, RetryError
from edgewater.limits import MIB
from lake.compaction import batch_reading, file_merging, partial_folding, sorted_runs
from lake.compaction.compaction_plan import FileStats
from lake.compaction.file_merging import MergeInput, count_expired_rows, write_merged_file
from lake.query import memory_budget
from lake.stores import paths
from lake.stores.storage import DirectoryStorage
from lake.tables.parquet_writer import write_file
from lake.tables.schema import MERGE_RULE_KEY, columns_from_schema
from tests.support.cases import extended_except

TIME = pa.timestamp("us", tz="UTC")
READINGS = pa.schema([("ts", TIME), ("device", pa.string()), ("id", pa.int64()), ("text", pa.string())])

KEY_VALUES: dict[pa.DataType, list[Any]] = {
    pa.string(): ["", "a", "a\0", "B", "d10", "d9", "\uffff", "\U0001f600", "é" * 300],
    pa.binary(): [b"", b"\0", b"\x7f", b"\x80", b"\xff\xff"],
    pa.int64(): [-(2**63), -1, 0, 7, 2**63 - 1],
    pa.float64(): [-math.inf, -0.0, 0.0, 1.5, math.inf, math.nan, -math.nan],
    pa.float32(): [-1.5, 0.0, -0.0, math.nan],
    pa.bool_(): [False, True],
    pa.date32(): [-(2**31) + 2, 0, 20_000, 2**31 - 2],
}

Row = dict[str, Any]


class Files:
    """The data files of one table."""

    def __init__(self, folder: Path, schema: pa.Schema) -> None:
        self.storage = DirectoryStorage(folder)
        self.schema = schema
        self.stats: list[FileStats] = []

    def add(self, rows: pa.Table) -> None:
        file = write_file(self.storage, rows, "t", paths.new_staging(0), 0)
        self.stats.append(FileStats(file.path, file.size, rows.num_rows))

    def source(self) -> MergeInput:
        return MergeInput("t", columns_from_schema(self.schema, "t"), tuple(self.stats))

    def locate(self, name: str) -> Path:
        return Path(self.storage.location(f"tables/t/{name}"))

    def merge(self, throttle: Callable[[], None] = lambda: None, **expiry: int) -> Path:
        file = write_merged_file(self.storage, self.source(), paths.new_staging(0), 64 * MIB, throttle, **expiry)
        return self.locate(file.path)


@pytest.fixture(autouse=True)
def temporary(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The folder that receives temporary files."""
    folder = tmp_path / "temporary"
    folder.mkdir()
    monkeypatch.setattr("tempfile.tempdir", str(folder))
    return folder


def shrink_limits(monkeypatch: pytest.MonkeyPatch, factor: int, rows: int) -> None:
    """Divide a small machine's limits on bytes by `factor`, and set those on rows."""
    monkeypatch.setattr(file_merging, "is_machine_small", lambda: True)
    for name in ("BATCH_BYTES", "SORT_BYTES", "ROUND_BYTES", "READERS_BYTES"):
        monkeypatch.setattr(sorted_runs, name, getattr(sorted_runs, name) // factor)
    monkeypatch.setattr(batch_reading, "BATCH_BYTES", sorted_runs.BATCH_BYTES)
    monkeypatch.setattr(batch_reading, "_BATCH_ROWS_MIN", 1)
    monkeypatch.setattr(batch_reading, "_DICTIONARY_BYTES_MAX", 2 * MIB // factor)
    monkeypatch.setattr(file_merging, "PART_BYTES", file_merging.PART_BYTES // factor)
    monkeypatch.setattr(sorted_runs, "LARGE_FILE_ROWS", rows)


def choose_limits(monkeypatch: pytest.MonkeyPatch, draw: random.Random) -> None:
    is_small = draw.random() < 0.75
    monkeypatch.setattr(file_merging, "is_machine_small", lambda: is_small)
    batch_bytes = draw.choice([100, 400, 5000])
    monkeypatch.setattr(batch_reading, "BATCH_BYTES", batch_bytes)
    monkeypatch.setattr(batch_reading, "_BATCH_ROWS_MIN", 1)
    monkeypatch.setattr(batch_reading, "_DICTIONARY_BYTES_MAX", draw.choice([0, MIB]))
    monkeypatch.setattr(batch_reading, "_FOOTER_BYTES_PER_COLUMN", 0)
    monkeypatch.setattr(sorted_runs, "BATCH_BYTES", batch_bytes)
    monkeypatch.setattr(sorted_runs, "SORT_BYTES", draw.choice([1000, 3000, MIB]))
    monkeypatch.setattr(sorted_runs, "ROUND_BYTES", draw.choice([500, 4000]))
    monkeypatch.setattr(sorted_runs, "READERS_BYTES", draw.choice([4000, 20_000, MIB, MIB]))
    monkeypatch.setattr(sorted_runs, "_OPEN_FILES_MIN", 2)
    monkeypatch.setattr(sorted_runs, "LARGE_FILE_ROWS", draw.choice([1, 20]))
    monkeypatch.setattr("lake.tables.parquet_writer.ROW_GROUP_ROWS", draw.choice([25, 1000]))


def read_rows(path: Path) -> list[Row]:
    """Return a file's rows, with times and dates as numbers."""
    table = pq.ParquetFile(path).read()
    numbers = {TIME: pa.int64(), pa.date32(): pa.int32()}
    return list(table.cast(pa.schema((f.name, numbers.get(f.type, f.type)) for f in table.schema)).to_pylist())


def order_of(row: Row, keys: Sequence[str]) -> tuple[Any, ...]:
    """Return a value that sorts like ORDER BY: values, then NaN, then null."""
    values = (row.get(key) for key in keys)
    return tuple(
        (2,) if v is None else (1,) if repr(v) == "nan" else (0, v.encode() if isinstance(v, str) else v)
        for v in values
    )


def arrange(rows: list[Row], keys: Sequence[str], draw: random.Random) -> None:
    """Leave the rows shuffled, or sort them by time, by all keys, or by all keys except for one row."""
    kind = draw.choice(["shuffled", "by time", "sorted", "sorted", "almost"])
    if kind != "shuffled":
        rows.sort(key=lambda row: order_of(row, keys[1:] if kind == "by time" else keys))
    if kind == "almost":
        cut = draw.randrange(len(rows))
        rows[:] = rows[cut:] + rows[:cut]


@pytest.mark.parametrize("case", extended_except(range(28), *range(14)))
def test_merge_gives_the_same_rows_sorted(
    case: int, seed: int, tmp_path: Path, temporary: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    draw = random.Random(f"{seed} {case}")
    choose_limits(monkeypatch, draw)
    device_type = list(KEY_VALUES)[case // 2 % len(KEY_VALUES)] if case % 2 else pa.string()
    devices = draw.choice([KEY_VALUES[device_type], [*KEY_VALUES[device_type], None], KEY_VALUES[device_type][:1]])
    if case % 4 == 0:
        devices = [f"d{number}" for number in range(1000)]
    schema = READINGS.set(1, pa.field("device", device_type))
    schema = pa.schema(field for field in schema if field.name == "id" or draw.random() < 0.9)
    keys = [key for key in ("device", "ts") if key in schema.names]
    files, expected = Files(tmp_path, schema), []
    for number in range(draw.randint(2, 9)):
        start = draw.choice([0, 20 * number])
        times = [*range(start, start + 20), *draw.choice([[], [], [None, -(2**62), 2**62]])]
        present = pa.schema(field for field in schema if field.name == "id" or draw.random() < 0.85)
        rows = []
        for index in range(draw.choice([1, 10, 60])):
            text = draw.choice([None, "", "ok", "x" * draw.randrange(150)])
            row = {"ts": draw.choice(times), "device": draw.choice(devices), "id": 100 * number + index, "text": text}
            rows.append({name: row[name] if name in present.names else None for name in schema.names})
        arrange(rows, keys, draw)
        files.add(pa.Table.from_pylist(rows, present))
        expected += rows

    merged = read_rows(files.merge())

    assert Counter(map(repr, merged)) == Counter(map(repr, expected))
    assert [order_of(row, keys) for row in merged] == sorted(order_of(row, keys) for row in expected)
    assert list(temporary.iterdir()) == []


def partial_schema(key_type: pa.DataType) -> pa.Schema:
    fields = [
        ("name", key_type, "key"),
        ("minute", TIME, "key"),
        ("device", pa.string(), "key"),
        ("count", pa.int64(), "sum"),
        ("mean", pa.float64(), "mean(count)"),
        ("max", pa.float64(), "max"),
        ("at", pa.int64(), "last(at)"),
        ("last", pa.string(), "last(at)"),
    ]
    return pa.schema(pa.field(name, kind, metadata={MERGE_RULE_KEY: rule.encode()}) for name, kind, rule in fields)


def fold_by_hand(rows: list[Row], keys: Sequence[str]) -> dict[Any, Any]:
    groups = defaultdict(list)
    for row in rows:
        groups[order_of(row, keys)].append(row)
    return {
        key: (
            sum(row["count"] for row in group),
            round(sum(row["mean"] * row["count"] for row in group), 6),
            max((order_of(row, ["max"]) for row in group if row["max"] is not None), default=None),
            max(((row["at"], row["last"]) for row in group if row["last"] is not None), default=None),
            sorted(row["at"] for row in group if row["last"] is None),
        )
        for key, group in groups.items()
    }


@pytest.mark.parametrize("case", range(len(KEY_VALUES)))
def test_merge_of_partial_rows_keeps_their_aggregates(
    case: int, seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    draw = random.Random(f"{seed} {case}")
    choose_limits(monkeypatch, draw)
    is_chunked = case % 3 == 0
    if is_chunked:
        monkeypatch.setattr(partial_folding, "FOLD_ROWS", 50)
        monkeypatch.setattr(file_merging, "PARTIAL_GROUP_ROWS", 80)
    key_type, keys = list(KEY_VALUES)[case], ["device", "minute", "name"]
    files, expected = Files(tmp_path, partial_schema(key_type)), []
    for number in range(5):
        rows = [
            {
                "name": draw.choice([*KEY_VALUES[key_type], None]),
                "minute": draw.choice([None, *range(number, number + 3)]),
                "device": draw.choice([None, "a", "b"]),
                "count": draw.randint(1, 9),
                "mean": draw.randint(-50, 50) / 4,
                "max": draw.choice([None, math.nan, -1.0, 2.0, 3.0]),
                "at": index * 10 + number,
                "last": None if draw.random() < 0.1 else str(draw.random()),
            }
            for index in range(40)
        ]
        arrange(rows, keys, draw)
        files.add(pa.Table.from_pylist(rows, files.schema))
        expected += rows

    merged = read_rows(files.merge())

    assert fold_by_hand(merged, keys) == fold_by_hand(expected, keys)
    order = [order_of(row, keys) for row in merged]
    assert order == sorted(order)
    foldable = [order_of(row, keys) for row in merged if row["last"] is not None]
    assert len(foldable) - len(set(foldable)) <= (6 if is_chunked else 0)


def readings(times: Sequence[int], devices: Sequence[str], text: str | None = None) -> pa.Table:
    """Return one row for each device and time, sorted in that order."""
    count = len(times) * len(devices)
    columns = [list(times) * len(devices), [device for device in devices for _ in times], range(count), [text] * count]
    return pa.table(columns, schema=READINGS)


def test_partial_rows_without_repeated_keys_are_not_folded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(partial_folding, "run_query", lambda *_: pytest.fail("DuckDB was used"))
    monkeypatch.setattr(partial_folding, "fold_in_arrow", lambda *_: pytest.fail("Arrow folded rows"))
    files = Files(tmp_path, partial_schema(pa.string()))
    for minute in range(3):
        rows = [{"name": name, "minute": minute, "device": "d", "at": 1, "last": "x"} for name in "ab"]
        files.add(pa.Table.from_pylist(rows, files.schema))
    assert len(read_rows(files.merge())) == 6


def test_sorted_files_are_merged_without_temporary_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    shrink_limits(monkeypatch, 64, 100)
    monkeypatch.setattr(pq, "write_table", lambda *_, **__: pytest.fail("a temporary file was written"))
    files = Files(tmp_path, READINGS)
    for day in range(4):
        files.add(readings(range(day * 2000, (day + 1) * 2000), "abcd"))
    assert pq.read_metadata(files.merge()).num_rows == 32_000


@pytest.mark.parametrize(
    ("memory_mib", "text_type", "has_large_pieces"),
    [(900, pa.string(), False), (3072, pa.string(), False), (3800, pa.string(), True), (3800, pa.binary(), False)],
)
def test_pieces_are_larger_only_on_a_large_machine_and_without_large_values(
    memory_mib: int,
    text_type: pa.DataType,
    has_large_pieces: bool,
    tmp_path: Path,
    temporary: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(memory_budget, "read_memory_bytes", lambda: memory_mib * MIB)
    rows = readings(range(400), "cba").cast(READINGS.set(3, pa.field("text", text_type)))
    monkeypatch.setattr(sorted_runs, "SORT_BYTES", rows.nbytes)
    files = Files(tmp_path, rows.schema)
    for _ in range(3):
        files.add(rows)
    temporary_files = []

    merged = files.merge(lambda: temporary_files.extend(temporary.glob("*/*.parquet")))

    assert pq.read_metadata(merged).num_rows == 3600
    assert (not temporary_files) == has_large_pieces


def test_file_whose_row_groups_are_sorted_only_in_themselves_is_sorted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shrink_limits(monkeypatch, 64, 100)
    monkeypatch.setattr("lake.tables.parquet_writer.ROW_GROUP_ROWS", 1000)
    files = Files(tmp_path, READINGS)
    files.add(readings(range(1000), "cba"))
    files.add(readings(range(1000), "b"))
    assert "".join(row["device"] for row in read_rows(files.merge())) == "a" * 1000 + "b" * 2000 + "c" * 1000


@pytest.mark.extended
@pytest.mark.parametrize("shape", ["sorted", "unsorted", "repeated text", "distinct text"])
def test_memory_of_a_merge_is_bounded(shape: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    shrink_limits(monkeypatch, 64, 10)
    rows = readings(range(500), "abcd" if shape == "sorted" else "dcba")
    if shape.endswith("text"):
        rows = readings(range(50), "ab", "x" * 1000)
    if shape == "distinct text":
        rows = rows.set_column(3, "text", [[f"{index:01000}" for index in range(100)]])
    files = Files(tmp_path, READINGS)
    for _ in range(8 * MIB // rows.nbytes):
        files.add(rows)
    before, samples = pa.total_allocated_bytes(), []

    merged = files.merge(lambda: samples.append(pa.total_allocated_bytes() - before))

    assert pq.read_metadata(merged).num_rows == files.source().rows
    assert len(samples) > 20
    assert max(samples) < 2 * MIB


def test_cancelled_merge_leaves_no_temporary_or_open_file(
    tmp_path: Path, temporary: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shrink_limits(monkeypatch, 256, 100)
    files = Files(tmp_path, READINGS)
    for devices in ("abc", "cba", "abc", "cba", "cba"):
        files.add(readings(range(400), devices))
    calls = []
    files.merge(lambda: calls.append(list(temporary.glob("*/*.parquet"))))
    assert any(calls)
    for count in range(0, len(calls), 3):
        with pytest.raises(KeyboardInterrupt) as raised:  # noqa: PT012 - the throttle is part of the call
            remaining = iter(range(count))

            def throttle(remaining: Any = remaining) -> None:
                if next(remaining, None) is None:
                    raise KeyboardInterrupt

            files.merge(throttle)
        assert list(temporary.iterdir()) == []
        # The traceback still refers to the merge's frames.
        assert raised.tb is not None
        assert [link for link in Path("/proc/self/fd").glob("*") if str(tmp_path) in os.path.realpath(link)] == []


def test_full_temporary_folder_is_named_in_the_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    shrink_limits(monkeypatch, 1024, 100)

    def fail(*_: object, **__: object) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(pq, "write_table", fail)
    files = Files(tmp_path, READINGS)
    for _ in range(2):
        files.add(readings(range(400), "cba"))
    with pytest.raises(RetryError, match=r"table t: writing temporary files failed: No space left.*TMPDIR"):
        files.merge()


@pytest.mark.parametrize(
    ("damage", "problem"),
    [
        ("missing", "is missing"),
        ("truncated", "does not end like a Parquet file"),
        ("page", "has the wrong checksum"),
        ("text", "cannot be read"),
    ],
)
def test_damaged_file_is_rejected_by_name(damage: str, problem: str, tmp_path: Path) -> None:
    (tmp_path / "lake.json").touch()  # Without it, a missing file looks like a disk that is not mounted.
    files = Files(tmp_path, READINGS)
    for _ in range(2):
        files.add(readings(range(100), "ab", "text"))
    path = files.locate(files.stats[1].path)
    content = path.read_bytes()
    if damage == "missing":
        path.unlink()
    elif damage == "text":
        texts = pa.array([b"\xff"] * 200).view(pa.string())
        pq.write_table(readings(range(100), "ab").set_column(3, "text", texts), path)
    else:
        path.write_bytes(content[:-20] if damage == "truncated" else content[:4] + bytes(60) + content[64:])
    with pytest.raises(RejectError, match=f"{path.name} {problem}"):
        files.merge()


def test_expiry_keeps_the_order_and_the_rows_without_a_time(seed: int, tmp_path: Path) -> None:
    draw = random.Random(seed)
    rows = [{"ts": draw.choice([None, 9, 10, 11]), "device": draw.choice("ab"), "id": n, "text": ""} for n in range(99)]
    kept = [row for row in rows if row["ts"] != 9]
    files = Files(tmp_path, READINGS)
    files.add(pa.Table.from_pylist(rows, READINGS))
    expired = count_expired_rows(files.storage, files.source(), 10)
    assert expired == len(rows) - len(kept)
    assert read_rows(files.merge(cutoff_us=10, expired=expired)) == kept
