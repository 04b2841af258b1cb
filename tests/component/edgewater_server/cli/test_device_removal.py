"""Tests of `edgewater devices delete-readings` and `edgewater devices erase`."""

import io
import random
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import pyarrow as pa
import pytest

import lake
from edgewater.cli.main import main
from tests.support.cases import as_extended
from tests.support.data.lake_rows import START_US, readings
from tests.support.data.minutes import (
    assert_minutes_match_readings,
    ingest,
    list_minutes,
    open_lake_with_expired_readings,
)

_STREAMS = ("readings", "readings_text", "doors")


class _Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


@pytest.fixture
def here(tmp_path: Path) -> Iterator[lake.Lake]:
    """Provide a lake in which two devices have a row every 10 s for five minutes, in three streams."""
    with lake.open(tmp_path / "lake", create=True) as here:
        rows = pa.concat_tables(readings(30, device=name, step_us=10_000_000) for name in ("anna", "bob"))
        ingest(here, rows)
        texts = rows.set_column(2, "value", rows["value"].cast(pa.string()))
        here.commit({"readings_text": texts, "doors": rows, "notes": rows.select(["ts", "device"])})
        here.close()
        yield here


def _run(here: lake.Lake, *arguments: str) -> int:
    return main(["devices", *arguments, "--dir", here.location])


def _period(start_s: int, end_s: int) -> list[str]:
    start, end = (datetime.fromtimestamp(START_US // 1_000_000 + at_s, UTC).isoformat() for at_s in (start_s, end_s))
    return ["--from", start, "--to", end]


def _seconds(here: lake.Lake, table: str, device: str) -> list[int]:
    times = here.snapshot().scan(table, ["ts"], device)["ts"].cast(pa.int64()).to_pylist()
    return sorted((time_us - START_US) // 1_000_000 for time_us in times)


def test_delete_readings_removes_the_period_from_all_streams_and_minutes(here: lake.Lake, seed: int) -> None:
    rng = random.Random(seed)
    expected = [*range(0, 300, 10)]
    # Minutes start at 40 s. The first periods are a whole minute and a part of one.
    for start_s, end_s in [(40, 100), (110, 130), *(sorted(rng.sample(range(-20, 320), 2)) for _ in range(2))]:
        assert _run(here, "delete-readings", "anna", *_period(start_s, end_s), "--yes") == 0
        expected = [at_s for at_s in expected if not start_s <= at_s < end_s]
        assert [_seconds(here, table, "anna") for table in _STREAMS] == [expected] * 3
        assert_minutes_match_readings(here)
    untouched = [_seconds(here, "notes", "anna"), *(_seconds(here, table, "bob") for table in _STREAMS)]
    assert untouched == [[*range(0, 300, 10)]] * 4


def test_delete_readings_removes_expired_minutes_only_if_they_are_within_the_period(tmp_path: Path) -> None:
    here = open_lake_with_expired_readings(tmp_path)
    here.close()
    assert _run(here, "delete-readings", "pi4", *_period(20, 140), "--yes") == 0
    assert [count for count, _ in list_minutes(here)] == [4, 6, 6, 6, 2]
    assert _run(here, "delete-readings", "pi4", *_period(150, 180), "--yes") == 0
    assert [count for count, _ in list_minutes(here)] == [4, 6, 4, 6, 2]


def test_delete_readings_by_name_and_period_keeps_other_names_and_streams(here: lake.Lake) -> None:
    assert _run(here, "delete-readings", "anna", "--name", "[a]", *_period(10, 290), "--yes") == 0
    assert _seconds(here, "readings", "anna") == _seconds(here, "readings_text", "anna") == [0, *range(10, 300, 20)]
    assert len(_seconds(here, "doors", "anna")) == len(_seconds(here, "readings", "bob")) == 30
    assert_minutes_match_readings(here)


@pytest.mark.parametrize(
    "command", [["erase", "anna"], ["delete-readings", "anna", *_period(0, 300)], ["delete-readings", "a*"]]
)
@pytest.mark.parametrize(
    ("stdin", "reason"),
    [(io.StringIO("yes\n"), "add --yes"), (_Terminal("no\n"), "not yes"), *as_extended((_Terminal(), "not yes"))],
)
def test_commands_show_the_rows_and_change_nothing_without_a_confirmation(
    here: lake.Lake,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    command: list[str],
    stdin: io.StringIO,
    reason: str,
) -> None:
    before = here.snapshot().transaction
    monkeypatch.setattr("sys.stdin", stdin)
    assert _run(here, *command) == 1
    output = capsys.readouterr()
    assert ["readings_text", "30"] in [line.split() for line in output.out.splitlines()]
    assert reason in output.err
    assert here.snapshot().transaction == before


def test_erase_asks_and_lists_what_remains(
    here: lake.Lake, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with here:
        here.commit({"totals": pa.table({"n": [1]}), "dead_letters": pa.table({"reason": ["unreadable"]})})
    monkeypatch.setattr("sys.stdin", _Terminal("yes\n"))
    assert _run(here, "erase", "anna") == 0
    output = capsys.readouterr().out
    for remainder in ("message log", "after an hour", "backups", "1 dead letter of", "by device, in totals"):
        assert remainder in output
    assert [len(_seconds(here, "notes", device)) for device in ("anna", "bob")] == [0, 30]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["erase", "*"], "device name '*' is not allowed"),
        (["delete-readings", "anna"], "give both --from and --to"),
        (["delete-readings", "a*", "--from", "today"], "give both --from and --to"),
        (["delete-readings", "anna", *_period(10, 10)], "must be before --to"),
        (["delete-readings", "anna", "--from", "2026-01-01T08:00", "--to", "today"], "has no time zone"),
    ],
)
def test_invalid_arguments_are_rejected(
    here: lake.Lake, capsys: pytest.CaptureFixture[str], arguments: list[str], message: str
) -> None:
    assert _run(here, *arguments, "--yes") != 0
    assert message in capsys.readouterr().err


def test_delete_readings_suggests_a_device_for_a_misspelled_name(
    here: lake.Lake, capsys: pytest.CaptureFixture[str]
) -> None:
    assert _run(here, "delete-readings", "ana", *_period(0, 300)) == 0
    assert "Did you mean 'anna'?" in capsys.readouterr().out


def test_delete_readings_by_site_needs_a_period_and_spares_other_sites(here: lake.Lake) -> None:
    assert _run(here, "set", "anna", "site=north") == 0
    assert _run(here, "delete-readings", "site=north", "--yes") != 0
    assert _run(here, "delete-readings", "all", *_period(0, 300), "--yes") == 0
    assert _run(here, "erase", "site=north", "--yes") != 0

    assert _run(here, "delete-readings", "*", "site=north", *_period(0, 280), "--yes") == 0
    assert _seconds(here, "readings", "anna") == [280, 290]
    assert len(_seconds(here, "readings", "bob")) == 30
