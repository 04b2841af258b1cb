"""Take a lake through its physical states.

Each function changes the lake and yields whenever the answers should be checked. Most yield more than once, so that
whatever the product cached for the first check meets a changed lake in the next."""

import dataclasses
import json
import math
import random
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple
from unittest import mock

import pyarrow as pa
import pyarrow.compute as pc

from lake.tables import parquet_writer
from lake.user_transactions.minute_switch import MinuteSwitch

from .mirrored_lake import MirroredLake
from .queries import QueryGenerator
from .rows import HOUR_US, LONG_TEXTS, NON_FINITE, START_US, Batch, RowGenerator, Traits


class Stage(NamedTuple):
    """A point at which to check the answers. A quick run makes only the checks that `focus` names.

    `at` is the transaction whose snapshot has the reference's rows, if that is not the last one."""

    name: str
    focus: str
    at: int | None = None


State = Callable[[MirroredLake, RowGenerator, random.Random], Iterator[Stage]]

_MIXED = Traits(odd_numbers=NON_FINITE, odd_texts=LONG_TEXTS[:3], null_share=0.15, has_unset_clock=True)


def single_file(mirror: MirroredLake, rows: RowGenerator, rng: random.Random) -> Iterator[Stage]:
    """Write a single file, for which DuckDB answers some queries from statistics instead of reading the rows."""
    mirror.commit(rows.batch(), rows.batch())
    yield Stage("one file", "readings plant wide scan deltalake")


def held_rows(mirror: MirroredLake, rows: RowGenerator, rng: random.Random) -> Iterator[Stage]:
    first = rows.batch()
    mirror.commit(Batch(first.readings[:0], first.readings_text[:0], first.plant[:0]))
    mirror.hold(first, encode=_encode_as_dictionaries)
    yield Stage("held rows and no file", "readings console")
    mirror.commit_held()
    mirror.hold(rows.batch(), encode=_encode_as_dictionaries)
    mirror.hold(rows.batch(_MIXED, device="newcomer", names=["fresh"]), encode=_encode_as_dictionaries)
    yield Stage("held rows beside a file", "readings readings_1m wide first_rows devices summaries console")


def small_then_compacted_files(mirror: MirroredLake, rows: RowGenerator, rng: random.Random) -> Iterator[Stage]:
    for index in range(7):
        mirror.commit(rows.batch(_MIXED if index % 4 == 3 else Traits(), device=rng.choice(("hub", "meter", None))))
    # The file with the newest row also has late rows, which another file has newer values for.
    late = rows.batch(device="hub", names=["temp"], start_us=START_US)
    mirror.commit(rows.batch(device="hub", names=["temp"], start_us=START_US + 5 * HOUR_US))
    mirror.commit(rows.batch(device="meter", start_us=START_US + 6 * HOUR_US), late)
    yield Stage("many small files", "readings_1m scan summaries console deltalake")
    with mock.patch.object(parquet_writer, "ROW_GROUP_ROWS", 16):
        mirror.lake.maintain()
    assert len(mirror.lake.snapshot().files("readings")) == 1
    yield Stage("one compacted file with several row groups", "readings readings_1m wide devices scan console")


def dictionary_fallback(mirror: MirroredLake, rows: RowGenerator, rng: random.Random) -> Iterator[Stage]:
    """Parquet continues without a dictionary when the next chunk has another one, or when it outgrows a megabyte."""
    batches = rows.batch(device="hub", names=["temp"]), rows.batch(device="meter", names=["energy", "power"])
    mirror.commit(*batches, encode=_encode_as_dictionaries)
    mirror.commit(rows.batch(), encode=lambda table: _encode_as_dictionaries(table, unused=["never_sent"]))
    yield Stage("dictionaries that lack values, or have values of no row", "wide devices")
    # Parquet checks the dictionary's size every 1,024 rows.
    large = rows.batch(count=1100, device="large", start_us=START_US)
    devices = [f"{min(index, 29):02}".ljust(40_000, "x") if index < 30 else "large" for index in range(1099)]
    readings = large.readings.set_column(3, "device", pa.array([*devices, "after-the-fallback"]))
    mirror.commit(Batch(readings, large.readings_text[:2], large.plant[:2]))
    yield Stage("a dictionary that outgrew its page", "devices")


def nan_and_infinity(mirror: MirroredLake, rows: RowGenerator, rng: random.Random) -> Iterator[Stage]:
    mirror.commit(rows.batch(Traits(odd_numbers=[math.nan])))
    yield Stage("one file with NaN", "readings plant")
    for traits in (Traits(), Traits(odd_numbers=[math.inf, -math.inf]), Traits(odd_numbers=NON_FINITE)):
        mirror.commit(rows.batch(traits))
    yield Stage("files with and without NaN and infinity", "plant readings_1m deltalake")


def nulls_and_extreme_values(mirror: MirroredLake, rows: RowGenerator, rng: random.Random) -> Iterator[Stage]:
    for traits in (
        Traits(),
        Traits(null_share=0.4, has_unset_clock=True),
        Traits(null_share=1),
        Traits(odd_texts=LONG_TEXTS[:3]),
        Traits(odd_texts=LONG_TEXTS),
        Traits(odd_times_us=[-(1 << 57), 1 << 58]),
    ):
        mirror.commit(rows.batch(traits))
    yield Stage(
        "nulls, long text, and times outside the years 1 to 9999", "plant readings_text scan summaries deltalake"
    )


def deletes(mirror: MirroredLake, rows: RowGenerator, rng: random.Random) -> Iterator[Stage]:
    for traits in (Traits(), _MIXED, Traits()):
        mirror.commit(rows.batch(traits), rows.batch(device="hub"))
    mirror.commit(rows.batch(device="gone", names=["lost"]), rows.batch(device="hub"))
    yield Stage("before any delete", "summaries")
    mirror.hold(rows.batch(device="gone", names=["lost"]))
    mirror.delete(*((table, "device = 'gone'") for table in ("readings", "readings_text", "readings_1m")))
    mirror.reference.refresh_views()
    queries = QueryGenerator(mirror.reference, rng)
    # Each condition takes a few rows, so that there are rows left to check.
    mirror.delete(
        *(("plant", f"{queries.comparison('plant').sql} AND id % 6 = {index}") for index in range(4)),
        ("plant", "value > 20 AND id % 6 = 4"),
        ("plant", "pieces < 20 AND id % 6 = 5"),
        ("readings", f'{queries.comparison("readings").sql} AND "row" % 3 = 0'),
        ("readings_1m", "device = 'hub' AND minute < '2026-01-01 01:01:00+00'"),
    )
    yield Stage("after deletes", "plant wide summaries console")


def retention(mirror: MirroredLake, rows: RowGenerator, rng: random.Random) -> Iterator[Stage]:
    """Retention removes old files by their bounds, and rewrites a file of which most rows are old."""
    old, new = START_US, START_US + 1000 * HOUR_US
    mirror.commit(rows.batch(device="gone", names=["lost"], start_us=old))
    mirror.commit(rows.batch(start_us=old, count=30), rows.batch(start_us=new))
    mirror.commit(rows.batch(start_us=new))
    age_s = (mirror.clock.time_us() - (old + new) // 2) // 1_000_000
    mirror.lake.maintain(dict.fromkeys(("readings", "plant"), age_s))
    for table in ("readings", "plant"):
        mirror.reference.delete(table, f"epoch_us(ts) < {new}")
    yield Stage("after retention", "readings latest summaries")


def summarized_files(mirror: MirroredLake, rows: RowGenerator, rng: random.Random) -> Iterator[Stage]:
    """Maintenance summarizes the first files. Later ones have late rows, and delete what the summaries say."""
    mirror.commit(rows.batch(_MIXED, device="gone", names=["lost", "temp"], start_us=START_US - 30_000 * HOUR_US))
    for _ in range(2):
        mirror.commit(rows.batch(_MIXED, device="hub"), rows.batch(start_us=START_US), rows.batch(_MIXED))
    mirror.lake.maintain()
    mirror.commit(rows.batch(device="hub", start_us=START_US))
    mirror.hold(rows.batch(_MIXED, device="hub", start_us=START_US + HOUR_US))
    yield Stage("summaries beside a new file and held rows", "latest first_rows")
    mirror.commit_held()
    mirror.delete(
        ("readings", "device = 'hub' AND ts >= (TIMESTAMPTZ '2026-01-01 01:01:00+00')"), ("readings_1m", "false")
    )
    before = mirror.lake.snapshot().transaction
    with mirror.lake.transaction() as transaction:
        transaction.delete("readings", "device = 'gone' OR \"row\" % 2 = 0")
    mirror.lake.maintain()
    yield Stage("an earlier snapshot, after a delete", "latest first_rows", before)


def rows_from_the_future(mirror: MirroredLake, rows: RowGenerator, rng: random.Random) -> Iterator[Stage]:
    """Each device has another history. Its first two batches get summaries, and the third is held."""
    minute_us = HOUR_US // 60
    right = (0,)
    far = (90_000 * HOUR_US,)
    histories = {
        "hub": (right, far, right),
        "corrected": (far, right, (-HOUR_US,)),
        "fast": (right, far, (HOUR_US,)),
        "forecast": ((HOUR_US, 48 * HOUR_US), (HOUR_US, 2 * HOUR_US), (HOUR_US, 3 * HOUR_US)),
        "both": (right, right, right + far),
        "edge": ((minute_us,), (minute_us + 1,), (0, minute_us, minute_us + 1)),
    }

    def draw(index: int) -> list[Batch]:
        return [
            rows.batch(dataclasses.replace(_MIXED, leads_us=leads[index]), device=device, names=["state", "temp"])
            for device, leads in histories.items()
        ]

    mirror.commit(*draw(0))
    mirror.commit(*draw(1))
    yield Stage("rows from the future", "console")
    mirror.commit(*draw(0), *draw(1))
    mirror.lake.maintain()
    mirror.hold(*draw(2))
    yield Stage("rows from the future in summaries and held rows", "latest summaries console")


def minutes_as_a_view(mirror: MirroredLake, rows: RowGenerator, rng: random.Random) -> Iterator[Stage]:
    mirror.commit(rows.batch(_MIXED), rows.batch(device="gone"))
    MinuteSwitch(mirror.lake._commits).switch(to_view=True)
    mirror.commit(rows.batch(Traits(odd_numbers=NON_FINITE)), rows.batch(Traits(odd_times_us=[-1, 1 << 58])))
    mirror.delete(("readings", "device = 'gone'"))
    mirror.reference.delete("readings_1m", "device = 'gone'")
    mirror.hold(rows.batch(_MIXED), encode=_encode_as_dictionaries)
    yield Stage("minutes as a view", "readings_1m scan summaries console")
    MinuteSwitch(mirror.lake._commits).switch(to_view=False)
    yield Stage("minutes stored again", "readings_1m")


def added_and_widened_columns(mirror: MirroredLake, rows: RowGenerator, rng: random.Random) -> Iterator[Stage]:
    mirror.commit(rows.batch())
    mirror.commit(_with_added_columns(rows.batch(Traits(null_share=0.2))))
    mirror.commit(rows.batch())
    yield Stage("added columns", "plant deltalake")
    batch = rows.batch(Traits(odd_numbers=NON_FINITE))
    widened = batch.plant.set_column(batch.plant.column_names.index("pieces"), "pieces", batch.plant["value"])
    mirror.commit(dataclasses.replace(batch, plant=widened))
    yield Stage("a widened column", "plant")


def written_by_releases(mirror: MirroredLake, rows: RowGenerator, rng: random.Random) -> Iterator[Stage]:
    """Releases wrote Parquet bounds that leave NaN out, and let Delta readers skip by columns without bounds."""
    with mock.patch.object(parquet_writer.StatisticsCollector, "bounded", lambda seen, is_whole: seen._schema.names):
        mirror.commit(rows.batch(Traits(odd_numbers=[math.nan], odd_texts=LONG_TEXTS)))
        mirror.commit(_with_added_columns(rows.batch()))
    mirror.lake.close()
    for path in Path(mirror.location).glob("tables/*/_delta_log/*.json"):
        actions = [_as_released(json.loads(line)) for line in path.read_text().splitlines()]
        path.write_text("\n".join(map(json.dumps, actions)))
    mirror.reopen()
    mirror.lake.maintain()
    yield Stage("files and Delta logs of earlier releases", "plant deltalake")


def _as_released(action: dict[str, dict[str, object]]) -> dict[str, dict[str, object]]:
    if isinstance(configuration := action.get("metaData", {}).get("configuration"), dict):
        configuration.pop("delta.dataSkippingStatsColumns", None)
    if "add" in action:
        statistics = json.loads(str(action["add"]["stats"]))
        for bounds in ("minValues", "maxValues"):
            statistics[bounds].pop("day", None)
        action["add"]["stats"] = json.dumps(statistics)
    return action


def _with_added_columns(batch: Batch) -> Batch:
    plant = batch.plant
    for name, source in (("added_number", "value"), ("added_count", "pieces"), ("added text", "state")):
        plant = plant.append_column(name, plant[source])
    return dataclasses.replace(batch, plant=plant)


def _encode_as_dictionaries(rows: pa.Table, unused: list[str] | None = None) -> pa.Table:
    """Encode names and devices as a worker does. The dictionaries keep `unused` entries, as after a filter."""
    for name in {"name", "device"}.intersection(rows.column_names):
        entries = pa.array([*pc.unique(rows[name]).to_pylist(), *(unused or [])], pa.string())
        encoded = pa.DictionaryArray.from_arrays(pc.index_in(rows[name], entries).combine_chunks(), entries)
        rows = rows.set_column(rows.column_names.index(name), name, encoded)
    return rows


STATES: dict[str, State] = {
    state.__name__: state
    for state in (
        single_file,
        held_rows,
        small_then_compacted_files,
        dictionary_fallback,
        nan_and_infinity,
        nulls_and_extreme_values,
        deletes,
        retention,
        summarized_files,
        rows_from_the_future,
        minutes_as_a_view,
        added_and_widened_columns,
        written_by_releases,
    )
}
