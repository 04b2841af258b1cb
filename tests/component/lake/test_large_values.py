"""Columns of arrays and bytes in the lake: storage, maintenance, other readers, exports and jobs."""

import base64
import csv
import io
import json
from array import array
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable
from python_calamine import CalamineWorkbook

import lake
from edgewater import Job
from edgewater.errors import RejectError
from edgewater.testing import JobKit
from edgewater_server.console.sql.large_values import query_newest_values
from lake.compaction.batch_reading import BATCH_BYTES, count_bytes, read_batches
from lake.derived import slicing
from lake.output.excel_output import write_excel
from lake.output.output_formats import write_parquet
from lake.snapshot import unwrap_snapshot
from lake.tables.parquet_writer import ROW_GROUP_VALUE_BYTES
from stream_jobs.engine.steps.local_runner import LocalRunner
from tests.support.data.backups import run_command
from tests.support.data.keyed_steps import catch_up, start_steps
from tests.support.data.lake_rows import START_US, readings
from tests.support.data.pictures import build_events, make_photo
from tests.support.data.plain_readers import READERS
from tests.support.data.registered_jobs import refresh
from tests.support.forked import run
from tests.support.processes import edgewater
from tests.support.services.served_console import serve_console

ALL = "FROM events ORDER BY device, number"


@pytest.fixture
def here(tmp_path: Path) -> Iterator[lake.Lake]:
    with lake.open(tmp_path / "lake", create=True) as opened:
        yield opened


def fill(here: lake.Lake, **sizes: int) -> list[dict[str, Any]]:
    """Commit ten rows of two devices each in ten files, newest first, and return them in the order of ALL."""
    for number in reversed(range(10)):
        here.commit({"events": pa.concat_tables([build_events(device, [number], **sizes) for device in "ba"])})
    return [row for device in "ab" for row in build_events(device, range(10), **sizes).to_pylist()]


def read_plainly(tmp_path: Path, reader: str) -> list[Any]:
    rows = READERS[reader](tmp_path / "lake" / "tables" / "events", None)
    return sorted(rows, key=lambda row: (row["device"], row["number"]))


@pytest.mark.parametrize("reader", READERS)
def test_plain_readers_get_the_values_before_and_after_compaction(here: lake.Lake, tmp_path: Path, reader: str) -> None:
    expected = fill(here)
    assert read_plainly(tmp_path, reader) == here.query(ALL).dicts() == expected
    here.maintain()
    assert len(here.snapshot().files("events")) == 1
    assert read_plainly(tmp_path, reader) == here.query(ALL).dicts() == expected


def test_statistics_of_other_columns_survive_beside_arrays_and_in_a_delta_checkpoint(
    here: lake.Lake, tmp_path: Path
) -> None:
    fill(here)
    folder = tmp_path / "lake" / "tables" / "events"
    DeltaTable(folder).create_checkpoint()
    table = DeltaTable(folder)
    assert table.metadata().configuration["delta.dataSkippingStatsColumns"] == "ts,number,device"
    assert sorted(pa.table(table.get_add_actions(flatten=True))["max.number"].to_pylist()) == list(range(10))
    assert len(table.to_pandas(filters=[("number", "=", 4)], engine="datafusion")) == 2


def test_pandas_gets_numpy_arrays_and_bytes(here: lake.Lake) -> None:
    expected = fill(here)[0]
    first = here.query(ALL).df().iloc[0]
    assert (first["wave"].dtype, first["wave"].tolist()) == (np.float32, expected["wave"])
    assert first["photo"] == expected["photo"]


def test_array_column_can_be_added_and_is_widened_when_float64_arrives(here: lake.Lake, tmp_path: Path) -> None:
    for number, wave in enumerate([None, pa.array([[0.1]], pa.list_(pa.float32(), 1)), [[0.1]], [np.float32([2])]]):
        columns = {"device": ["a"], "number": [number]}
        here.commit({"events": pa.table(columns if wave is None else {**columns, "wave": wave})})
    expected = [None, [float(np.float32(0.1))], [0.1], [2.0]]
    assert unwrap_snapshot(here.snapshot()).columns("events")[-1].type == "array<double>"
    assert [row["wave"] for row in here.query(ALL).dicts()] == expected
    assert [row["wave"] for row in read_plainly(tmp_path, "deltalake")] == expected


@pytest.mark.parametrize(("wave", "message"), [([1.5], "is array<float>"), ([["a"]], "which a lake does not store")])
def test_other_types_are_rejected_for_an_array_column(here: lake.Lake, wave: list[Any], message: str) -> None:
    here.commit({"events": build_events("a", [1])})
    with pytest.raises(RejectError, match=message):
        here.commit({"events": pa.table({"wave": wave})})


@pytest.mark.parametrize("column", ["photo", "wave"])
def test_row_groups_and_batches_stay_small_even_if_the_large_values_come_last(here: lake.Lake, column: str) -> None:
    large = make_photo("a", 0, 400_000) if column == "photo" else np.arange(100_000, dtype=np.float32)
    here.commit({"events": pa.table({column: [None] * 20 + [large] * 50})})
    (path,) = here.snapshot().files("events")
    with pq.ParquetFile(path) as file:
        assert [file.metadata.row_group(index).num_rows for index in range(file.num_row_groups)] == [40, 20, 10]
        schema = file.schema_arrow
    batches = list(read_batches(path, schema))
    assert max(batch.nbytes for batch in batches) < 2 * BATCH_BYTES
    assert sum(map(count_bytes, batches)) >= 50 * 400_000
    with here.snapshot().stream("FROM events") as result:
        sizes = [batch.nbytes for batch in result]
    assert len(sizes) > 1
    assert max(sizes) < 3 * ROW_GROUP_VALUE_BYTES


def test_stream_of_small_arrays_has_batches_of_the_requested_rows(here: lake.Lake) -> None:
    here.commit({"events": build_events("a", range(250), photo_bytes=8, samples=2)})
    with here.snapshot().stream(ALL, batch_rows=100) as result:
        batches = list(result)
    assert [batch.num_rows for batch in batches] == [100, 100, 50]
    assert pa.Table.from_batches(batches)["number"].to_pylist() == list(range(250))


def test_retention_removes_old_rows_of_a_file_and_keeps_the_values_of_the_others(here: lake.Lake) -> None:
    days = [0, 1, 2, 3, 4000]
    rows = build_events("a", [day * 1440 for day in days])
    here.commit({"events": rows})
    age_s = int(datetime.now(UTC).timestamp() - START_US / 1e6) - 30 * 86_400
    here.maintain({"events": age_s})
    assert here.query(ALL).dicts() == rows.to_pylist()[-1:]


def test_erase_backup_and_restore_keep_the_values_of_other_devices(
    here: lake.Lake, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory, capsys: pytest.CaptureFixture[str]
) -> None:
    expected = fill(here)
    here.close()
    (tmp_path / "run").mkdir()
    erased = run(edgewater("devices", "erase", "a", "--yes", "--dir", tmp_path))
    assert erased.returncode == 0, erased.stderr
    other = tmp_path_factory.mktemp("other")
    backup = run_command(capsys, "backup", other / "copies", "--dir", tmp_path).out.partition(": ")[0]
    run_command(capsys, "restore", backup, "--dir", other / "restored")
    with lake.open(other / "restored" / "lake") as restored:
        assert restored.query(ALL).dicts() == expected[10:]


def test_wide_has_only_the_readings(here: lake.Lake) -> None:
    here.commit({"events": build_events("pi4", [1]), "readings": readings(2)})
    assert here.query("FROM wide").columns == ["device", "ts", "a", "b"]


def test_remote_lake_returns_the_same_values(here: lake.Lake, tmp_path: Path) -> None:
    expected = fill(here)
    with serve_console(tmp_path, secured=False) as console, lake.open(console.url) as remote:
        assert remote.query(ALL).dicts() == expected
        assert remote.table("events").schema.field("wave").type == pa.list_(pa.float32())


def test_exports_keep_every_value(here: lake.Lake) -> None:
    expected = [(row["wave"], row["photo"]) for row in fill(here)]
    result = here.query(f"SELECT wave, photo {ALL}")
    workbook, parquet = io.BytesIO(), io.BytesIO()
    write_excel(result.schema, result.arrow().to_batches(), workbook)
    write_parquet(result.schema, result.arrow().to_batches(), parquet)
    sheet = CalamineWorkbook.from_filelike(io.BytesIO(workbook.getvalue())).get_sheet_by_name(
        "result", load_merged_cells=False
    )
    for _, *rows in (csv.reader(io.StringIO(result.csv())), sheet.to_python()):
        assert [(json.loads(wave or "null"), bytes.fromhex(photo)) for wave, photo in rows] == expected
    assert [
        (row["wave"], bytes.fromhex(row["photo"])) for row in map(json.loads, result.json().splitlines())
    ] == expected
    assert [(row["wave"], row["photo"]) for row in pq.read_table(parquet).to_pylist()] == expected


def test_excel_refuses_a_picture_that_no_cell_holds_and_says_how_to_leave_it_out() -> None:
    rows = build_events("a", [1], photo_bytes=20_000)
    with pytest.raises(RejectError, match=r"column 'photo' .* SELECT \* EXCLUDE"):
        write_excel(rows.schema, rows.to_batches(), io.BytesIO())


def test_text_table_describes_pictures_and_long_arrays(here: lake.Lake) -> None:
    here.commit({"events": build_events("a", [1])})
    sql = "SELECT photo, [0.1, NULL]::FLOAT[] AS short, range(1000)::DOUBLE[] AS long, 'ab'::BLOB AS few FROM events"
    cells = [cell.strip() for cell in here.query(sql).render().splitlines()[-1].split("  ") if cell]
    assert cells == ["JPEG, 2,000 bytes", "[0.1, null]", "1,000 numbers: [0.0, 1.0, 2.0, ...]", "6162"]


def build_job() -> Job:
    job = Job("waves")
    job.sql("loud", "SELECT ts, device, wave, photo, [number, 2] AS pair FROM events WHERE len(wave) > 0", stored=True)

    @job.step(stream="events", table="halves", key="device", state={"rows": 0})
    def halves(row: Any, state: Any) -> Any:
        state["rows"] += 1
        return {"rows": state["rows"], "half": np.array(row["spectrum"]) / 2, "head": row["photo"][:8]}

    return job


def test_jobs_read_and_write_large_values_in_small_parts_and_take_a_late_row(
    here: lake.Lake, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(slicing, "_PART_BYTES", 10_000)
    request_rows = []
    run_request = LocalRunner.run

    def record_request(runner: LocalRunner, request: Any) -> Any:
        request_rows.append(len(request.times))
        return run_request(runner, request)

    monkeypatch.setattr(LocalRunner, "run", record_request)
    here.commit({"events": build_events("a", [0, 1, 2, *range(4, 12)])})
    engine = start_steps(here._commits, build_job())
    for late_rows in ([], [3]):
        if late_rows:
            here.commit({"events": build_events("a", late_rows)})
        catch_up(engine)
        refresh(here._commits)
    events = build_events("a", range(12)).to_pylist()
    stored = here._commits.snapshot(merged=False)
    assert stored.query("SELECT wave, photo, pair FROM loud ORDER BY ts").dicts() == [
        {"wave": row["wave"], "photo": row["photo"], "pair": [row["number"], 2]} for row in events if row["wave"]
    ]
    assert stored.query("SELECT rows, half, head FROM halves ORDER BY ts").dicts() == [
        {"rows": row["number"] + 1, "half": [value / 2 for value in row["spectrum"]], "head": row["photo"][:8]}
        for row in events
    ]
    assert max(request_rows) <= 4


@pytest.mark.parametrize(
    ("wave", "item_type"),
    [
        (array("f", [1, 2]), pa.float32()),
        (np.float32([1, 2]), pa.float32()),
        (array("d", [1, 2]), pa.float64()),
        ([1, 2], pa.float64()),
    ],
)
def test_job_kit_gives_steps_the_types_that_a_device_would_send(wave: Any, item_type: pa.DataType) -> None:
    job = Job("copies")
    job.step(stream="events", table="copies")(lambda rows: rows.select(["wave", "photo"]))
    kit = JobKit(job)
    kit.feed("events", [{"wave": wave, "photo": b"\xff"}, {"wave": None, "photo": None}])
    assert kit.tables["copies"].schema.types == [pa.list_(item_type), pa.binary()]
    assert kit.tables["copies"].to_pylist() == [{"wave": [1, 2], "photo": b"\xff"}, {"wave": None, "photo": None}]


def test_job_kit_runs_queries_and_stateful_steps_on_large_values() -> None:
    kit = JobKit(build_job())
    kit.feed("events", build_events("a", range(3)))
    assert not kit.dead_letters
    assert sorted(kit.tables["loud"]["pair"].to_pylist()) == [[0, 2], [1, 2]]
    assert sorted(kit.tables["halves"]["half"].to_pylist()) == [[], [1 / 14], [1 / 7, 1 / 7]]


def test_console_finds_the_newest_value_behind_many_rows_without_one_and_only_of_that_device(here: lake.Lake) -> None:
    here.commit({"events": pa.concat_tables([build_events("a", [0, 1]), build_events("b", [5000])])})
    here.commit({"events": build_events("a", range(2, 100)).select(["ts", "device"])})
    newest = {value["column"]: value for value in query_newest_values(here._commits.snapshot(), "a")}
    assert (newest["photo"]["kind"], newest["photo"]["at"]) == ("JPEG", START_US / 1e6 + 60)
    assert base64.b64decode(newest["photo"]["base64"]) == make_photo("a", 1, 2000)
    assert array("d", base64.b64decode(newest["spectrum"]["base64"])).tolist() == [1 / 7]
    assert query_newest_values(here._commits.snapshot(), "unknown") == []
