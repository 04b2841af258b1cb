"""Tests of `edgewater devices correct-readings`."""

import random
import shlex
import time
from datetime import UTC, datetime

import pyarrow as pa
import pytest

import lake
from edgewater.cli.main import main
from edgewater.errors import RejectError
from edgewater.system.clock import ManualClock
from lake.commits import open_commits
from lake.devices import period_correction
from lake.devices.corrections import Correction
from lake.devices.period_deletion import DevicePeriod
from lake.devices.registry import update_registry
from lake.tables.aggregate import partials_from
from stream_jobs.worker.reporting import correction_watch
from stream_jobs.worker.reporting.view_watch import ViewWatch
from tests.support.cases import as_extended
from tests.support.data.lake_rows import START_US, readings
from tests.support.data.minutes import (
    assert_minutes_match_readings,
    ingest,
    list_minutes,
    open_lake_with_expired_readings,
)

STEP_US = 10_000_000


@pytest.fixture
def data_lake(tmp_path, monkeypatch):
    """Provide a project's lake in which two devices have a row of `a` or `b` every 10 s, as a number and as a text."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("EDGEWATER_PROJECT", raising=False)
    with lake.open(tmp_path / "edgewater-data" / "lake", create=True) as opened:
        rows = pa.concat_tables(readings(30, device=name, step_us=STEP_US) for name in ("anna", "bob"))
        ingest(opened, rows)
        opened.commit({"readings_text": rows.set_column(2, "value", rows["value"].cast(pa.string()))})
    return opened


@pytest.fixture
def correct(capsys):
    """Provide a function that runs the command, checks its status, and returns all that it has printed."""

    def run(words, status=0):
        actual = main(["devices", "correct-readings", *shlex.split(words)])
        output = "".join(capsys.readouterr())
        assert actual == status, output
        return output

    return run


def to_time(at_s):
    return datetime.fromtimestamp(START_US // 1_000_000 + at_s, UTC)


def period(start_s, end_s):
    return f"--from {to_time(start_s).isoformat()} --to {to_time(end_s).isoformat()}"


def read_rows(data_lake, table="readings"):
    return data_lake.query(f'FROM {table} ORDER BY device, ts, seq, "row"').dicts()


def test_corrections_change_only_the_selected_values_and_names_and_the_minutes_follow(data_lake, correct, seed):
    rng = random.Random(seed)
    numbers, texts = read_rows(data_lake), read_rows(data_lake, "readings_text")
    for options, change in [
        ("--scale 0.1", lambda value: value / 10),
        ("--scale=-5/9 --shift -32", lambda value: value * -5 / 9 - 32),
        ("--shift 0.5 --rename c", lambda value: value + 0.5),
    ]:
        start_s, end_s = rng.randrange(-20, 130), rng.randrange(170, 320)
        correct(f"anna --name a {period(start_s, end_s)} {options} --again --yes")

        for row in (*numbers, *texts):
            if (row["device"], row["name"]) == ("anna", "a") and to_time(start_s) <= row["ts"] < to_time(end_s):
                row["name"] = "c" if "--rename" in options else "a"
                row["value"] = row["value"] if isinstance(row["value"], str) else change(row["value"])
        assert (read_rows(data_lake), read_rows(data_lake, "readings_text")) == (numbers, texts)
        assert_minutes_match_readings(data_lake)
    assert main(["lake", "doctor"]) == 0


@pytest.mark.parametrize("minutes", ["table", "view"])
def test_rename_needs_no_period_and_the_views_follow(data_lake, correct, minutes):
    if minutes == "view":
        assert main(["lake", "minutes", "view"]) == 0
    views = [
        f"SELECT * REPLACE (replace(name, 'a', 'c') AS name) FROM {view} ORDER BY ALL"
        for view in ("latest", "readings_1h")
    ]
    expected = [data_lake.query(sql).dicts() for sql in views]
    wide = data_lake.query("SELECT ts, device, a FROM wide ORDER BY ALL").dicts()

    correct("'*' --name a --rename c --yes")
    assert [data_lake.query(f"FROM {view} ORDER BY ALL").dicts() for view in ("latest", "readings_1h")] == expected
    assert data_lake.query("SELECT ts, device, c AS a FROM wide ORDER BY ALL").dicts() == wide


def test_preview_shows_the_new_values_and_changes_nothing_without_a_confirmation(data_lake, correct):
    before = data_lake.snapshot().transaction
    output = correct(f"anna --name b {period(0, 60)} --scale 0.1", status=1)
    assert "will be multiplied by 0.1" in output
    assert "1 to 5 become 0.1 to 0.5" in output
    assert "3 texts, which cannot be scaled" in output
    assert "alarms keep the old values" in output
    assert "add --yes" in output
    assert data_lake.snapshot().transaction == before


def test_overlapping_repeat_needs_again_even_under_a_later_name(data_lake, correct):
    correct(f"anna --name a {period(100, 200)} --scale 2 --yes")
    assert "already multiplied by 2" in correct(f"'*' --name a {period(180, 300)} --shift 1 --yes", status=1)
    for other_rows in (
        f"anna --name a {period(200, 300)}",
        f"'*' --name b {period(0, 300)}",
        f"bob --name a {period(0, 300)}",
    ):
        correct(f"{other_rows} --scale 2 --yes")

    correct("anna --name a --rename c --yes")
    assert "add --again" in correct(f"anna --name c {period(0, 101)} --scale 2 --yes", status=1)
    correct(f"anna --name c {period(0, 100)} --scale 2 --yes")
    assert [row["value"] for row in read_rows(data_lake)] == [2.0 * number for number in range(30)] * 2


def test_correction_that_loses_a_race_against_the_same_one_is_not_applied_twice(data_lake, monkeypatch):
    commit = period_correction.commit

    def shift():
        with open_commits(data_lake.location) as commits:
            period_correction.correct_period(commits, DevicePeriod("anna"), Correction(shift=100), allows_repeat=False)

    def commit_second(*arguments, **options):
        monkeypatch.setattr(period_correction, "commit", commit)
        shift()
        return commit(*arguments, **options)

    monkeypatch.setattr(period_correction, "commit", commit_second)
    with pytest.raises(RejectError, match="add --again"):
        shift()
    assert [row["value"] for row in read_rows(data_lake)[:30]] == [*range(100, 130)]


def test_uncommitted_rows_are_corrected_too(data_lake, correct):
    rows = readings(6, device="carl", names=["a"])
    with open_commits(data_lake.location) as worker:
        position = worker.snapshot().progress.update_state("worker", 0, b"")
        assert worker.expose_uncommitted({"readings": rows, "readings_1m": partials_from(rows)}, [position])
        correct(f"carl --name a {period(0, 60)} --scale 10 --yes")
    assert [row["value"] for row in read_rows(data_lake)[60:]] == [0, 10, 20, 30, 40, 50]
    assert_minutes_match_readings(data_lake)


def test_erasing_a_device_removes_the_record_of_its_corrections(data_lake, correct):
    correct("'*' --name a --rename c --yes")
    assert main(["devices", "erase", "anna", "--yes"]) == 0
    records = data_lake.query("SELECT device, name, new_name, first_ts, last_ts FROM edgewater_corrections").dicts()
    assert [tuple(record.values()) for record in records] == [("bob", "a", "c", to_time(0), to_time(280))]


@pytest.mark.parametrize("selection", [f"{period(130, 300)} --scale 2", "--rename c"])
def test_period_with_expired_readings_is_refused_and_the_named_time_works(tmp_path, correct, selection):
    expired = open_lake_with_expired_readings(tmp_path)
    expired.close()
    command = f"pi4 --name a --dir {tmp_path} --yes"
    earliest = correct(f"{command} {selection}", status=1).split()[-1]
    assert datetime.fromisoformat(earliest) == to_time(160)

    correct(f"{command} --from {earliest} --to 2100-01-01 --scale 2")
    assert list_minutes(expired) == [(4, 1), (6, 1), (6, 1), (6, 2), (6, 2), (2, 2)]


def test_period_whose_hours_have_lost_minutes_is_refused_although_its_readings_are_kept(tmp_path, correct):
    with lake.open(tmp_path, create=True, clock=ManualClock(START_US + 7200 * 1_000_000)) as opened:
        ingest(opened, readings(30, step_us=STEP_US))
        opened.maintain({"readings_1m": 3600})
    assert "earliest possible" in correct(f"pi4 --name a --dir {tmp_path} {period(0, 300)} --scale 2 --yes", status=1)


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("--rename c", "--name is missing"),
        ("--name a --scale 2", "give both --from and --to"),
        (f"--name a {period(0, 60)} --scale 1", "would change nothing"),
        (f"--name a {period(60, 0)} --scale 2", "must be before --to"),
        (f"--name a {period(0, 60)} --scale 0", "would destroy the values"),
        (f"--name a {period(0, 60)} --scale 0,1", "is not a factor"),
        (f"--name a {period(0, 60)} --shift nan", "not a finite number"),
        ("--name a --rename ' '", "is not a name"),
        ("--name a --rename b", "anna already has rows of 'b'"),
        ("--name a --rename a", "also selects the new name"),
        ("--name '?' --rename c", "would get the same name"),
        *as_extended(
            (f"--name a {period(0, 60)} --scale 1/0", "would destroy the values"),
            (f"--name a {period(0, 60)} --scale 1e999999999", "is not a factor"),
        ),
    ],
)
def test_invalid_correction_is_refused_and_changes_nothing(data_lake, capsys, words, message):
    before = data_lake.snapshot().transaction
    assert main(["devices", "correct-readings", "anna", *shlex.split(words), "--yes"]) != 0
    assert message in capsys.readouterr().err
    assert data_lake.snapshot().transaction == before


@pytest.mark.parametrize(("value", "message"), [(1e308, "would become infinite"), (2.0**60, "exact digits")])
def test_value_that_cannot_be_scaled_is_refused(data_lake, correct, value, message):
    with data_lake:
        ingest(data_lake, readings(1, seq=2, device="anna", values=[value]))
    assert message in correct(f"anna --name a {period(0, 60)} --scale 10 --yes", status=1)


def test_rename_may_fill_a_gap_of_the_new_name(data_lake, correct):
    correct(f"anna --name a {period(20, 21)} --rename b --yes")
    assert [row["name"] for row in read_rows(data_lake)[:5]] == [*"abbba"]


def test_correction_above_the_memory_budget_suggests_shorter_periods(data_lake, correct, monkeypatch):
    monkeypatch.setattr(period_correction, "read_memory_bytes", lambda: 48_000)
    assert "at least 2 shorter periods" in correct(f"anna --name a {period(0, 300)} --scale 2 --yes", status=1)
    correct(f"anna --name a {period(0, 150)} --scale 2 --yes")


def test_outside_utc_yes_needs_an_offset_and_both_previews_have_local_times(data_lake, correct, tmp_path, capsys):
    (tmp_path / "edgewater.toml").write_text('[project]\ntimezone = "Europe/Berlin"\n')
    (tmp_path / "edgewater.toml").chmod(0o644)
    command = "anna --name a --scale 2 --to 2100-01-01T00:00Z --from"
    assert "write --from 2020-07-06T00:00+02:00" in correct(f"{command} 2020-07-06 --yes", status=1)
    assert "write --from 2020-01-06T08:30+01:00" in correct(f"{command} 2020-01-06T08:30 --yes", status=1)
    assert "has no offset" in correct(f"{command} yesterday --yes", status=1)

    local_period = "In Europe/Berlin, the period is from 2020-07-06 00:00+02:00 to 2100-01-01 01:00+01:00."
    assert local_period in correct(f"{command} 2020-07-06", status=1)
    assert main(["devices", "delete-readings", "anna", "--from", "2020-07-06", "--to", "2100-01-01T00:00Z"]) == 1
    assert local_period in capsys.readouterr().out


@pytest.mark.parametrize(
    ("values", "restarts", "options", "steps"),
    [
        ([100, 101, 1020, 1030, 104], "", "--scale 0.1", []),
        ([100, 101, 102, 103, 104], "", "--scale 0.1", ["101 to 10.2", "10.3 to 104"]),
        ([100, 101, 2, 3, 4], "never", "--shift 100", ["103 to 4"]),
        ([10, 20, 30, 40, 0], "daily", "--scale 0.1", ["20 to 3"]),
        *as_extended(
            ([100, 101, 10200, 10300], "never", "--scale 0.1", ["101 to 1020"]),
            ([100, 101, 2, 3], "never", "--shift 100", []),
            ([10, 20, 1, 200, 0], "daily", "--scale 0.1", []),
        ),
    ],
)
def test_preview_warns_of_the_steps_that_remain_in_a_counter(data_lake, correct, values, restarts, options, steps):
    with data_lake:
        rows = readings(2 * len(values), device="meter", step_us=STEP_US, values=[v for v in values for _ in "ab"])
        ingest(data_lake, rows)
    with open_commits(data_lake.location) as commits:
        update_registry(commits, {"*": {"a.kind": "counter", "a.restarts": restarts}}, to_time(0))

    output = correct(f"meter --name '[ab]' {period(40, 80)} {options}", status=1)
    warnings = [line for line in output.splitlines() if line.startswith("warning:")]
    assert [line.split(", from ")[1].split(" at ")[0] for line in warnings] == steps


def test_rename_prints_commands_that_give_the_new_name_its_settings(data_lake, correct):
    settings = {
        "*": {"a.unit": "kWh", "a.kind": "counter"},
        "anna": {"a.restarts": "never", "a.high": "5", "c.high": "7"},
    }
    with open_commits(data_lake.location) as commits:
        update_registry(commits, settings, to_time(0))

    output = correct("anna --name a --rename c --yes")
    commands = [shlex.split(line.partition("run: edgewater ")[2]) for line in output.splitlines() if "run: " in line]
    assert commands == [
        ["devices", "set", "*", "c.unit=kWh", "c.kind=counter"],
        ["devices", "set", "anna", "c.restarts=never"],
    ]
    assert [main(command) for command in commands] == [0, 0]


def send_late(data_lake, at_s, received_s, device="anna"):
    """Store a reading `a` with the value 1000. The rows of the fixture were received at 0 s."""
    rows = readings(1, seq=2, device=device, values=[1000.0])
    for column, moment in (("ts", to_time(at_s)), ("received_at", None if received_s is None else to_time(received_s))):
        rows = rows.set_column(rows.column_names.index(column), column, pa.array([moment], rows["ts"].type))
    with data_lake:
        ingest(data_lake, rows)


def list_warnings(watch):
    watch.check()
    return [notice["text"] for notice in watch.list_notices() if notice["kind"] == "correction"]


@pytest.fixture
def clock():
    return ManualClock(time.time_ns() // 1000)


@pytest.fixture
def watch(data_lake, clock):
    with open_commits(data_lake.location, clock=clock) as commits:
        yield ViewWatch(commits)


@pytest.mark.parametrize(("options", "name"), [("", "a"), ("--rename c", "c")])
def test_repeats_correct_each_late_row_once_even_after_compaction(data_lake, correct, seed, options, name):
    rng = random.Random(seed)
    command = f"'*' --name a {period(50, 400)} --scale 2 {options} --yes"
    sent = [(row["device"], row["ts"], row["name"], row["value"]) for row in read_rows(data_lake)]
    free_times_s = rng.sample(range(51, 400, 2), 4)
    correct(command)

    # At first, bob has no late rows, and carl has had no rows to correct.
    for received_s, devices in enumerate([("anna", "carl"), ("anna", "bob")], 1):
        for device, at_s in [("anna", 400), *((device, free_times_s.pop()) for device in devices)]:
            send_late(data_lake, at_s, received_s, device)
            sent.append((device, to_time(at_s), "a", 1000))
        with data_lake:
            data_lake.maintain()
        assert "completes an earlier correction" in correct(command)

    expected = []
    for device, ts, old_name, value in sorted(sent):
        is_corrected = old_name == "a" and to_time(50) <= ts < to_time(400)
        expected.append((device, ts, name, 2 * value) if is_corrected else (device, ts, old_name, value))
    assert [(row["device"], row["ts"], row["name"], row["value"]) for row in read_rows(data_lake)] == expected
    assert_minutes_match_readings(data_lake)


def test_warning_names_late_rows_until_its_command_has_corrected_them(data_lake, correct, watch):
    correct(f"'*' --name a {period(0, 400)} --scale=-5/4 --shift -1.5 --yes")
    assert list_warnings(watch) == []

    for at_s in (5, 399, 400):
        send_late(data_lake, at_s, received_s=1)
    (warning,) = list_warnings(watch)
    assert warning.startswith("2 rows of a of anna arrived after the correction")

    command = warning.partition("correct-readings ")[2] + " --yes"
    correct(command)
    assert [row["value"] for row in read_rows(data_lake) if row["seq"] == 2] == [-1251.5, -1251.5, 1000]
    assert list_warnings(watch) == []
    assert "no row has arrived since" in correct(command, status=1)


def test_warning_expires_and_an_old_correction_is_not_counted(data_lake, correct, watch, clock, monkeypatch):
    def send_now():
        send_late(data_lake, 5, received_s=(clock.time_us() - START_US) // 1_000_000)

    correct(f"anna --name a {period(0, 300)} --scale 2 --yes")
    for _ in range(2):
        clock.advance(7 * 86_400)
        send_now()
        clock.advance(7 * 86_400 - 10)
        assert len(list_warnings(watch)) == 1
        clock.advance(20)
        assert list_warnings(watch) == []

    counted = []
    monkeypatch.setattr(correction_watch, "count_late_rows", lambda _, records, __: counted.append(records) or [])
    clock.advance(3 * 86_400)
    send_now()
    assert (list_warnings(watch), counted) == ([], [[]])


@pytest.mark.parametrize("received_s", [0, None])
def test_repeat_is_refused_if_a_late_row_is_not_provably_newer(data_lake, correct, watch, received_s):
    correct(command := f"anna --name a {period(0, 300)} --scale 2 --yes")
    send_late(data_lake, 5, received_s)
    send_late(data_lake, 15, received_s=1)
    before = read_rows(data_lake)

    assert "1 late row cannot be told from the corrected ones" in correct(command, status=1)
    assert read_rows(data_lake) == before
    (warning,) = list_warnings(watch)
    assert warning.startswith("2 rows")
    assert "cannot complete" in warning


@pytest.mark.parametrize("second", [f"{period(0, 300)} --scale 2", f"{period(100, 200)} --scale 1/2"])
def test_no_repeat_is_applied_to_rows_that_have_missed_two_corrections(data_lake, correct, watch, second):
    commands = [f"anna --name a {options} --yes" for options in (f"{period(0, 300)} --scale 2", second)]
    correct(commands[0])
    send_late(data_lake, 105, received_s=1)
    correct(f"{commands[1]} --again")
    for at_s in (5, 115):
        send_late(data_lake, at_s, received_s=2)

    for command in commands:
        assert "were also multiplied" in correct(command, status=1)
    assert sum(int(warning.split()[0]) for warning in list_warnings(watch)) == 2


def test_other_period_or_change_is_no_repeat_and_again_changes_all_rows(data_lake, correct):
    correct(command := f"anna --name a {period(0, 30)} --shift 1 --yes")
    send_late(data_lake, 5, received_s=1)
    for other in (f"{period(0, 31)} --shift 1", f"{period(0, 30)} --shift 2"):
        assert "(with --shift=1.0 --from=" in correct(f"anna --name a {other} --yes", status=1)

    correct(f"{command} --again")
    assert [row["value"] for row in read_rows(data_lake)[:4]] == [2, 1001, 1, 4]


def test_rename_and_later_shift_are_completed_in_turn_but_never_double_a_row(data_lake, correct, watch):
    commands = ["anna --name a --rename c --yes", f"anna --name c {period(0, 300)} --shift 1 --yes"]
    for command in commands:
        correct(command)
    for at_s in (5, 25):
        send_late(data_lake, at_s, received_s=1)

    for _ in commands:
        (warning,) = list_warnings(watch)
        correct(warning.partition("correct-readings ")[2] + " --yes")
    assert [(row["name"], row["value"]) for row in read_rows(data_lake) if row["seq"] == 2] == [("c", 1001)] * 2

    send_late(data_lake, 20, received_s=2)
    assert "already has rows of 'c'" in correct(commands[0], status=1)
