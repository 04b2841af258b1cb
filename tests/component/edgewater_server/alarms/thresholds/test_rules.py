"""Alarm conditions and acknowledgements. Thresholds are compared with a simple model for any order of arrival."""

import itertools
import json
import random
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest.mock import patch
from zoneinfo import ZoneInfo

import pyarrow as pa
import pytest

from edgewater.cli.main import main
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.schedules import WeeklySchedule
from edgewater_server.alarms.evaluation import incremental_reader
from edgewater_server.alarms.self_monitoring import built_in_rules
from edgewater_server.status.device_stats import read_presence_list
from edgewater_server.status.reader import observe_stack
from lake.devices.registry import update_registry
from lake.tables.aggregate import partials_from
from stream_jobs.presence.tracker import PresenceTracker
from stream_jobs.shared_status.presence_files import PresenceFiles
from tests.component.edgewater_server.alarms.test_service import (
    HOT,
    ME,
    SILENT,
    AlarmSetup,
    SynchronousAlarmService,
    make_no_data_evaluator,
    readings,
)
from tests.support.data.keyed_steps import StepHarness, table_of

RULE = '[[alarms]]\nname = "rule"\nto = "me"\n'
LIMIT = RULE + 'reading = "temperature"\n'


def alarms(stack, columns="state", where="true"):
    """Return columns of the alarms table as tuples."""
    snapshot = stack.lake.snapshot()
    sql = f"SELECT {columns} FROM edgewater_alarms WHERE {where} ORDER BY device, since"
    return [tuple(row.values()) for row in snapshot.query(sql).dicts()] if "edgewater_alarms" in snapshot.tables else []


def modelled(rows):
    """Model the rule HOT: a run lasts from the first value above 80 to the first of 75 or less, and must span 30 s."""
    found = []
    for device, own in itertools.groupby(sorted(rows, key=lambda r: (r["device"], r["ts"])), lambda r: r["device"]):
        run = []
        for row in [*own, {"ts": None, "value": 0}]:
            if row["value"] <= 75:
                if run and run[-1] - run[0] >= timedelta(seconds=30):
                    found.append((device, run[0], row["ts"]))
                run = []
            elif row["value"] > 80 or (run and row["value"] > 75):
                run.append(row["ts"])
    return found


def test_alarms_match_the_model_for_any_arrival_order_and_restarts(tmp_path, seed) -> None:
    """Every receiver of an alarm must also be notified exactly once of its end or retraction."""
    chance, stack, now = random.Random(seed), AlarmSetup(tmp_path, HOT), datetime.now(UTC)
    rows = [
        {"ts": now - timedelta(seconds=10 * n), "device": f"d-{device}", "name": "temperature", "received_at": now}
        | {"value": chance.choice((95.0, 95.0, 95.0, 78.0, 20.0, float("nan"))), "epoch": 1}
        for n in range(60)
        for device in range(10)
    ]
    rows.sort(key=lambda row: row["ts"] + timedelta(seconds=chance.choice((0, 0, 0, 40, 300))))
    for seq, first in enumerate(range(0, len(rows), 60), start=1):
        stack.lake.write({"readings": table_of([{**row, "seq": seq} for row in rows[first : first + 60]])})
        stack.process = stack.start_service() if chance.random() < 0.3 else stack.process
        stack.process.run_once()
        assert alarms(stack, "device, since, until", "state != 'taken back'") == modelled(rows[: first + 60])
    told = [json.loads(line) for line in stack.told.read_text().splitlines()]
    assert len({one["id"] for one in told}) == len(told)
    assert {int(one["number"]): one["event"] for one in told} == dict(alarms(stack, "alarm, state", "told != ''"))


@pytest.mark.parametrize(
    ("condition", "values", "states"),
    [
        ('above = 80\ntimes = "3 of 5"', (90, 0, 0, 90, 0, 90), []),
        ('above = 80\ntimes = "3 of 5"', (90, 0, 90, 0, 90, 0, 0, 0, 0), ["raised"]),
        ('above = 80\ntimes = "3 of 5"', (90, 0, 90, 0, 90, 0, 0, 0, 0, 0), ["ended"]),
        ('above = 80\nends_after = "20s"', (90, 0, 0, 90, 0, 0, 0, 90), ["ended", "raised"]),
        ('above = "high"\nbelow = "low"', (30, 51, 30, 9), ["ended", "raised"]),
        ('above = 80\nsite = "south"', (90,), []),
        ('above = 80\nfor = "10s"', (90, 0), []),
        ('above = 80\nfor = "10s"\nholds = true', (90, 0), ["ended"]),
        ('falls = 5\nwithin = "1h"', (10, 20, 14), ["raised"]),
        ('rises = 5\nwithin = "1h"', (20, 10, 14), []),
        ('rises = 5\nwithin = "1m"', (10, *[20] * 7), []),
    ],
)
def test_each_condition_produces_the_expected_alarm_states(tmp_path, condition, values, states) -> None:
    stack = AlarmSetup(tmp_path, f"{LIMIT}{condition}\n")
    update_registry(
        stack.lake, {"boiler-1": {"temperature.high": "50"}, "*": {"temperature.low": "10"}}, datetime.now(UTC)
    )
    stack.lake.write({"readings": readings(*values)})
    stack.process.run_once()
    assert alarms(stack) == [(state,) for state in states]


def test_uncommitted_rows_need_a_query_only_if_they_may_change_an_alarm(tmp_path) -> None:
    stack = AlarmSetup(tmp_path, LIMIT + "above = 80\n")
    worker = StepHarness(Path(stack.lake.location))
    now = datetime.now(UTC)

    def send(device: str, age_s: float, value: float) -> bool:
        """Evaluate a new value, and return True if that took a query."""
        (row,) = worker.make_rows(0, device=device, name="temperature", value=value, received_at=now)
        worker.hold([row | {"ts": now - timedelta(seconds=age_s)}])
        with patch.object(incremental_reader, "stream_query", wraps=incremental_reader.stream_query) as query:
            stack.process.run_once()
        assert (
            stack.process._evaluators.thresholds.last_seqs[device, 1] == row["seq"]
        )  # A step of the clock relies on this.
        return query.called

    worker.send(0)
    assert send("a", 100, 20.0)
    assert not send("a", 90, 20.0)
    assert send("a", 80, 90.0)
    assert not send("b", 80, 20.0)
    assert alarms(stack) == [("raised",)]
    assert send("a", 60, 20.0)
    assert not send("a", 50, 20.0)
    assert alarms(stack, "until") == [(now - timedelta(seconds=60),)]
    assert send("a", 70, 20.0)
    assert alarms(stack, "until") == [(now - timedelta(seconds=70),)]


def test_held_value_raises_only_while_the_lake_is_current_and_a_late_row_retracts(tmp_path, monkeypatch) -> None:
    stack, at = (
        AlarmSetup(tmp_path, LIMIT + 'above = 0\nfor = "5m"\nholds = true\n'),
        datetime.now(UTC) - timedelta(minutes=6),
    )
    row = {"ts": at, "received_at": at, "device": "door", "name": "temperature", "value": 1.0, "epoch": 1, "seq": 1}
    stack.lake.write({"readings": table_of([row])})
    document = {**stack.process.read_status(), "partitions": {0: {"offset": 3, "end": 9}}}
    monkeypatch.setattr(SynchronousAlarmService, "read_status", lambda _: document)
    stack.process.run_once()
    assert alarms(stack) == []
    document["partitions"] = {0: {"offset": 9, "end": 12}}
    stack.process.run_once()
    assert alarms(stack) == [("raised",)]
    stack.lake.write({"readings": table_of([{**row, "ts": at + timedelta(seconds=9), "value": 0.0, "seq": 2}])})
    stack.process.run_once()
    assert alarms(stack) == [("taken back",)]


def test_row_with_a_future_timestamp_does_not_keep_an_alarm_open(tmp_path) -> None:
    stack = AlarmSetup(tmp_path, LIMIT + "above = 80\n")
    for seq, (value, ago_s) in enumerate([(90, -86_400), (20, 0)], start=1):
        stack.lake.write({"readings": readings(value, seq=seq, ago_s=ago_s)})
        stack.process.run_once()
    assert alarms(stack) == [("ended",)]


def test_query_and_table_rules_raise_once_across_a_restart_and_report_errors(tmp_path) -> None:
    sql = "SELECT device, mean AS value, '{name}' AS why FROM mean_of('temperature', '1h') WHERE mean > 50"
    worn = '[[alarms]]\nname = "worn"\ntable = "worn"\nends_after = "1d"\nto = "me"\n'
    stack = AlarmSetup(tmp_path, f'{RULE}sql = "{sql}"\ntext = "{{name}} {{value}} {{why}}"\n{worn}')
    stack.lake.write({"readings_1m": partials_from(readings(60, 80))})
    stack.process.run_once()
    assert stack.process.get_status_fields()["waiting_for"] == "", "a table that does not exist is a warning"
    stack.start_service().run_once()
    old_and_new = pa.concat_tables([readings(1, device="old", ago_s=90_000), readings(1, device="new")])
    stack.lake.write({"readings_1m": partials_from(readings(0, 0)), "worn": old_and_new})
    stack.start_service().run_once()
    assert [text.partition(",")[0] for text in stack.texts()] == [
        "boiler-1 70 {name}",
        "Over: boiler-1 70 {name}",
        "new: worn",
    ]


def test_programs_are_notified_once_of_an_acknowledgement_and_of_a_removed_rule(tmp_path, capsys) -> None:
    stack, where = AlarmSetup(tmp_path, LIMIT + "above = 80\n"), ["--dir", str(tmp_path)]
    stack.lake.write({"readings": readings(90)})
    stack.process.run_once()
    stack.lake.close()
    assert main(["alarms", "ack", "2", *where]) == 1
    assert main(["alarms", "ack", "1", "--note", "on my way", *where]) == 0
    stack.process.run_once()
    stack.start_service().run_once()
    stack.file.write_text(HOT + ME.format(stack.told))
    stack.start_service().run_once()
    assert [text.split()[0] for text in stack.texts()] == ["boiler-1:", "Acknowledged", "Over:"]
    assert alarms(stack, "note, reason") == [("on my way", "it is not watched any more")]
    assert main(["alarms", "list", *where]) == 0
    assert "ended" in capsys.readouterr().out


def test_disconnected_bridge_raises_one_alarm_for_receivers_of_no_data_rules(tmp_path, monkeypatch) -> None:
    stack = AlarmSetup(tmp_path, SILENT)
    with monkeypatch.context() as patch:
        document = {
            **stack.process.read_status(),
            "processes": [{"name": "bridge", "kind": "bridge", "state": "down"}],
        }
        patch.setattr(SynchronousAlarmService, "read_status", lambda _: document)
        stack.process.run_once()
        assert stack.texts() == []
        patch.setattr(built_in_rules, "DISCONNECTED_ALARM_DELAY", timedelta(0))
        stack.process.run_once()
    stack.process.run_once()
    assert [text.partition(":")[0] for text in stack.texts()] == ["No data arrives through bridge", "Over"]


def test_no_data_rule_covers_more_devices_than_the_status_lists(tmp_path) -> None:
    """After a bridge restart, a silent site of 700 devices, one of 700 others, and an unseen device give one alarm
    each.
    """
    file, run_dir, first_s = tmp_path / "edgewater.toml", str(tmp_path / "run"), time.time() - 4000
    file.write_text(RULE + 'silent = "usual"\ntogether = "label.hall"\n' + ME.format("x"))
    names, silences = [f"{hall}-{number}" for hall in "ab" for number in range(700)], make_no_data_evaluator()
    (tmp_path / "run/all-devices").mkdir(parents=True)
    for at_s, heard in ((first_s, names), (time.time(), names[701:])):
        devices = PresenceTracker(10_000)
        files = PresenceFiles(run_dir, "bridge", devices, int(first_s * 1e6))
        for ago_s, name in itertools.product(range(50, -1, -10), heard):
            devices.record_message(name, int((at_s - ago_s) * 1e6))
        files.write(int(at_s * 1e6))
        every = {**read_presence_list(observe_stack(tmp_path)), "at": at_s}
        document = {
            "at": at_s,
            "processes": [{"name": "bridge", "kind": "bridge", "state": "running", "detail": ""}],
            "bridges": [],
            "devices": every,
        }
        found = silences.evaluate(
            document, AlarmConfig(file).alarms.values(), lambda name: {"label.hall": name[:1]}, ["new"]
        )
    assert sorted(one.device or one.site for one in found) == ["a", "b-0", "new"]


@pytest.mark.parametrize(
    ("text", "inside", "outside"),
    [
        ("22:00-06:00", "2026-07-06T03:59Z", "2026-07-06T04:00Z"),
        ("22:00-06:00", "2026-01-05T04:59Z", "2026-01-05T20:59Z"),
        ("Sat-Sun", "2026-01-02T23:00Z", "2026-01-04T23:00Z"),
        ("Mon-Fri 18:00-07:00", "2026-01-03T05:00Z", "2026-01-05T05:00Z"),
    ],
)
def test_schedule_uses_local_time_and_nights_extend_into_the_next_day(text, inside, outside) -> None:
    hours = WeeklySchedule([text], ZoneInfo("Europe/Vienna"))
    assert [datetime.fromisoformat(at) in hours for at in (inside, outside)] == [True, False]
