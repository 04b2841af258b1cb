"""Tests that every value of a stream reaches its column or a sibling, in workers and in replays, with a real lake."""

import itertools
import re
from array import array
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

import lake
from edge_agent.functions.rows.value_conversion import convert_value
from edgewater.cli import main as cli
from edgewater.errors import FencedError
from edgewater.protocol import wire
from edgewater.protocol.columns import build_column, timestamp_column
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.sibling_columns import find_siblings
from edgewater.system.clock import ManualClock
from edgewater.testing import JobKit
from lake.refresh.dropping import drop_table
from lake.staging import schema_evolution
from lake.tables.schema import COLUMNS_MAX
from lake.tables.staging import PositionUpdate
from stream_jobs.jobs.append_buffer import AppendBuffer
from stream_jobs.jobs.arrow_columns import PROVENANCE
from stream_jobs.jobs.default_job import job as default_job
from stream_jobs.jobs.job import Job
from stream_jobs.worker.rows.dead_letter_rows import build_dead_letter_rows
from stream_jobs.worker.rows.decoding import RejectedRecord
from stream_jobs.worker.rows.micro_batch import PhaseTimer, process_micro_batch
from stream_jobs.worker.rows.odd_cells import WARNING_S
from stream_jobs.worker.writing.lake_writer import LakeWriter
from tests.support.fakes.worker_fakes import ALL_MINE, NOW_US, MemoryLog, epoch, records_of

BIG = (1 << 53) + 1
GUIDE = Path(__file__).parents[4] / "docs" / "tables.md"
Row = dict[str, Any]


def encode(row: Row, seq: int, device: str = "pi") -> bytes:
    """Return a batch of the stream `air` with one row, or with several if the values are tuples."""
    columns = []
    for name, value in row.items():
        typed = [convert_value(cell, name, "f") or ("", None) for cell in (value if type(value) is tuple else [value])]
        columns.append(build_column(name, typed[0][0], [cell for _, cell in typed]))
    rows = columns[0].rows
    body = wire.encode_columns([timestamp_column("ts", [NOW_US + seq] * rows), *columns])
    return wire.encode_batch(body, device=device, epoch=epoch(), seq=seq, rows=rows, stream="air")


class Worker:
    """A job's writer, which gets each row as a batch."""

    def __init__(self, here: lake.Lake, job: Job = default_job, commit_delay_max_s: float = 0) -> None:
        self.clock = ManualClock()
        self.writer = LakeWriter(
            job=job, lake=here._commits, link=PositionUpdate, open_log=MemoryLog, clock=self.clock, alarm=pytest.fail,
            check=here.check, commit_delay_max_s=commit_delay_max_s,
        )  # fmt: skip
        self._partitions = self.writer.restore_partitions([0], lambda: False)
        self._offsets = itertools.count()
        self._seqs: dict[str, Iterator[int]] = {}

    def write(self, *rows: Row, device: str = "pi", hold: bool = True) -> None:
        seqs = self._seqs.setdefault(device, itertools.count(1))
        records = [records_of(0, [encode(row, next(seqs), device)], next(self._offsets))[0] for row in rows]
        self.writer.write_micro_batch(self._partitions, {0: records}, lambda: False, hold=hold)


@pytest.fixture
def here(tmp_path: Path) -> Iterator[lake.Lake]:
    with lake.open(tmp_path / "lake", create=True) as opened:
        yield opened


def land(here: lake.Lake, *rows: Row, job: Job = default_job, first_seq: int = 1) -> None:
    """Commit one micro-batch, as a worker that has just started would."""
    records = records_of(0, [encode(row, 1, f"pi-{number}") for number, row in enumerate(rows, first_seq)])
    dedups = {0: PartitionDedup(0, ALL_MINE)}
    here.commit(process_micro_batch(job, dedups, {0: records}, PhaseTimer(), AppendBuffer(here.check)).appends)


def stored(here: lake.Lake, table: str = "air") -> list[Row]:
    """Return the values that are not null in the stream's own columns."""
    here._commits.publish()
    rows = here.query(f"FROM {table} ORDER BY device, seq, row").arrow().drop_columns(["ts", *PROVENANCE]).to_pylist()
    return [{name: value for name, value in row.items() if value is not None} for row in rows]


@pytest.mark.parametrize("is_together", [True, False], ids=["one micro-batch", "after a restart"])
@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        ({"co2": 612.5}, {"co2": "warming up", "n": 1}, [{"co2__text": "warming up", "n": 1}]),
        ({"co2": "warming up"}, {"co2": (7, BIG)}, [{"co2__number": 7.0}, {"co2__integer": BIG}]),
        ({"co2": 0.5}, {"co2": (7, (1 << 63) - 1)}, [{"co2": 7.0}, {"co2__integer": (1 << 63) - 1}]),
        ({"co2": BIG}, {"co2": (7.0, 0.5, 2.0**63)}, [{"co2": 7}, {"co2__number": 0.5}, {"co2__number": 2.0**63}]),
        ({"co2": 1}, {"co2": 0.5}, [{"co2": 0.5}]),
        ({"co2": 1}, {"co2": True}, [{"co2__bool": True}]),
        ({"co2": 0.5}, {"co2": array("f", [0.5])}, [{"co2__array": [0.5]}]),
        ({"co2": 0.5}, {"CO2": 1}, [{"co2": 1.0}]),
        ({"co2": 0.5}, {"CO2": 1.5, "co2": 2.5}, [{"co2": 2.5, "co2__number": 1.5}]),
        ({"co2": 0.5, "co2__text": 1}, {"co2": "x"}, [{"co2__text_2": "x"}]),
        (
            {"co2": 0.5},
            {"co2": ("x", "y"), "co2__text": ("mine", None)},
            [{"co2__text": "mine", "co2__text_2": "x"}, {"co2__text": "y"}],
        ),
    ],
)
def test_value_goes_to_its_column_if_it_fits_and_otherwise_to_a_sibling(
    here: lake.Lake, first: Row, second: Row, expected: list[Row], is_together: bool
) -> None:
    if is_together:
        land(here, first, second)
    else:
        land(here, first)
        land(here, second, first_seq=2)
    assert stored(here) == [first, *expected]


def test_siblings_of_the_longest_names_are_shortened_without_a_collision(here: lake.Lake) -> None:
    names = ["x" * 127 + "a", "x" * 127 + "b"]
    land(here, dict.fromkeys(names, 0.5), {name: name[-1] for name in names})
    odd = stored(here)[1]
    columns = find_siblings([*names, *odd])
    assert {columns[sibling]: text for sibling, text in odd.items()} == {names[0]: "a", names[1]: "b"}


def test_fraction_for_a_table_that_is_too_large_to_widen_goes_to_a_sibling(
    here: lake.Lake, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(schema_evolution, "WIDENED_BYTES_MAX", 1)
    land(here, {"co2": 1})
    land(here, {"co2": 0.5}, first_seq=2)
    assert stored(here) == [{"co2": 1}, {"co2__number": 0.5}]


@pytest.mark.extended
def test_batch_whose_sibling_exceeds_the_columns_of_a_table_is_kept_as_a_dead_letter(here: lake.Lake) -> None:
    land(here, {"co2": 0.5})
    here.commit({"air": pa.table({f"c{n}": [1] for n in range(COLUMNS_MAX - len(PROVENANCE) - 2)})})
    land(here, {"co2": "x"}, first_seq=2)
    (letter,) = here.query("FROM dead_letters").dicts()
    assert "columns of table air" in letter["reason"]


def copying_job(seen: list[Any], streams: dict[str, Any] | None = None) -> Job:
    job = Job("copies", streams)

    @job.step(stream="air", table="copies")
    def copy(rows: Any) -> Any:
        seen.append(rows["co2"].type)
        return rows

    return job


def test_step_sees_the_first_type_until_the_table_exists_and_then_the_type_of_the_table(here: lake.Lake) -> None:
    seen: list[Any] = []
    worker = Worker(here, copying_job(seen))
    worker.write({"co2": 0.5})
    worker.write({"co2": "x"})
    land(here, {"co2": 1.5})
    worker.write({"co2": 2})
    worker.writer.close()
    land(here, {"co2": "y"}, job=copying_job(seen))
    assert seen == [pa.float64()] * 4
    assert stored(here, "copies") == [{"co2": 0.5}, {"co2__text": "x"}, {"co2": 2.0}, {"co2__text": "y"}]


def test_step_of_a_declared_stream_sees_the_declared_types_whatever_the_table_has(here: lake.Lake) -> None:
    land(here, {"co2": "text"})
    seen: list[Any] = []
    job = copying_job(seen, {"air": {"ts": "timestamp", "co2": "int64", "room": "dictionary"}})
    land(here, {"co2": (4.0, 0.5), "room": ("a", "b")}, {"co2": "x", "room": 1}, {"co2__text": "y"}, job=job)
    assert seen == [pa.int64()] * 3
    assert stored(here, "copies") == [
        {"co2": 4, "room": "a"},
        {"co2__number": 0.5, "room": "b"},
        {"co2__text": "x", "room__number": 1.0},
        {"co2__text": "y"},
    ]


@pytest.mark.parametrize("checks_before", [1, 2], ids=["after the conversion", "before the commit"])
def test_worker_that_loses_the_race_for_a_type_repeats_its_batch(here: lake.Lake, checks_before: int) -> None:
    checks = itertools.count(1)

    def check_and_lose(table: str, rows: Any) -> Any:
        try:
            return here.check(table, rows)
        finally:
            if next(checks) == checks_before:
                land(here, {"co2": 0.5}, first_seq=2)

    worker = Worker(here)
    worker.writer._check = check_and_lose
    with pytest.raises(FencedError):
        worker.write({"co2": "x"})
    worker.writer.close()
    land(here, {"co2": "x"})
    assert stored(here) == [{"co2__text": "x"}, {"co2": 0.5}]
    assert here.query("FROM dead_letters").dicts() == []


def test_uncommitted_rows_decide_a_type_and_a_dropped_table_forgets_it(here: lake.Lake) -> None:
    worker = Worker(here, commit_delay_max_s=300)
    worker.write({"co2": "x"})
    worker.write({"co2": 0.5}, hold=False)
    assert stored(here) == [{"co2": "x"}, {"co2__number": 0.5}]
    drop_table(here._commits, "air")
    worker.write({"co2": 1.5}, hold=False)
    worker.writer.close()
    assert stored(here) == [{"co2": 1.5}]


def test_worker_warns_of_odd_cells_until_they_have_stopped_for_an_hour(here: lake.Lake) -> None:
    worker = Worker(here)
    worker.write({"co2": 0.5, "note__text": "not a sibling"})
    assert worker.writer.odd_cells.list_notices() == []
    worker.write({"co2": ("x", "y", None)}, device="hall")
    worker.write({"co2": (1.5, None), "co2__text": ("from a mapping", None)}, device="roof")
    worker.writer.close()

    (notice,) = worker.writer.odd_cells.list_notices()
    assert notice["level"] == "warning"
    assert notice["text"].startswith(
        "3 values from 'roof', 'hall' did not fit the type of column 'co2' of table air, and went to its column "
        "'co2__text'; read both with coalesce"
    )
    worker.clock.advance(WARNING_S)
    assert worker.writer.odd_cells.list_notices() == []


def test_letters_that_an_earlier_release_wrote_for_their_types_are_replayed(here: lake.Lake, tmp_path: Path) -> None:
    land(here, {"co2": 0.5})
    reason = "step land: column 'co2' of table air is double (double), the rows have string"
    sent: list[Row] = [{"co2": "x", "new": 1}, {"co2": "y", "new": "z"}]
    records = records_of(0, [encode(row, seq, "pi-2") for seq, row in enumerate(sent, 1)])
    letters = [
        RejectedRecord(record, reason, wire.parse_message_header(record.value), "readings") for record in records
    ]
    here.commit({"dead_letters": build_dead_letter_rows(letters)})
    here.close()

    assert cli.main(["dead-letters", "replay", "--dir", str(tmp_path), "--all"]) == 0
    assert stored(here) == [{"co2": 0.5}, {"co2__text": "x", "new": 1}, {"co2__text": "y", "new__text": "z"}]
    assert here.query("FROM dead_letters").dicts() == []


def test_queries_of_the_guide_join_the_old_the_kept_and_the_new_values(here: lake.Lake) -> None:
    query, view = re.findall(r"SELECT ts, .*coalesce.* FROM air", GUIDE.read_text())
    sent: list[Row] = [{"co2": "warming up"}, {"co2": "400"}, {"co2": 612.5}, {"co2_ppm": 700.0}]
    land(here, *sent)
    assert [row["co2"] for row in here.query(f"{query} ORDER BY device").dicts()] == [None, 400.0, 612.5, None]

    job = Job("air")
    job.sql("air_ppm", view)
    kit = JobKit(job)
    for row in sent:
        kit.feed("air", [row])
    assert sorted(kit.tables["air_ppm"]["co2"].drop_null().to_pylist()) == [400.0, 612.5, 700.0]
    assert kit.dead_letters == []
