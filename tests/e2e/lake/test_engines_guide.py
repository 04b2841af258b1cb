"""Run the code of docs/engines.md with the real engines, and compare the answers with Edgewater's."""

import os
import random
import runpy
import shlex
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path

import polars as pl
import pyarrow as pa
import pytest
from deltalake import DeltaTable

from edgewater.cli.main import main
from lake.commits import Commits, open_commits
from lake.devices.erasure import erase_device
from lake.devices.registry import update_registry
from lake.maintenance.scheduler import Maintenance
from lake.tables.aggregate import partials_from
from lake.tables.schema import READINGS, READINGS_TEXT
from tests.support.data.delta_stream import DeltaStream, ReadingsWriter, maintain_later, without_background_publisher
from tests.support.data.lake_rows import readings
from tests.support.data.plain_readers import count_rows
from tests.support.faults.lake_keeper import run_maintenance
from tests.support.pages import blocks_of
from tests.support.processes import ROOT
from tests.support.required import requires
from tests.support.services.spark import READ_TIMEOUT_S, read_with_spark
from tests.support.wait import until

BLOCKS = blocks_of((ROOT / "docs" / "engines.md").read_text("utf-8"))
START = datetime(2026, 1, 1, 8, tzinfo=UTC)
DEVICES = ["moved", "cleared", "gate", "gate~heir", "gate~own", "gate~cleared", *(f"new-{n}" for n in range(20))]
REGISTRY_CHANGES = [
    {device: {"site": "north", "label.line": "a"} for device in ("moved", "cleared", "gate", "gate~cleared", "idle")},
    {"moved": {"site": "south"}, "gate": {"site": "east", "name": "Gate"}, "gate~own": {"site": "west"}},
    {"moved": {"name": "Pump"}, "cleared": {"site": "", "label.line": ""}, "gate~cleared": {"site": ""}},
]
BY_SITE = "SELECT site, count(*) AS n FROM readings JOIN devices USING (device) GROUP BY site"
MINUTES = "SELECT minute, device, name, count, sum, min, max, round(mean, 9) AS mean FROM"
OUR_SQL_BY_SPARK_SQL = {
    "SELECT * FROM devices": "SELECT device, name, site, label.line FROM devices",
    BY_SITE: BY_SITE,
    f"{MINUTES} minutes": f"{MINUTES} readings_1m",
    "SELECT * FROM latest": "SELECT device, name, ts, value, text FROM latest",
    "SELECT * FROM wide": "SELECT device, ts, temperature, pressure FROM wide SEMI JOIN readings USING (device, ts)",
}
RUN_UNTIL_STOPPED = """
query = writer.trigger(processingTime="1 second").start(f"{folder}/copy")
while not Path("stop").exists() and not query.awaitTermination(1):
    if Path("behind").exists():
        for _ in range(2):  # The first call may be answered by a poll that began before the last commit.
            query.processAllAvailable()
        Path("behind").unlink()
query.stop()
"""


@pytest.fixture
def lake(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Commits]:
    """Yield an empty lake, in a working directory that has the guide's files."""
    monkeypatch.chdir(tmp_path)
    for block in BLOCKS:
        if block.title:
            Path(block.title).write_text(block.text)
    shutil.copytree(ROOT / "examples" / "spark", tmp_path, dirs_exist_ok=True)
    with without_background_publisher(), open_commits(tmp_path / "edgewater-data" / "lake", create=True) as commits:
        yield commits


def run_guide_command(part: str) -> None:
    (command,) = [command for block in BLOCKS for command, _ in block.commands() if part in command]
    assert main(shlex.split(command)[1:]) == 0


def generate_rows(generator: random.Random, seq: int, schema: pa.Schema, values: list[object]) -> pa.Table:
    """Return rows with repeated, late, future and unset times."""
    rows = [
        {
            "device": generator.choice(DEVICES),
            "name": generator.choice(["temperature", "pressure"]),
            "ts": START + timedelta(seconds=generator.choice([0, 30, 60, 90, 3600, 7200])),
            "received_at": generator.choice([None, *(START + timedelta(seconds=30 * n) for n in range(8))]),
            "unset_clock": generator.choice([None, None, None, "boot"]),
            "value": generator.choice(values),
            "epoch": generator.choice([1, 2, None]),
            "seq": seq,
            "row": row,
        }
        for row in range(50)
    ]
    return pa.Table.from_pylist(rows, schema)


def fill_lake(lake: Commits, seed: int) -> None:
    generator = random.Random(seed)
    for seq in range(1, 13):
        numbers = generate_rows(generator, seq, READINGS, [None, float("nan"), *range(1, 12)])
        texts = generate_rows(generator, seq, READINGS_TEXT, [None, "on", "off"])
        lake.write({"readings": numbers, "readings_1m": partials_from(numbers), "readings_text": texts})
        if seq == 9:
            assert "merged" in "".join(run_maintenance(Maintenance(lake)))
    for day, changes in enumerate(REGISTRY_CHANGES):
        update_registry(lake, changes, START + timedelta(days=day))


def test_first_lines_of_the_guide_give_each_row_once_after_a_merge(lake: Commits, seed: int) -> None:
    fill_lake(lake, seed)
    columns = ["device", "name", "ts", "seq", "row"]
    expected = count_rows(lake.snapshot().query("FROM readings").arrow().select(columns).to_pylist())

    results = runpy.run_path(BLOCKS[0].title)
    assert count_rows(results["with_pandas"][columns].to_dict("records")) == expected
    assert count_rows(results["with_polars"].select(columns).to_dicts()) == expected
    assert count_rows(results["with_duckdb"].pl().select(columns).to_dicts()) == expected


def test_polars_duckdb_and_exported_files_give_the_answers_of_edgewater(lake: Commits, seed: int) -> None:
    fill_lake(lake, seed)
    snapshot = lake.snapshot()
    peaks = snapshot.query("SELECT device, name, max(nullif(value, 'NaN')) AS peak FROM readings GROUP BY ALL").dicts()

    results = runpy.run_path("peaks.py")
    assert count_rows(results["with_polars"].fill_nan(None).to_dicts()) == count_rows(peaks)
    assert count_rows(results["with_duckdb"].pl().to_dicts()) == count_rows(peaks)

    Path("export").mkdir()
    for _ in range(2):
        run_guide_command("--output")
    exported = pl.read_parquet("export/*.parquet").to_dicts()
    assert count_rows(exported) == count_rows(snapshot.query("FROM readings").dicts())


@pytest.mark.extended
@pytest.mark.timeout(1000)
def test_spark_views_give_the_answers_of_edgewater(lake: Commits, tmp_path: Path, seed: int) -> None:
    requires("spark")
    fill_lake(lake, seed)
    _, answers = read_with_spark({}, tmp_path, list(OUR_SQL_BY_SPARK_SQL), ["views.py"])
    for answer, sql in zip(answers, OUR_SQL_BY_SPARK_SQL.values(), strict=True):
        assert answer
        assert count_rows(answer) == count_rows(lake.snapshot().query(sql).dicts()), sql


def run_stream(folder: Path) -> list[float]:
    read_with_spark({}, folder, scripts=["stream.py"])
    return sorted(DeltaTable(folder / "copy").to_pyarrow_table(columns=["value"])["value"].to_pylist())


@pytest.mark.extended
@pytest.mark.timeout(2000)
def test_nightly_spark_stream_gets_each_row_once_and_fails_once_its_history_is_erased(
    lake: Commits, tmp_path: Path
) -> None:
    requires("spark")
    run_guide_command("keep-files")
    writer = ReadingsWriter(lake)
    writer.append("fan")
    writer.append(age_s=86_400)
    lake.publish()
    assert run_stream(tmp_path) == writer.appended

    writer.append()
    run_maintenance(Maintenance(lake, {"readings": 7200}))
    assert lake.snapshot().rows("readings") == 6
    for _ in range(12):
        writer.commit_mixed_round()
        lake.publish()
    for path in Path(lake.location).glob("tables/readings/_delta_log/*"):
        yesterday_s = path.stat().st_mtime - 86_400
        os.utime(path, (yesterday_s, yesterday_s))
    assert "merged" in maintain_later(lake, 2)

    erase_device(lake, "fan", lake.clock)
    writer.commit_mixed_round()
    lake.publish()
    assert run_stream(tmp_path) == writer.appended == DeltaStream(lake.storage).catch_up()

    writer.append("fan")
    writer.append()
    erase_device(lake, "fan", lake.clock)
    assert "deleted the history" in maintain_later(lake, 4)
    with pytest.raises(AssertionError, match=r"DELTA_\w*(MISSING_FILES|LOG_FILE_NOT_FOUND)"):
        run_stream(tmp_path)

    shutil.rmtree("checkpoint")
    shutil.rmtree("copy")
    assert run_stream(tmp_path) == sorted(lake.snapshot().scan("readings")["value"].to_pylist())


@pytest.mark.extended
@pytest.mark.timeout(1000)
def test_running_spark_stream_continues_after_the_history_of_an_erasure_is_deleted(
    lake: Commits, tmp_path: Path
) -> None:
    requires("spark")
    definitions, _ = Path("stream.py").read_text().split("writer.trigger")
    Path("stream.py").write_text(definitions + RUN_UNTIL_STOPPED)
    writer = ReadingsWriter(lake)
    writer.append("fan")
    lake.publish()

    def catch_up() -> None:
        Path("behind").touch()
        until(lambda: spark.done() or not Path("behind").exists(), READ_TIMEOUT_S, what="the stream")
        assert not spark.done(), spark.exception()

    with ThreadPoolExecutor(1) as executor:
        spark = executor.submit(run_stream, tmp_path)
        try:
            catch_up()
            writer.commit_mixed_round()
            erase_device(lake, "fan", lake.clock)
            catch_up()

            assert "deleted the history" in maintain_later(lake, 2)
            writer.commit_mixed_round()
            # An infinity changes the table's properties, which must not stop the stream.
            lake.write({"readings": readings(1, values=[float("inf")])})
            catch_up()
        finally:
            Path("stop").touch()
    assert spark.result() == [*writer.appended, float("inf")]
