"""Delivery of notifications: mail, chat, webhooks, failing servers, exported rows and Home Assistant."""

import base64
import hmac
import json
import socket
import threading
import time
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer

import pyarrow as pa
import pytest

from edgewater import Job
from edgewater.cli.main import main
from edgewater.system.clock import SystemClock
from edgewater_server.alarms.delivery import delivery_queue, retries
from edgewater_server.alarms.exports import destination_export
from edgewater_server.alarms.self_monitoring import built_in_rules
from edgewater_server.alarms.service import AlarmService
from edgewater_server.alarms.tracking.table import mute_alarm
from lake.devices.registry import update_registry
from lake.maintenance.scheduler import Maintenance
from stream_jobs.engine.registration import register_job
from tests.component.edgewater_server.alarms.test_service import AlarmSetup, readings
from tests.support.data.pictures import build_events
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.receivers import mail_server, web_server
from tests.support.wait import DEADLINE_S, until

HOT = '[[alarms]]\nname = "hot"\nreading = "temperature"\nabove = 80\nto = ["them", "me"]\n'
FIRE = HOT.replace("hot", "fire").replace("80", "500") + 'severity = "critical"\n'


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch):
    monkeypatch.setattr(delivery_queue, "BATCH_DELAY_S", 0.0)
    monkeypatch.setattr(retries, "BACKOFF_RANGE_S", (0.0, 0.0))


@pytest.fixture
def mail():
    """Provide the settings of a local mail server, and the list of mails that it has received."""
    with mail_server() as box:
        yield f'[mail]\nserver = "{box.address}"\nfrom = "a@b.example"\n[to.them]\nmail = "me@b.example"\n', box.mails


@pytest.fixture
def web():
    """Provide an HTTP server that responds with the raw bytes in `answer`, and records headers and bodies in `came`."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            server.came.append((self.headers, self.rfile.read(int(self.headers["Content-Length"]))))
            self.wfile.write(server.answer + b"\r\n\r\n")

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.came, server.answer, server.place = [], b"HTTP/1.0 200 OK", f"127.0.0.1:{server.server_port}/hush"
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        yield server
        server.shutdown()


def send(stack, **values):
    """Write one reading for each device, then run the service once."""
    seq = time.monotonic_ns()
    stack.lake.write({"readings": pa.concat_tables(readings(v, device=d, seq=seq, ago_s=0) for d, v in values.items())})
    stack.process.run_once()


def list_texts(mail):
    """Return the lines of a mail's first paragraph, which has the text of each message."""
    return mail.get_content().replace("\r", "").partition("\n\n")[0].splitlines()


def test_mail_names_the_rule_the_device_its_site_the_start_and_the_console(tmp_path, mail) -> None:
    context = '[display]\ntimezone = "Asia/Tokyo"\n[console]\nurl = "https://plant.example/ew/"\n'
    stack = AlarmSetup(tmp_path, HOT + mail[0] + context)
    update_registry(stack.lake, {"a": {"name": "Oven", "site": "north"}}, datetime.now(UTC))
    send(stack, a=90)
    (row,) = stack.lake.snapshot().query("SELECT since FROM edgewater_alarms", timezone="Asia/Tokyo").dicts()
    assert mail[1][0].get_content().splitlines() == [
        "Oven: temperature 90, above 80",
        "",
        "Alarm 1",
        "  rule: hot",
        "  severity: warning",
        "  device: Oven (a)",
        "  site: north",
        f"  started: {row['since']:%Y-%m-%d %H:%M:%S} JST",
        "",
        "All alarms: https://plant.example/ew/alarms.html",
    ]


def test_simultaneous_alarms_are_sent_as_one_mail_without_header_injection(tmp_path, mail) -> None:
    stack = AlarmSetup(tmp_path, HOT + mail[0])
    update_registry(stack.lake, {name: {"name": f"Süd {name}\r\nBcc: x@b.example"} for name in "ab"}, datetime.now(UTC))
    send(stack, a=90, b=99)
    (one,) = mail[1]
    assert (one["To"], one["Bcc"]) == ("me@b.example", None)
    assert one["Subject"].startswith("2 alarms: Süd ")
    assert sorted(line[-24:] for line in list_texts(one)) == [f"temperature {n}, above 80" for n in (90, 99)]


def test_quiet_hours_pass_critical_alarms_and_delay_the_others(tmp_path, mail) -> None:
    stack = AlarmSetup(tmp_path, f'{HOT}{FIRE}{mail[0]}quiet = "Mon-Sun"\n[alarm]\ntimezone = "UTC"\n')
    send(stack, a=90, b=600)
    send(stack, a=20)
    stack.file.write_text(stack.file.read_text().replace("quiet =", "#"))
    stack.process.run_once()
    assert [[line.split()[0] for line in list_texts(one)] for one in mail[1]] == [
        ["[critical]"],
        ["b:", "Over:"],
    ]


def test_mute_and_hourly_limit_do_not_use_up_the_critical_allowance(tmp_path, mail) -> None:
    stack = AlarmSetup(tmp_path, f"{HOT}{FIRE}{mail[0]}per_hour = 2\n")
    send(stack, a=90)
    mute_alarm(stack.lake, 1, "anna", 3600)
    for values in ({"a": 20}, {"b": 90}, {"c": 90}, {"c": 600}):
        send(stack, **values)
    assert [one["Subject"].split()[0] for one in mail[1]] == ["a:", "b:", "[critical]"]


def test_chat_follows_no_redirect_disarms_mentions_and_hides_its_url(tmp_path, web, caplog) -> None:
    stack = AlarmSetup(tmp_path, f'{HOT}[to.them]\nchat = "json://{web.place}"\n')
    web.answer = b"HTTP/1.0 307 There\r\nLocation: /elsewhere"
    send(stack, **{"@everyone": 90})
    ((_, body),) = web.came
    assert json.loads(body)["message"] == "@\u200beveryone: temperature 90, above 80"
    assert "hush" not in caplog.text + stack.process.get_status_fields()["waiting_for"]
    web.answer = b"HTTP/1.0 200 OK"
    stack.process.run_once()
    assert (len(web.came), stack.process.get_status_fields()["messages_waiting"]) == (2, 0)


def test_webhook_with_custom_json_has_a_standard_webhooks_signature(tmp_path, web, monkeypatch) -> None:
    monkeypatch.setenv("KEY", "whsec_" + base64.b64encode(b"k" * 24).decode())
    to = f'[to.them]\nhttp = "http://{web.place}"\nsecret = "env:KEY"\njson = {{ who = ["{{device}}"], room = 2 }}\n'
    send(AlarmSetup(tmp_path, HOT + to), **{'"a"': 90})
    ((head, body),) = web.came
    signed = hmac.digest(b"k" * 24, f"{head['webhook-id']}.{head['webhook-timestamp']}.".encode() + body, "sha256")
    assert head["webhook-signature"] == f"v1,{base64.b64encode(signed).decode()}"
    assert json.loads(body) == {"who": ['"a"'], "room": 2}


def test_long_failing_server_gets_only_relevant_messages_and_retry_after_is_honored(tmp_path, web) -> None:
    stack = AlarmSetup(tmp_path, f'{HOT}[to.them]\nhttp = "http://{web.place}"\nkeep = "1ms"\n')
    web.answer = b"\xff what is /hush?"
    for values in ({"a": 90}, {"b": 90}, {"c": 90}, {"b": 20}):
        send(stack, **values)
    assert stack.process.get_status_fields()["waiting_for"] == "[to.them]: connection failed (BadStatusLine)"
    web.came, web.answer = [], b"HTTP/1.0 200 OK"
    stack.process.run_once()
    web.answer = b"HTTP/1.0 429 Slow\r\nRetry-After: 600"
    send(stack, d=90)
    stack.process.run_once()
    assert [json.loads(body)["device"] for _, body in web.came] == ["a", "c", "d"]


def test_refused_alarm_is_a_problem_and_the_receivers_of_other_rules_are_told(tmp_path, web, monkeypatch) -> None:
    monkeypatch.setattr(built_in_rules, "RECEIVER_ALARM_DELAY", timedelta(0))
    rules = HOT.replace(', "me"', "") + FIRE.replace('"them", ', "")
    stack = AlarmSetup(tmp_path, f'{rules}[to.them]\nhttp = "http://{web.place}"\n')
    web.answer = b"HTTP/1.0 400 No"
    send(stack, a=90)
    stack.process.run_once()
    status = stack.process.get_status_fields()
    assert [status["waiting_for"]] == status["failing_receivers"] == ["[to.them]: refused with 400"]
    assert stack.texts() == ["Alarms do not reach them: refused with 400"]


def test_export_gives_up_a_refused_row_and_each_address_makes_its_own_progress(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(destination_export, "ROWS_MAX", 2)
    with web_server() as good, web_server() as down:
        to = f'[to.erp]\nhttp = ["http://{good.address}/", "http://{down.address}/"]\n'
        stack = AlarmSetup(tmp_path, f'[[results]]\ntable = "made"\nto = "erp"\n{to}')
        stack.lake.write({"made": pa.table({"n": [1, 2, 3]})})
        good.responses, down.responses = [(422, {})], [(503, {})] * 2
        for _ in range(2):
            stack.process.run_once()
        assert [json.loads(request.body)["row"]["n"] for request in good.requests] == [1, 2, 3]
        stack.process.close()
        stack.process = stack.start_service()
        for _ in range(2):
            stack.process.run_once()
        stack.file.write_text(stack.file.read_text().replace(f"{down.address}/", f"{down.address}/moved"))
        stack.process.run_once()
    assert len(good.requests) == 3
    assert [json.loads(request.body)["row"]["n"] for request in down.requests] == [1, 1, 1, 2, 3]


def test_hanging_server_does_not_delay_other_receivers(tmp_path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as deaf:
        stack = AlarmSetup(tmp_path, f'{HOT}[to.them]\nhttp = "http://127.0.0.1:{deaf.getsockname()[1]}"\n')
        stack.lake.write({"readings": readings(90)})
        AlarmService.run_once(stack.process)
        until(stack.texts, what="the other receiver")
        assert stack.process.get_status_fields()["waiting_for"] == ""
    stack.process.close(DEADLINE_S)


def test_export_sends_rows_once_in_order_despite_compaction_new_column_and_restart(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(destination_export, "ROWS_MAX", 3)
    stack = AlarmSetup(tmp_path, '[[results]]\ntable = "made"\nwhere = "n != 4"\nto = "me"\n')
    for number in range(10):
        stack.lake.write({"made": pa.table({"n": [number], **({"more": [float("nan")]} if number == 9 else {})})})
        if number == 5:
            stack.process.run_once()
            stack.process.run_once()
            stack.process.close()
    maintenance = Maintenance(stack.lake)
    assert any("merged" in step for step in iter(maintenance.step, None))
    stack.process = stack.start_service()
    for _ in range(3):
        stack.process.run_once()
    rows = [json.loads(line)["row"] for line in stack.told.read_text().splitlines()]
    assert [row["n"] for row in rows] == [0, 1, 2, 3, 5, 6, 7, 8, 9]
    assert rows[-1]["more"] == "NaN"


def test_export_of_pictures_and_arrays_queues_only_as_many_as_fit_its_bytes(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(destination_export, "BYTES_MAX", 50_000)
    stack = AlarmSetup(tmp_path, '[[results]]\ntable = "events"\nto = "me"\n')
    events = build_events("a", range(5), photo_bytes=20_000)
    stack.lake.write({"events": events})
    stack.process.run_once()
    assert len(stack.told.read_text().splitlines()) == 2
    for _ in range(3):
        stack.process.run_once()
    rows = [json.loads(line)["row"] for line in stack.told.read_text().splitlines()]
    assert [bytes.fromhex(row["photo"]) for row in rows] == events["photo"].to_pylist()
    assert [row["wave"] for row in rows] == events["wave"].to_pylist()


def test_export_sends_a_query_result_again_when_it_changes(tmp_path) -> None:
    stack, job = AlarmSetup(tmp_path, '[[results]]\ntable = "sums"\nto = "me"\n'), Job("sums")
    job.sql("sums", "SELECT device, sum(value) AS total FROM readings GROUP BY ALL")
    register_job(stack.lake, job)
    send(stack, a=1, b=2)
    send(stack, a=4)
    assert [json.loads(line)["row"]["total"] for line in stack.told.read_text().splitlines()] == [1, 2, 5]


def test_home_assistant_gets_retained_config_and_state_of_selected_devices(tmp_path, embedded_mqtt) -> None:
    stack = AlarmSetup(tmp_path, f'[home_assistant]\nserver = "{embedded_mqtt.url}"\nsite = "north"\n')
    update_registry(stack.lake, {"a": {"name": "Boiler", "site": "north", "temperature.unit": "°C"}}, datetime.now(UTC))
    send(stack, a=71.5, b=3)
    stack.process.close()
    with MqttClient(embedded_mqtt.host, embedded_mqtt.port, "home") as home:
        home.subscribe("homeassistant/sensor/+/+")
        until(lambda: len(home.received) >= 3, what="a sensor, its state and its availability")
    retained = dict(home.received)
    (topic,) = (topic for topic in retained if topic.endswith("/config"))
    config = json.loads(retained.pop(topic))
    assert topic == f"homeassistant/sensor/{config['unique_id']}/config"
    assert (config["device"]["name"], config["name"], config["unit_of_measurement"]) == ("Boiler", "temperature", "°C")
    assert retained == {config["state_topic"]: b"71.5", config["availability_topic"]: b"online"}


def test_query_tables_show_unambiguous_units_and_csv_shows_none(tmp_path, capsys) -> None:
    stack = AlarmSetup(tmp_path, HOT.replace('"them", ', ""))
    update_registry(stack.lake, {"*": {"temperature.unit": "K"}, "b": {"temperature.unit": "F"}}, datetime.now(UTC))
    send(stack, a=1, b=2)

    def answer(*words):
        assert main(["query", *words, "--dir", str(tmp_path)]) == 0
        return " ".join(capsys.readouterr().out.split())

    assert "a temperature 1 K b temperature 2 F" in answer("SELECT device, name, value FROM readings ORDER BY 1")
    assert "temperature (F)" in answer("FROM wide WHERE device = 'b'")
    assert "temperature (" not in answer("FROM wide") + answer("FROM wide WHERE device = 'b'", "--format", "csv")


def test_service_wakes_for_a_message_behind_a_finished_attempt_but_not_for_an_outcome(tmp_path) -> None:
    stack, attempts = AlarmSetup(tmp_path, HOT.replace('"them", ', "")), []
    (tmp_path / "run").mkdir()
    sender = delivery_queue.NotificationSender(SystemClock(), attempts.append)
    stack.process = AlarmService(stack.file, tmp_path, stack.lake, sender=sender)
    send(stack, a=90)
    send(stack, b=90)
    assert not stack.process.has_work()
    assert stack.process.has_attempts()
    attempts[0].run()
    assert stack.process.has_work()
    stack.process.run_once()
    attempts[1].run()
    assert not stack.process.has_work()
    stack.process.run_once()
    assert not stack.process.has_attempts()
