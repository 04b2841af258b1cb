"""Compare query results with plain DuckDB over the same rows, in any file layout. See `tests.support.oracle`."""

import os
import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from lake.maintenance import summary_writer
from lake.planner import time_filters
from lake.snapshot import unwrap_snapshot
from lake.views import latest_view, wide_range
from tests.support.data.data_files import list_data_files
from tests.support.oracle import checks
from tests.support.oracle.answers import Answer, to_answer
from tests.support.oracle.mirrored_lake import MirroredLake
from tests.support.oracle.queries import TABLES, QueryGenerator
from tests.support.oracle.rows import RowGenerator
from tests.support.oracle.states import STATES
from tests.support.services.moto_server import Moto

OBJECT_STORE_STATES = (
    ("nan_and_infinity", "dictionary_fallback", "single_file"),
    ("summarized_files", "deletes", "minutes_as_a_view"),
)
"""The seed chooses one state of each group."""


@pytest.fixture(autouse=True)
def _treat_lakes_as_large(monkeypatch: pytest.MonkeyPatch) -> None:
    """Take the shortcuts for large lakes, in steps so small that a search needs several."""
    for name, value in {
        "LAKE_ROWS_MIN": 0,
        "PERIOD_READINGS_MAX": 60,
        "_SAMPLE_READINGS": 6,
        "_FIRST_FILES": 1,
    }.items():
        monkeypatch.setattr(wide_range, name, value)
    monkeypatch.setattr(wide_range, "_LISTED_TIMES_MAX", 3)
    monkeypatch.setattr(time_filters, "ROWS_MIN", 0)
    monkeypatch.setattr(time_filters, "FILES_MAX", 0)
    monkeypatch.setattr(summary_writer, "ROWS_MIN", 10)
    monkeypatch.setattr(summary_writer, "SHRINKAGE_MIN", 1)


def _find_wrong_answers(location: str, state: str, seed: str, *, is_quick: bool, timezone: str = "UTC") -> list[str]:
    rng = random.Random(f"{state} {seed}")
    wrong = []
    with MirroredLake(location) as mirror:
        for stage in STATES[state](mirror, RowGenerator(rng), rng):
            prepared = _prepare_checks(mirror, stage.at, timezone, rng, queries_per_table=3 if is_quick else 12)
            for name in stage.focus.split() if is_quick else prepared:
                wrong += [f"{stage.name}: {message}" for message in prepared[name]]
    return wrong


def _prepare_checks(
    mirror: MirroredLake, at: int | None, timezone: str, rng: random.Random, queries_per_table: int
) -> dict[str, Iterator[str]]:
    """Return the checks by name. Each runs when it is iterated."""
    is_folder = "://" not in mirror.location
    if is_folder:
        # DuckDB does not trust its cached metadata of a file that is only seconds old.
        for path in list_data_files(Path(mirror.location)):
            os.utime(path, (1e9, 1e9))
    reference, snapshot = mirror.reference, mirror.lake.snapshot(at)
    snapshot.timezone = timezone
    reference.refresh_views()
    queries = QueryGenerator(reference, rng)

    def run_sql(sql: str) -> Answer:
        return to_answer(snapshot.query(sql).arrow())

    prepared = {table: checks.check_sql(run_sql, reference, queries, table, queries_per_table) for table in TABLES}
    prepared["first_rows"] = checks.check_first_rows(run_sql, reference, queries, queries_per_table)
    if timezone == "Asia/Kolkata":
        prepared["days"] = checks.check_kolkata_days(run_sql, reference)
    prepared["scan"] = checks.check_scans(snapshot, reference, queries, rng)
    internal = unwrap_snapshot(snapshot)
    prepared["summaries"] = checks.check_summaries(internal, reference)
    prepared["console"] = checks.check_console(internal, reference, queries, rng)
    if is_folder and at is None and not internal.has_uncommitted_rows:  # Delta readers do not see held rows
        prepared["deltalake"] = checks.check_delta_readers(mirror.location, reference, queries, queries_per_table // 3)
    return prepared


@pytest.mark.parametrize("state", STATES)
def test_random_queries_match_plain_duckdb(tmp_path: Path, seed: int, state: str) -> None:
    wrong = _find_wrong_answers(str(tmp_path), state, str(seed), is_quick=True)
    assert not wrong, "\n".join(wrong)


def test_oracle_notices_if_latest_orders_rows_from_the_future_by_their_timestamps(tmp_path, monkeypatch):
    monkeypatch.setattr(latest_view, "IS_AHEAD_SQL", "(ts IS NULL)")
    monkeypatch.setattr(latest_view, "SEEN_AT_SQL", "ts")
    monkeypatch.setattr(latest_view, "WINNER_FIRST", "ts DESC")
    wrong = _find_wrong_answers(str(tmp_path), "rows_from_the_future", "0", is_quick=True)
    assert any("FROM latest" in message for message in wrong), wrong


@pytest.mark.extended
@pytest.mark.parametrize("state", STATES)
def test_all_kinds_of_random_queries_match_plain_duckdb(tmp_path: Path, seed: int, state: str) -> None:
    # Half of the states are read in each zone, and the next seed swaps them.
    timezone = "Asia/Kolkata" if (seed + [*STATES].index(state)) % 2 else "UTC"
    wrong = _find_wrong_answers(str(tmp_path), state, f"{seed} 0", is_quick=False, timezone=timezone)
    assert not wrong, "\n".join(wrong)


@pytest.mark.extended
@pytest.mark.timeout(1200)  # Each query reads its files from a server in Python.
@pytest.mark.parametrize("states", OBJECT_STORE_STATES, ids=["values", "layout"])
def test_random_queries_on_an_object_store_match_plain_duckdb(
    moto: Moto, monkeypatch: pytest.MonkeyPatch, seed: int, states: tuple[str, ...]
) -> None:
    """On an object store, pyarrow reads the files for DuckDB and skips row groups by its own rules."""
    state = states[seed % len(states)]
    for name, value in moto.environment().items():
        monkeypatch.setenv(name, value)
    bucket = f"oracle-{state.replace('_', '-')}"
    moto.make_bucket(bucket)
    wrong = _find_wrong_answers(f"s3://{bucket}/lake", state, str(seed), is_quick=False)
    assert not wrong, "\n".join(wrong)
