"""An export to MQTT keeps its rate, which follows the table. The throttle runs on a manual clock."""

import json
import threading
from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pytest

from edgewater.system.clock import ManualClock
from edgewater_server.alarms.receivers import mqtt_rows, row_batch
from edgewater_server.alarms.receivers.mqtt_throttle import Throttle
from edgewater_server.alarms.service import AlarmService
from tests.component.edgewater_server.alarms.test_service import HOT, AlarmSetup, readings
from tests.support.services.mqtt_client import MqttClient
from tests.support.wait import DEADLINE_S, until

EXPORT = '[[results]]\ntable = "made"\nto = "out"\nwhere = "n >= 0"\n[to.out]\nmqtt = "out"\nserver = "{}"\n'


def make_rows(numbers, age):
    return pa.table({"ts": [datetime.now(UTC) - age] * len(numbers), "n": list(numbers)})


@pytest.mark.parametrize(
    ("setting", "rows_per_s"),
    [("", 500.1), ("per_second = 40\n", 40), ("per_hour = 9\n", 500)],
    ids=["default", "per_second", "single messages"],
)
def test_backlog_is_sent_at_the_base_rate_plus_that_of_the_selected_rows_of_the_last_hour(
    embedded_mqtt, tmp_path, monkeypatch, setting, rows_per_s
):
    clock = ManualClock()
    throttle = Throttle(clock.monotonic_s, clock.advance)
    monkeypatch.setattr(mqtt_rows, "get_throttle", lambda *_: throttle)
    stack = AlarmSetup(tmp_path, EXPORT.format(embedded_mqtt.url) + setting)
    old, recent = make_rows(range(40), timedelta(hours=2)), make_rows(range(-500, 360), timedelta(minutes=5))
    stack.lake.write({"made": pa.concat_tables([old, recent])})

    def is_sent():
        stack.process.run_once()
        return not stack.process.get_status_fields()["messages_waiting"]

    until(is_sent, what="the export")
    stack.process.close()
    throttle.wait(1, rows_per_s)
    assert clock.monotonic_s() == pytest.approx(400 / rows_per_s - 0.2, abs=1e-5)


def test_alarm_interrupts_a_batch_that_waits_for_its_throttle(embedded_mqtt, tmp_path, monkeypatch):
    is_waiting, may_continue = threading.Event(), threading.Event()

    def sleep(_seconds):
        is_waiting.set()
        assert may_continue.wait(DEADLINE_S)

    throttle = Throttle(lambda: 0.0, sleep)
    monkeypatch.setattr(mqtt_rows, "get_throttle", lambda *_: throttle)
    monkeypatch.setattr(row_batch, "ATTEMPT_S", 3600.0)
    stack = AlarmSetup(tmp_path, HOT.replace('"me"', '"out"') + EXPORT.format(embedded_mqtt.url) + "per_second = 1\n")
    stack.lake.write({"made": make_rows(range(10), timedelta(0))})

    with MqttClient(embedded_mqtt.host, embedded_mqtt.port, "reader") as reader:
        reader.subscribe("out")
        AlarmService.run_once(stack.process)
        assert is_waiting.wait(DEADLINE_S)
        stack.lake.write({"readings": readings(95, 95, 95, 95, 95)})
        AlarmService.run_once(stack.process)
        may_continue.set()
        stack.process._sender.wait(DEADLINE_S)
        stack.process.run_once()
        messages = [json.loads(payload) for _, payload in reader.wait_received(11)]
    stack.process.close()

    assert messages.pop(2)["event"] == "raised"
    assert [message["row"]["n"] for message in messages] == list(range(10))
