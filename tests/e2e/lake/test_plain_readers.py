"""Read every lake table with standard Delta readers: deltalake, Polars, DuckDB, pyarrow and Spark.

A worker process fills the lake, and user transactions change it. It has compacted files, overwritten and deleted rows,
added and widened columns, and merged partial aggregates. The expected rows are those that the test wrote or, for tables
that Edgewater creates, the results of its own queries.
"""

import subprocess
from datetime import UTC, date, datetime, timedelta
from pathlib import Path
from typing import Any, NamedTuple

import pyarrow as pa
import pytest

import lake
from edgewater.protocol import wire
from edgewater.protocol.columns import boolean_column, float_column, integer_column, string_column, timestamp_column
from edgewater.protocol.wire import GapReason, SkippedBatch
from lake.maintenance.scheduler import Maintenance
from lake.snapshot import unwrap_snapshot
from lake.stores.paths import table_folder
from lake.tables.delta import DeltaLog
from tests.support.data.data_files import list_data_files
from tests.support.data.lake_rows import landed_rows
from tests.support.data.plain_readers import READERS, count_rows, files_of
from tests.support.fakes.worker_fakes import NOW_US, epoch, readings_message
from tests.support.faults.lake_keeper import run_maintenance
from tests.support.processes import edgewater
from tests.support.required import requires
from tests.support.services.spark import read_with_spark
from tests.support.services.worker_chain import Chain
from tests.support.wait import DEADLINE_S, until

TABLES = ("readings", "readings_1m", "dead_letters", "skipped", "motors", "kinds")
DEVICES = ("dev-0", "dev-1", "dev-2")
_FIRST = datetime(1970, 1, 1, tzinfo=UTC)

KINDS = pa.schema(
    [
        ("yes", pa.bool_()),
        ("i8", pa.int8()),
        ("i16", pa.int16()),
        ("i32", pa.int32()),
        ("i64", pa.int64()),
        ("f32", pa.float32()),
        ("f64", pa.float64()),
        ("text", pa.string()),
        ("bytes", pa.binary()),
        ("day", pa.date32()),
        ("at", pa.timestamp("us", tz="UTC")),
        ("Temp (°C), a.b", pa.float64()),
    ]
)
VALUES: dict[str, list[Any]] = {
    "yes": [True, False, None],
    "i8": [-128, 127, None],
    "i16": [-(1 << 15), (1 << 15) - 1, 0],
    "i32": [-(1 << 31), (1 << 31) - 1, None],
    "i64": [-(1 << 63), (1 << 63) - 1, (1 << 53) + 1],
    "f32": [float("nan"), 1.5, float("-inf")],
    "f64": [float("nan"), -0.0, float("inf"), 5e-324, 0.1],
    "text": ["", "grün 𝄞", "it's \"quoted\"\n", "x" * 300, None],
    "bytes": [b"", b"\x00\xff", None],
    "day": [date(1600, 2, 29), date(1970, 1, 1), date(9999, 12, 31), None],
    "at": [_FIRST - timedelta(microseconds=1), _FIRST + timedelta(microseconds=NOW_US + 1),
           datetime(1600, 1, 1, tzinfo=UTC), datetime(9999, 12, 31, 23, 59, 59, 999_999, tzinfo=UTC), None],
    "Temp (°C), a.b": [20.25, None],
}  # fmt: skip


class Made(NamedTuple):
    """The lake's folder, the rows of `kinds`, and the number and table versions of an earlier snapshot."""

    folder: Path
    kinds: list[dict[str, Any]]
    before: int
    versions: dict[str, int]


def _kinds(index: int) -> dict[str, Any]:
    return {name: values[index % len(values)] for name, values in VALUES.items()}


def _motors(device: str, seq: int, *, old: bool) -> bytes:
    """Encode a batch of the stream `motors`. Old devices send integers; new ones send floats and an extra column."""
    columns = [timestamp_column("ts", [NOW_US + seq, None]), string_column("state", ["on", None])]
    columns += (
        [integer_column("load", [seq, -seq])]
        if old
        else [float_column("load", [seq + 0.5, None]), boolean_column("hot", [True, False])]
    )
    body = wire.encode_columns(columns)
    return wire.encode_batch(body, device=device, epoch=epoch(), seq=seq, rows=2, stream="motors")


def _landed(chain: Chain) -> None:
    """Have a worker write readings, a stream whose schema changes, a gap and a dead letter."""
    with chain.worker() as worker:
        worker.ready()
        for seq in range(1, 13):
            # Wait for each transaction, so that there are small files to compact.
            for device in DEVICES:
                motors = seq % 3 == 0
                old = device != "dev-2" or seq < 6
                message = _motors(device, seq, old=old) if motors else readings_message(device, seq)
                chain.send(message, device)
            if seq == 12:
                chain.send(b"nobody knows these bytes", "dev-0")
                gap = [SkippedBatch(13, "readings", 7)]
                chain.send(
                    wire.encode_skip(
                        device="dev-1", epoch=epoch(), seq_first=13, seq_last=13, reason=GapReason.DROPPED, skipped=gap
                    ),
                    "dev-1",
                )
            wanted = sum(1 for each in range(1, seq + 1) if each % 3) * 3 * len(DEVICES)
            until(lambda n=wanted: landed_rows(chain.lake) == n, what=f"{wanted} rows")
        until(lambda: chain.query("SELECT count(*) AS n FROM motors")[0]["n"] == 24, what="motors")
        until(lambda: chain.query("SELECT count(*) AS n FROM skipped")[0]["n"] == 1, what="the gap")


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> Made:
    """Build the lake that the module's tests read."""
    chain = Chain(tmp_path_factory.mktemp("plain"))
    try:
        lake.open(chain.lake, create=True).close()  # Unlike a worker's, this lake stores its minutes.
        _landed(chain)
    finally:
        chain.producer.close()
        chain.log.stop()
    folder = Path(chain.lake)
    kinds = [_kinds(index) for index in range(20)]
    with lake.open(folder) as here:
        for first in range(0, 20, 2):
            here.commit({"kinds": pa.Table.from_pylist(kinds[first : first + 2], KINDS)})
        before = here.snapshot()
        with here.transaction() as t:
            new = {**_kinds(3), "i32": 1 << 40, "f32": 1e300, "later": "new"}
            wider = KINDS.set(3, pa.field("i32", pa.int64())).set(5, pa.field("f32", pa.float64()))
            t.overwrite(
                "kinds", pa.Table.from_pylist([new], wider.append(pa.field("later", pa.string()))), where="i8 = -128"
            )
            t.delete("kinds", where="text = ''")
        kept = [row for row in kinds if row["i8"] != -128 and row["text"] != ""]
        run_maintenance(Maintenance(here._commits))
    return Made(folder, [{**row, "later": None} for row in kept] + [new], before.transaction, before.versions)


def _expected(made: Made, table: str, at: int | None = None) -> list[dict[str, Any]]:
    """Return a table's rows as Edgewater reads them. For `readings_1m`, return the unmerged partial rows."""
    with lake.open(made.folder) as here:
        name = f"{table}_partials" if table == "readings_1m" else table
        rows: list[dict[str, Any]] = here.snapshot(at).query(f"FROM {name}").arrow().to_pylist()
        return rows


def test_fixture_lake_contains_every_kind_of_change_and_all_rows(made: Made) -> None:
    with lake.open(made.folder) as here:
        found = unwrap_snapshot(here.snapshot())
        assert set(TABLES) <= set(found.tables)
        files = {table: len(found.files(table)) for table in TABLES}
        records = [record.body for record, reason in here._commits.records() if reason is None]
        columns = {column.name: column.type for column in found.columns("kinds")}
        assert (columns["i32"], columns["f32"], columns["later"]) == ("long", "double", "string")
        assert {column.name: column.type for column in found.columns("motors")}["load"] == "double"
        (counts,) = found.query("SELECT sum(count)::BIGINT AS n FROM readings_1m").arrow().to_pylist()
        assert counts["n"] == found.rows("readings") == 8 * 3 * len(DEVICES)
    merged = {
        table for body in records for table, change in getattr(body, "changes", {}).items() if not change.data_change
    }
    assert {"readings", "readings_1m"} <= merged
    assert files["readings"] < 8
    assert count_rows(_expected(made, "kinds")) == count_rows(made.kinds)
    load = chain_rows(made)
    assert load == sorted(
        [(device, seq, value) for device in DEVICES for seq in (3, 6, 9, 12)
         for value in ([seq, -seq] if device != "dev-2" or seq < 6 else [seq + 0.5, None])],
        key=repr,
    )  # fmt: skip


def chain_rows(made: Made) -> list[tuple[str, int, float | None]]:
    """Return (device, seq, load) for each row of `motors`."""
    return sorted(((row["device"], row["seq"], row["load"]) for row in _expected(made, "motors")), key=repr)


@pytest.mark.parametrize("table", TABLES)
@pytest.mark.parametrize("reader", READERS)
def test_delta_reader_returns_the_same_rows_as_edgewater(made: Made, reader: str, table: str) -> None:
    found = count_rows(READERS[reader](made.folder / table_folder(table), None))
    assert found == count_rows(_expected(made, table))


@pytest.mark.parametrize("reader", READERS)
def test_delta_reader_at_snapshot_versions_returns_the_rows_of_that_snapshot(made: Made, reader: str) -> None:
    rows = {
        table: count_rows(READERS[reader](made.folder / table_folder(table), made.versions[table])) for table in TABLES
    }
    assert rows["kinds"] == count_rows([_kinds(index) for index in range(20)])
    for table in ("readings", "readings_1m", "motors"):
        assert rows[table] == count_rows(_expected(made, table, made.before))


@pytest.mark.extended
def test_table_folder_keeps_replaced_parquet_files_after_changes(made: Made) -> None:
    folder = made.folder / table_folder("kinds")
    assert len(list_data_files(folder)) > len(files_of(folder, None))


@pytest.mark.extended
def test_half_applied_transaction_is_visible_to_delta_readers_but_not_to_edgewater(tmp_path: Path) -> None:
    with lake.open(tmp_path, create=True) as here:
        here.commit({"a": pa.table({"n": [1]}), "b": pa.table({"n": [1]})})
        number = here._commits.commit(here._commits.prepare({"a": pa.table({"n": [2]}), "b": pa.table({"n": [2]})}))
        record = next(record for record, _ in here._commits.records() if record.number == number)
        # Apply the transaction to one table only, as a process killed halfway would.
        log = DeltaLog(here._commits.storage, table_folder("a"), here.lake_id, 3600)
        schema = unwrap_snapshot(here.snapshot()).columns("a")
        log.commit(schema, {number: record.body.changes["a"]}, number, record.at_us // 1000)  # type: ignore[union-attr]
        plain = {table: len(list(READERS["deltalake"](tmp_path / table_folder(table), None))) for table in "ab"}
        assert plain == {"a": 2, "b": 1}
        sql = "SELECT (SELECT count(*) FROM a) AS a, (SELECT count(*) FROM b) AS b"
        assert here.query(sql).arrow().to_pylist() == [{"a": 1, "b": 1}]
        here._commits.publish()
        assert here.query(sql).arrow().to_pylist() == [{"a": 2, "b": 2}]
        assert len(list(READERS["deltalake"](tmp_path / table_folder("b"), None))) == 2


SPARK_TYPES = {
    "yes": "boolean", "i8": "tinyint", "i16": "smallint", "i32": "bigint", "i64": "bigint", "f32": "double",
    "f64": "double", "text": "string", "bytes": "binary", "day": "date", "at": "timestamp", "Temp (°C), a.b": "double",
    "later": "string",
}  # fmt: skip


@pytest.mark.extended
@pytest.mark.timeout(1000)
def test_spark_reads_current_and_earlier_rows_without_changing_the_lake(made: Made, tmp_path: Path) -> None:
    requires("spark")
    logs = sorted(path for path in made.folder.rglob("*") if path.is_file())
    wanted: dict[str, tuple[Path, int | None]] = {table: (made.folder / table_folder(table), None) for table in TABLES}
    for table in ("kinds", "readings", "readings_1m"):
        wanted[f"{table}_before"] = made.folder / table_folder(table), made.versions[table]
    moment = "SELECT (SELECT count(*) FROM readings_before) AS r, (SELECT sum(count) FROM readings_1m_before) AS c"
    found, ((answer,),) = read_with_spark(wanted, tmp_path, [moment])
    assert found["kinds"].types == SPARK_TYPES
    for table in TABLES:
        assert count_rows(found[table].rows) == count_rows(_expected(made, table)), table
    assert count_rows(found["kinds_before"].rows) == count_rows([_kinds(index) for index in range(20)])
    for table in ("readings", "readings_1m"):
        assert count_rows(found[f"{table}_before"].rows) == count_rows(_expected(made, table, made.before)), table
    assert answer["r"] == answer["c"] == 8 * 3 * len(DEVICES)
    assert sorted(path for path in made.folder.rglob("*") if path.is_file()) == logs
    doctor = edgewater("lake", "doctor", "--dir", made.folder)
    assert subprocess.run(doctor, capture_output=True, check=False, timeout=DEADLINE_S).returncode == 0
