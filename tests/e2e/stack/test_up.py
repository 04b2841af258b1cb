"""Test `edgewater up` and `edgewater status` as processes: startup, shutdown, reloads and failing services."""

import json
import os
import re
import signal
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import lake
from edgewater.protocol.health_reports import encode_report, make_report
from edgewater.protocol.topics import report_topic
from edgewater.tls.identity import client_context
from stream_jobs.kafka.client.kafka_python import KafkaProducer
from tests.support.data.certificates import Authority
from tests.support.forked import run
from tests.support.processes import edgewater
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.running_stack import RunningStack
from tests.support.services.servers import EmbeddedMqtt
from tests.support.wait import DEADLINE_S, until

FUNCTION = """\
from edgewater import every

@every(0.1)
def boiler():
    return {"temperature": 71.5}
"""


JOB = """\
import pyarrow.compute as pc
from edgewater import Job

job = Job("hot")


@job.step(stream="readings", table="hot")
def hot(rows):
    return rows.filter(pc.greater(rows["value"], {least}))
"""

MAPPING = """\
[[mappings]]
name = "house"
preset = "number"
mqtt = "{url}"

[[mappings]]
name = "cellar"
kafka = "house"
device = "{{1}}"
reading = "temperature"
"""


@pytest.fixture
def up(tmp_path: Path) -> Iterator[RunningStack]:
    """Yield a stack with one function. It has not been started."""
    (tmp_path / "boiler.py").write_text(FUNCTION)
    config = tmp_path / "edgewater.toml"
    config.write_text('[agent]\ndevice = "pi4"\n[bridge]\nname = "other"\n[worker]\ncommit_interval_s = 0.3\n')
    running = RunningStack(tmp_path / "data", str(tmp_path / "boiler.py"), "--config", str(config), "--mqtt-port", "0")
    yield running
    running.product.kill()


def test_up_writes_rows_reports_status_stops_on_ctrl_c_and_resumes_on_the_same_ports(
    up: RunningStack, tmp_path: Path, embedded_mqtt: EmbeddedMqtt, record_property
) -> None:
    with (tmp_path / "edgewater.toml").open("a") as config:
        config.write(MAPPING.format(url=embedded_mqtt.url))

    def measured(*values: int) -> None:
        """Send `values` through MQTT and Kafka, and wait until the lake has every value sent so far, once."""
        until(lambda: json.loads((up.directory / "run" / "mapping.json").read_text())["ready"], what="the mapping")
        with MqttClient(embedded_mqtt.host, embedded_mqtt.port, "sensors") as sensors:
            for value in values:
                sensors.publish("sensors/attic/temperature", str(value).encode())
        with closing(KafkaProducer(bootstrap_servers=log())) as producer:
            for value in values:
                producer.send("house", key=b"cellar", value=str(value).encode())
        sent.extend(values)
        until(lambda: rows_of("attic") == rows_of("cellar") == sent, what="the mapped rows")

    def rows_of(device: str) -> list[float]:
        sql = "SELECT value FROM readings WHERE device = ? AND name = 'temperature' ORDER BY value"
        return [row["value"] for row in lake.open(up.directory / "lake").query(sql, [device]).dicts()]

    def log() -> str:
        return f"127.0.0.1:{json.loads((up.directory / 'ports.json').read_text())['log']}"

    sent: list[float] = []
    up.start()
    urls = re.findall(r"mqtt://127\.0\.0\.1:\d+", up.output)
    assert f"lake    {up.directory / 'lake'}" in up.output
    report = make_report(
        time_us=1, backlog_batches=3, backlog_bytes=4000, rows_dropped=2, problem="no\x1b[31m network", ended=True
    )
    with MqttClient("127.0.0.1", int(urls[0].rpartition(":")[2]), "far-away") as client:
        client.publish(report_topic("far-away"), encode_report(report))

    def well() -> dict[str, Any] | None:
        code, found = up.status()
        # The bridge and the worker write their status files independently.
        rows = {one["device"]: one["rows"] for one in found["devices"]["devices"]}
        seen = "far-away" in rows and rows.get("pi4")
        return found if code == 0 and found["workers"][0]["rows_per_s"] and seen else None

    document = until(well, what="rows on their way")
    assert not (up.directory / "log" / "edgewater.status-0").exists(), "the services of `up` keep to their files"
    assert [one["name"] for one in document["processes"]] == [
        "up", "console", "mqtt", "log", "bridge", "worker", "gateway", "mapping", "agent-pi4",
    ]  # fmt: skip
    assert {one["state"] for one in document["processes"]} == {"running"}
    assert document["stack"]["mqtt_url"] == urls[0]
    assert document["workers"][0]["lag_records"] is not None
    assert document["lake"]["transaction"] > 0
    devices = {one["device"]: one for one in document["devices"]["devices"]}
    assert devices["far-away"]["problem"] == "no\x1b[31m network"
    assert (devices["far-away"]["backlog_batches"], devices["far-away"]["rows_dropped"]) == (3, 2)
    assert devices["pi4"]["rows"] > 0
    shown = run(edgewater("status", "--dir", up.directory))
    assert "1 warning\n" in shown.stdout, shown.stdout
    assert "warning: device far-away has dropped 2 rows" in shown.stdout
    assert r"no\x1b[31m network" in shown.stdout
    assert "\x1b" not in shown.stdout

    measured(1, 2, 3)
    second = run(edgewater("up", "--dir", up.directory))
    assert second.returncode == 1
    assert second.stderr.count("\n") == 1
    assert f"in use by process {up.product.pid}" in second.stderr

    started_at = time.monotonic()
    assert up.interrupt() == 0, up.output
    record_property("up, Ctrl-C to exit, s", time.monotonic() - started_at)
    assert up.processes() == []
    assert up.status()[0] == 1
    rows = up.rows()
    assert rows > 0

    up.product.command = [word for word in up.product.command if word not in ("--mqtt-port", "0")]
    up.start()
    assert re.findall(r"mqtt://127\.0\.0\.1:\d+", up.output) == urls
    until(lambda: up.rows() > rows, what="more rows")
    measured(4, 5)
    assert up.interrupt() == 0
    assert up.processes() == []


@pytest.mark.extended
def test_failing_function_is_reported_by_up_status_and_doctor_until_it_recovers(
    up: RunningStack, tmp_path: Path
) -> None:
    file, broken = tmp_path / "boiler.py", tmp_path / "broken"
    broken.touch()
    file.write_text(FUNCTION.replace("    return", f"    assert not open({str(broken)!r}).closed\n    return"))
    broken.unlink()
    up.start()
    until(lambda: "function boiler fails: FileNotFoundError" in up.output, what="the first error")
    assert re.search(r"boiler fails: .* \(.*boiler\.py:5\)\n", up.output), up.output
    code, document = up.status()
    assert (code, document["ok"]) == (1, False)
    doctor = run(edgewater("doctor", "--dir", up.directory))
    assert doctor.returncode == 1
    assert "function boiler fails: FileNotFoundError" in doctor.stdout
    broken.touch()
    until(lambda: "function boiler has recovered" in up.output, what="the end of it")
    until(lambda: up.status()[0] == 0, what="all is well")
    assert up.output.count("boiler fails") == 1


@pytest.mark.extended
def test_up_reloads_saved_files_and_keeps_the_previous_version_on_syntax_error(
    up: RunningStack, tmp_path: Path
) -> None:
    boiler, job = tmp_path / "boiler.py", tmp_path / "hot.py"
    job.write_text(JOB.format(least=100))
    up.product.command += ["--jobs", str(job)]
    up.start()

    def rows(table: str, value: float) -> int:
        with lake.open(up.directory / "lake") as here:
            if table not in here.snapshot().tables:
                return 0
            return len(here.query(f"SELECT 1 FROM {table} WHERE value = ? LIMIT 1", [value]))

    until(lambda: rows("readings", 71.5), what="the first version's rows")
    boiler.write_text(FUNCTION.replace("71.5", "1 +"))
    until(
        lambda: "boiler.py:5: SyntaxError: invalid syntax; the previous version stays active" in up.output,
        what="the line",
    )
    assert up.status()[0] == 0
    pids = [one["pid"] for one in up.status()[1]["processes"]]
    boiler.write_text(FUNCTION.replace("71.5", "72.5"))
    until(lambda: rows("readings", 72.5), what="the second version's rows")
    assert [one["pid"] for one in up.status()[1]["processes"]] == pids
    job.write_text(JOB.format(least=50))
    until(lambda: "hot.py changed; reloading it" in up.output, what="the job")
    until(lambda: rows("hot", 72.5), what="the job's rows")
    assert up.interrupt() == 0


@pytest.mark.extended
def test_up_restarts_a_killed_service_and_can_start_again_with_tls_after_sigkill(up: RunningStack) -> None:
    up.start()
    until(lambda: up.status()[0] == 0, what="all is well")
    bridge = next(one["pid"] for one in up.status()[1]["processes"] if one["name"] == "bridge")
    os.kill(bridge, signal.SIGKILL)
    until(lambda: "bridge was killed by SIGKILL; restarting" in up.output, what="the event")
    until(lambda: "bridge is running again" in up.output, what="the second event")

    def again() -> bool:
        code, document = up.status()
        return code == 0 and next(one["restarts"] for one in document["processes"] if one["name"] == "bridge") == 1

    until(again, what="all is well again")
    up.product.kill()
    code, document = up.status()
    assert code == 1
    assert "nothing runs" in document["problems"][0]
    authority = Authority()
    broker = authority.identity(up.directory / "broker", "service:mqtt")
    with (up.directory.parent / "edgewater.toml").open("a") as config:
        config.write(f'[mqtt]\nidentity = "{broker}"\n')
    up.start()
    port = json.loads((up.directory / "ports.json").read_text())["mqtt"]
    tls = client_context(authority.identity(up.directory / "attic", "attic"))
    report = make_report(time_us=1, backlog_batches=3, backlog_bytes=4000, rows_dropped=0, problem="")
    with MqttClient("127.0.0.1", port, "attic", tls=tls) as attic:
        attic.publish(report_topic("attic"), encode_report(report))
        until(lambda: "attic" in {one["device"] for one in up.status()[1]["devices"]["devices"]}, what="the device")
    assert up.interrupt() == 0
    assert up.processes() == []


@pytest.mark.extended
def test_up_leaves_no_processes_after_ctrl_c_during_startup_or_ctrl_c_twice(up: RunningStack) -> None:
    up.product.start()
    until(lambda: list((up.directory / "run").glob("bridge.json")), what="the bridge's status")
    up.product.signal(signal.SIGINT)
    until(lambda: "interrupted" in up.output or '"stopped"' in (up.directory / "run" / "up.json").read_text())
    assert up.product.wait() == 130, up.output
    until(lambda: not up.processes(), what="the end of the parts")
    up.start()
    up.product.signal(signal.SIGINT)
    until(lambda: "stopping" in up.output, what="the answer to Ctrl-C")
    up.product.signal(signal.SIGINT)
    assert up.product.wait() == 0
    assert "Traceback" not in up.output
    until(lambda: not up.processes(), what="the end of the parts")


@pytest.mark.extended
def test_up_with_unloadable_function_file_exits_1_and_names_the_line(up: RunningStack, tmp_path: Path) -> None:
    file = tmp_path / "boiler.py"
    file.write_text(FUNCTION + "raise RuntimeError('no sensor')\n")
    up.product.start()
    assert up.product.wait(2 * DEADLINE_S) == 1
    assert re.search(r"no sensor \(.*boiler\.py:6\)", up.all_output), up.all_output
    assert "Traceback" not in up.all_output
    assert up.processes() == []
    file.write_text(FUNCTION + "def broken(:\n")
    done = run(up.product.command)
    assert done.returncode == 1
    assert done.stderr == f"edgewater: {file}:6: SyntaxError: invalid syntax; fix the file, then start again\n"


def test_status_without_a_stack_exits_1_and_suggests_up(tmp_path: Path) -> None:
    done = run(edgewater("status", "--dir", tmp_path))
    assert done.returncode == 1
    why = f"the directory {tmp_path} holds no stack (it has no run/)"
    assert done.stderr == f"edgewater: {why}; start one: edgewater up --dir {tmp_path}\n"
