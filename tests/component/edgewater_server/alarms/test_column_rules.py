"""Threshold rules on a column of a stream or of a job's table. tests/property/alarms compares them with a model."""

import json
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pyarrow as pa
import pytest

from edgewater import Job
from edgewater.system.clock import SystemClock
from edgewater_server.alarms.evaluation import incremental_reader
from edgewater_server.alarms.evaluation.value_sources import explain_unusable_column
from lake.devices.erasure import erase_device
from lake.devices.registry import update_registry
from lake.tables.schema import READINGS
from lake.tables.staging import PositionUpdate
from lake.user_transactions.commit import publish_all
from stream_jobs.engine.registration import register_job
from tests.component.edgewater_server.alarms.test_service import ME, AlarmSetup, readings
from tests.component.edgewater_server.alarms.thresholds.test_rules import alarms
from tests.support.data.keyed_steps import table_of

ROUGH = '[[alarms]]\nname = "rough"\nstream = "Vibration"\nreading = "rms"\nabove = 2\nto = "me"\n'
_ORIGIN = [field for field in READINGS if field.name not in ("name", "value")]


class Motor(AlarmSetup):
    """Sends the rows of one device to the stream `vibration`, ten seconds apart."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, ROUGH)
        self.first = datetime.now(UTC) - timedelta(minutes=10)
        self._seq = 0

    def build_row(self, **cells: Any) -> pa.Table:
        self._seq += 1
        origin = {"ts": self.first + timedelta(seconds=10 * self._seq), "received_at": datetime.now(UTC)}
        origin |= {"device": "motor", "epoch": 1, "seq": self._seq, "row": 0, "function": cells.pop("function", "f")}
        row = pa.Table.from_pylist([origin], pa.schema(_ORIGIN))
        for name, cell in cells.items():
            row = row.append_column(name, [[cell]])
        return row

    def send(self, **cells: Any) -> list[str]:
        """Store a row and evaluate it. Return the states of all alarms."""
        self.lake.write({"vibration": self.build_row(**cells)})
        return self.evaluate()

    def send_result(self, ts: datetime, rms: float) -> list[str]:
        """Like `send()`, for a row that says no more about its origin than a job has to."""
        self.lake.write({"vibration": pa.table({"device": ["motor"], "ts": [ts], "rms": [rms]})})
        return self.evaluate()

    def evaluate(self) -> list[str]:
        self.process.run_once()
        return [state for (state,) in alarms(self)]

    def edit(self, rules: str) -> list[str]:
        self.process.close()
        self.file.write_text(rules + ME.format(self.told))
        self.process = self.start_service()
        return self.evaluate()


@pytest.fixture
def motor(tmp_path: Path) -> Iterator[Motor]:
    motor = Motor(tmp_path)
    with motor.lake:
        yield motor


def test_rule_waits_for_its_stream_and_column_and_its_message_has_the_unit(motor: Motor) -> None:
    update_registry(motor.lake, {"*": {"rms.unit": "V", "vibration.rms.unit": "mm/s"}}, datetime.now(UTC))
    assert motor.evaluate() == []
    assert motor.send(peak=9.0) == []

    assert motor.send(RMS=3) == ["raised"]
    assert motor.texts() == ["motor: rms 3 mm/s, above 2 mm/s"]
    assert json.loads(motor.told.read_text())["unit"] == "mm/s"
    assert alarms(motor, "stream, reading") == [("vibration", "rms")]

    motor.lake.write({"vibration": motor.build_row(RMS=1)})
    assert motor.process.has_work()


def test_numbers_count_in_any_sibling_column_and_other_cells_change_nothing(motor: Motor) -> None:
    assert motor.send(rms="9") == []
    assert motor.send(rms__number=3.0) == ["raised"]
    assert motor.send(rms="sensor fault") == ["raised"]
    assert motor.send(rms__number=float("nan")) == ["raised"]
    assert motor.send(rms__number=1.0, function="import") == ["raised"]
    assert motor.send(rms__bool=False) == ["ended"]


def test_reading_and_column_of_one_name_are_separate_series_with_their_own_limits(motor: Motor) -> None:
    on_column = ROUGH.replace("above = 2", 'above = "high"')
    on_reading = on_column.replace("rough", "loud").replace('stream = "Vibration"\n', "")
    update_registry(motor.lake, {"motor": {"rms.high": "5"}}, datetime.now(UTC))
    motor.edit(on_column + on_reading)
    motor.lake.write({"readings": table_of([readings(6.0, device="motor").to_pylist()[0] | {"name": "rms"}])})
    motor.send(rms=4.0)
    assert alarms(motor, "rule, state") == [("loud", "raised")]

    update_registry(motor.lake, {"motor": {"vibration.rms.high": "3"}}, datetime.now(UTC))
    motor.evaluate()
    assert sorted(alarms(motor, "rule, state, bound")) == [("loud", "raised", 5), ("rough", "raised", 3)]

    motor.edit(on_column + on_reading)
    motor.send(rms=1.0)
    assert sorted(alarms(motor, "rule, state")) == [("loud", "raised"), ("rough", "ended")]


def test_rule_that_moves_to_another_source_ends_its_alarm_and_judges_the_latest_value_there(motor: Motor) -> None:
    assert motor.send(rms=3.0) == ["raised"]
    assert motor.edit(ROUGH.replace("Vibration", "readings")) == ["ended"]
    assert alarms(motor, "reason") == [("it is not watched any more",)]

    assert sorted(motor.edit(ROUGH)) == ["ended", "raised"]


def test_table_without_positions_raises_each_alarm_once_despite_restarts_and_odd_times(motor: Motor) -> None:
    minute = timedelta(minutes=1)
    assert motor.send_result(motor.first - timedelta(days=3), 9.0) == []
    assert motor.send_result(motor.first + timedelta(days=900), 1.0) == []
    assert motor.send_result(motor.first, 3.0) == ["raised"]
    assert motor.send_result(motor.first + 2 * minute, 1.0) == ["ended"]
    assert motor.send_result(motor.first + 3 * minute, 3.0) == ["ended", "raised"]

    assert motor.edit(ROUGH) == ["ended", "raised"]
    motor.send_result(motor.first + minute, 1.0)
    assert alarms(motor, "until") == [(motor.first + minute,), (None,)]
    assert len(motor.texts()) == 3


def test_retraction_names_the_table_and_does_not_blame_readings(motor: Motor) -> None:
    motor.edit(ROUGH + 'for = "2m"\n')
    for minutes, rms in ((0, 3.0), (2, 3.0), (1, 1.0)):
        motor.send_result(motor.first + timedelta(minutes=minutes), rms)
    assert motor.texts()[-1] == "Retracted, by late or recomputed rows of vibration: motor: rms 3, above 2"


@pytest.mark.extended
def test_erased_device_gets_no_alarm_from_its_former_rows(motor: Motor) -> None:
    assert motor.send(rms=3.0) == ["raised"]
    update_registry(motor.lake, {"motor": {"expected": "retired"}}, datetime.now(UTC))
    assert motor.evaluate() == ["ended"]
    erase_device(motor.lake, "motor", SystemClock())
    told = motor.texts()

    update_registry(motor.lake, {"motor": {"expected": "yes"}}, datetime.now(UTC))
    assert "raised" not in motor.edit(ROUGH)
    assert motor.texts() == told
    assert "raised" in motor.send(rms=4.0)


@pytest.mark.parametrize("is_stored", [False, True])
def test_query_of_a_job_is_explained_as_unusable(motor: Motor, is_stored: bool) -> None:
    job = Job("hourly")
    sql = "SELECT device, time_bucket(INTERVAL 1 HOUR, ts) AS ts, max(value) AS top FROM readings GROUP BY ALL"
    job.sql("hourly", sql, stored=is_stored)
    register_job(motor.lake, job)
    publish_all(motor.lake)
    assert explain_unusable_column(motor.lake.snapshot(), "hourly", "top").startswith(
        "hourly is a query whose rows can"
    )


def test_uncommitted_rows_need_a_query_only_if_they_may_change_an_alarm(motor: Motor) -> None:
    motor.send(rms=1.0)
    publish_all(motor.lake)
    held: dict[str, list[pa.Table]] = {}

    def hold(table: str, row: pa.Table) -> bool:
        """Evaluate a new row, and return True if that took a query."""
        held.setdefault(table, []).append(row)
        link = PositionUpdate(
            job="readings", partition=0, origin_transaction=0, offset=sum(map(len, held.values())), topic_id="",
            last_record_crc=None, state=b"",
        )  # fmt: skip
        assert motor.lake.expose_uncommitted({name: pa.concat_tables(rows) for name, rows in held.items()}, [link])
        with patch.object(incremental_reader, "stream_query", wraps=incremental_reader.stream_query) as query:
            motor.process.run_once()
        return query.called

    motor.lake.write({"readings": readings(1.0)})
    publish_all(motor.lake)
    assert not hold("readings", readings(1.0, seq=2))
    assert not hold("vibration", motor.build_row(rms=1.5))
    assert hold("vibration", motor.build_row(rms=2.5))
    assert alarms(motor) == [("raised",)]
    assert not hold("readings", readings(1.0, seq=3))


@pytest.mark.parametrize(
    ("stream", "column", "reason"),
    [
        ("vibration", "rms", ""),
        ("vibraton", "rms", "there is no stream 'vibraton' yet; did you mean vibration?"),
        ("vibration", "rmss", "the stream vibration has no column 'rmss' yet; did you mean rms?"),
        ("vibration", "wave", "the column wave of vibration has the type array<double>; send a number in a column"),
        ("motors", "rms", "the table motors needs the text column device and the time column ts"),
        ("edgewater_devices", "site", "the rows of edgewater_devices change when they are merged"),
    ],
)
def test_column_without_numbers_is_explained_and_does_not_stop_the_service(
    motor: Motor, stream: str, column: str, reason: str
) -> None:
    motor.file.write_text(ROUGH.replace("Vibration", stream).replace('"rms"', f'"{column}"') + ME.format(motor.told))
    motor.process = motor.start_service()
    motor.lake.write({"motors": pa.table({"device": ["motor"], "rms": [9.0]})})
    update_registry(motor.lake, {"motor": {"site": "north"}}, datetime.now(UTC))

    assert motor.send(rms=9.0, wave=[9.0]) == ([] if reason else ["raised"])
    explanation = explain_unusable_column(motor.lake.snapshot(), stream, column)
    assert explanation.startswith(reason) if reason else not explanation
