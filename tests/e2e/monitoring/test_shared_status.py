"""Test status, presence and silence alarms with every service in a directory of its own."""

import json
import os
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

from edgewater.errors import StopError
from edgewater.protocol.health_reports import encode_report, make_report
from edgewater.protocol.topics import LOG_STATUS, report_topic
from edgewater_server.brokers.log_server.backup import copy_log
from edgewater_server.status.reader import observe_stack
from edgewater_server.status.report import build_status_report
from edgewater_server.status.report_types import StatusReport
from edgewater_server.status.topic_source import follow_cluster
from stream_jobs.kafka.client import acls, connecting, kafka_python
from stream_jobs.kafka.client.status_topic import STATUS_TOPIC_SPEC, StatusReader, StatusWriter, create_status_topic
from stream_jobs.kafka.client.topic_checks import TopicSpec
from stream_jobs.kafka.connection import KafkaConnection
from stream_jobs.shared_status.records import LIVE, LIVE_WINDOW_S
from tests.support.data.certificates import Authority
from tests.support.fakes.bridge_device import ScriptedDevice
from tests.support.forked import run
from tests.support.processes import Product, edgewater
from tests.support.required import requires
from tests.support.services.http import call
from tests.support.services.log_thread import log_thread
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.servers import EmbeddedMqtt, Kafka, embedded_services
from tests.support.wait import DEADLINE_S, until

SILENT_S = 8
RULES = f"""
[[alarms]]
name = "silent"
silent = "{SILENT_S}s"
to = "log"

[to.log]
file = "alarms.jsonl"
"""
MAPPINGS = """
[[mappings]]
name = "house"
preset = "number"
"""
JOB = """
from edgewater import Job

job = Job("counter")

@job.step(stream="readings", table="counts", key="device", state={"n": 0})
def count(row, state):
    state["n"] += 1
    return state
"""
SENDING = [f"pump-{number}" for number in range(8)]


class Machines:
    """Starts services that share only the log's address and the lake."""

    def __init__(self, directory: Path, bootstrap_servers: str, exits: ExitStack) -> None:
        self.directory = directory
        self.environment = {
            "EDGEWATER_KAFKA_CLIENT__BOOTSTRAP_SERVERS": bootstrap_servers,
            "EDGEWATER_WORKER__LAKE": str(directory / "lake"),
        }
        self._exits = exits

    def start(self, name: str, *words: str | Path, **environment: str) -> Product:
        run_dir = self.directory / "machines" / name / "run"
        command = edgewater(*words, "--run-dir", run_dir)
        return self._exits.enter_context(Product(run_dir, name, command, environment=self.environment | environment))

    def run(self, *words: str) -> str:
        """Run a command on a machine that has no files of any service."""
        result = run(edgewater(*words), env=os.environ | self.environment, cwd=self.directory)
        return result.stdout + result.stderr


@contextmanager
def sending_reports(port: int) -> Iterator[None]:
    """Let the device `quiet` report once, and those in SENDING twice a second."""
    stopping = threading.Event()

    def report(device: str) -> None:
        health = make_report(
            time_us=time.time_ns() // 1000, backlog_batches=0, backlog_bytes=0, rows_dropped=0, problem=""
        )
        client.publish(report_topic(device), encode_report(health), qos=0, wait=False)

    def send() -> None:
        while not stopping.wait(0.5):
            for device in SENDING:
                report(device)

    with MqttClient("127.0.0.1", port, "devices") as client:
        report("quiet")
        thread = threading.Thread(target=send)
        thread.start()
        try:
            yield
        finally:
            stopping.set()
            thread.join()


@pytest.mark.extended
@pytest.mark.timeout(600)
def test_readers_follow_services_and_devices_through_a_killed_bridge_and_a_killed_log(tmp_path: Path) -> None:
    with ExitStack() as exits:
        services = exits.enter_context(embedded_services(tmp_path))
        machines = Machines(tmp_path, services.bootstrap_servers, exits)
        bridges = {
            name: machines.start(name, "bridge", "run", "--name", name, "--mqtt", services.mqtt_url)
            for name in ("bridge-1", "bridge-2")
        }
        machines.start("worker", "worker", "run").ready()
        home = tmp_path / "machines"
        (home / "alarms").mkdir()
        (home / "alarms" / "rules.toml").write_text(RULES)
        alarms = machines.start("alarms", "alarms", "run", "--config", "../rules.toml", "--dir", home / "alarms")
        port = machines.start("console", "console", "--dir", home / "console", "--port", "0").ready()["port"]

        def get_overview() -> Any:
            return call(port, "GET", "/api/overview").json

        def list_problems() -> list[str]:
            return sorted(problem["title"] for problem in get_overview()["needs"])

        def get_quiet() -> Any:
            return call(port, "GET", "/api/device?id=quiet").json.get("heard") or {}

        def list_alarms() -> list[tuple[str, str]]:
            return [(alarm["device"], alarm["state"]) for alarm in call(port, "GET", "/api/alarms").json["alarms"]]

        def wait_until_a_false_alarm_would_be_raised() -> None:
            due_s = time.time() + 2 * SILENT_S
            until(lambda: (alarms.status() or {})["at"] > due_s)

        until(lambda: len(get_overview()["parts"]) == 5 and not list_problems(), what="five healthy services")
        status = json.loads(machines.run("status", "--json"))
        assert status["ok"]
        assert [bridge["rows_per_s"] for bridge in status["bridges"]] == [0, 0]
        assert b'edgewater_parts{part="bridge-2",state="running"} 1' in call(port, "GET", "/metrics").body
        assert call(port, "GET", "/api/alarms").json["rules"][0][0] == "silent"

        exits.enter_context(sending_reports(services.mqtt.port))
        until(lambda: list_problems() == ["device quiet is silent"], 2 * DEADLINE_S, "the silent device")
        assert list_alarms() == [("quiet", "raised")]

        killed = get_quiet()["part"]
        bridges.pop(killed).kill()
        (survivor,) = bridges
        until(lambda: list_problems() == [f"{killed} is down", "device quiet is silent"], what="a dead bridge")
        until(lambda: get_quiet()["part"] == survivor, what="the takeover of the silent device")
        devices = [json.loads(line) for line in machines.run("devices", "--json").splitlines()]
        assert {device["device"]: device["silent"] for device in devices} == dict.fromkeys(SENDING, False) | {
            "quiet": True
        }
        assert "is not a service that has ended" in machines.run("status", "--forget", survivor)
        assert machines.run("status", "--forget", killed) == f"{killed} is not listed any more\n"

        services.log.kill()
        until(lambda: list_problems()[-1:] == ["the state of the services on other machines is unknown"])
        wait_until_a_false_alarm_would_be_raised()
        services.log.start()
        until(lambda: list_problems() == ["device quiet is silent"], 2 * DEADLINE_S, "the recovery")
        wait_until_a_false_alarm_would_be_raised()
        assert [alarm for alarm in list_alarms() if alarm[0]] == [("quiet", "raised")]

        machines.run("devices", "set", "quiet", "--new", "expected=no")
        assert alarms.terminate() == 0
        status = json.loads(machines.run("status", "--json"))
        assert (status["problems"], status["devices"]["known"]) == ([], len(SENDING) + 1)
        assert {process["name"]: process["state"] for process in status["processes"]} == {
            "alarms": "stopped",
            survivor: "running",
            "console": "running",
            "worker": "running",
        }


@pytest.mark.timeout(600)
def test_engine_job_mapping_and_gateway_are_listed_and_a_clean_stop_is_no_failure(tmp_path: Path) -> None:
    (tmp_path / "mappings.toml").write_text(MAPPINGS)
    (tmp_path / "counter.py").write_text(JOB)
    with ExitStack() as exits:
        services = exits.enter_context(embedded_services(tmp_path))
        machines = Machines(tmp_path, services.bootstrap_servers, exits)
        mqtt = ("--mqtt", services.mqtt_url)
        mapping = machines.start("mapping", "mapping", "run", "--config", tmp_path / "mappings.toml", *mqtt)
        gateway = machines.start("gateway", "gateway", "--port", "0", *mqtt)
        worker = machines.start("worker", "worker", "run")
        worker.ready()
        command = edgewater(
            "worker", "run", "--job", tmp_path / "counter.py", "--shared-engine", "true", "--run-dir", worker.run_dir
        )
        job = exits.enter_context(Product(worker.run_dir, "worker-counter", command, environment=machines.environment))
        names = ("engine", "gateway", "mapping", "worker", "worker-counter")
        connection = KafkaConnection(bootstrap_servers=services.bootstrap_servers)
        exits.enter_context(follow_cluster(tmp_path / "elsewhere", connection, reads_registry=False))

        def get_report() -> StatusReport:
            return build_status_report(observe_stack(tmp_path / "elsewhere"), None)

        def get_states() -> dict[str, str]:
            return {process["name"]: process["state"] for process in get_report()["processes"]}

        until(lambda: get_states() == dict.fromkeys(names, "running") and get_report()["ok"], 2 * DEADLINE_S)
        with MqttClient("127.0.0.1", services.mqtt.port, "sensors") as client:
            client.publish("sensors/attic/temperature", b"21")
        devices = until(lambda: get_report()["devices"]["devices"])
        assert [(device["device"], device["part"]) for device in devices] == [("attic", "mapping")]
        tables = until(lambda: get_report()["tables"])  # They come with the heartbeat of the engine.
        assert [table["table"] for table in tables] == ["counts"]
        assert [service.terminate() for service in (job, mapping, gateway, worker)] == [0, 0, 0, 0]
        until(lambda: get_states() == dict.fromkeys(names, "stopped"))


@pytest.mark.extended
def test_import_warns_about_rows_that_a_worker_on_another_machine_will_expire(tmp_path: Path) -> None:
    (tmp_path / "old.csv").write_text("time,temperature\n2020-01-01T00:00:00Z,21\n")
    with ExitStack() as exits:
        services = exits.enter_context(embedded_services(tmp_path))
        machines = Machines(tmp_path, services.bootstrap_servers, exits)
        machines.start("bridge", "bridge", "run", "--mqtt", services.mqtt_url)
        machines.start("worker", "worker", "run", "--retention", "readings=30d").ready()
        output = machines.run("import", "old.csv", "--mqtt", services.mqtt_url)
        assert "1 of them is older than 30 days" in output


@pytest.mark.extended
@pytest.mark.timeout(600)
def test_kafkas_acls_admit_each_role_and_a_bridge_without_them_warns_once_and_ingests(tmp_path: Path) -> None:
    requires("kafka")
    authority = Authority()
    roles = ("log", "operator", "bridge", "worker", "console")
    identities = {role: str(authority.identity(tmp_path / role, f"service:{role}")) for role in roles}
    with ExitStack() as exits:
        mqtt = exits.enter_context(EmbeddedMqtt(tmp_path / "run"))
        kafka = exits.enter_context(Kafka(tmp_path / "kafka", tmp_path / "run", "--identity", identities["log"]))
        machines = Machines(tmp_path, kafka.bootstrap_servers, exits)
        operator = KafkaConnection(bootstrap_servers=kafka.bootstrap_servers, identity=identities["operator"])
        admin = exits.enter_context(closing(connecting.create_client(kafka_python.KafkaAdminClient, operator)))
        # The ACLs are those of a release that did not have the topic.
        admin.delete_acls([acls._to_kafka_acl(rule) for rule in acls.list_acl_rules() if rule.name == LOG_STATUS])
        bridge = machines.start(
            "bridge", "bridge", "run", "--mqtt", mqtt.url, EDGEWATER_KAFKA_CLIENT__IDENTITY=identities["bridge"]
        )
        until(lambda: "not authorized" in (bridge.status() or {}).get("sharing_problem", ""))
        with ScriptedDevice(mqtt.url, "pump") as device:
            device.accept(3)
            until(lambda: device.drained)
        assert "not authorized" in machines.run("status", "--identity", identities["console"])

        acls.create_acls(kafka.bootstrap_servers, identities["operator"])
        machines.start("worker", "worker", "run", "--identity", identities["worker"]).ready()
        until(lambda: "sharing_problem" not in bridge.ready())

        def read_status_with_devices():
            status = json.loads(machines.run("status", "--json", "--identity", identities["console"]))
            return status if status["devices"]["known"] else None

        # A bridge publishes its devices with a later heartbeat than its first status.
        status = until(read_status_with_devices, what="the bridge's list of devices")
        assert (status["problems"], status["devices"]["known"]) == ([], 1)
        assert bridge.tail().count("cannot see its status") == 1
        assert "not authorized to Read" in machines.run("status", "--identity", identities["worker"])


@pytest.mark.extended
def test_backup_leaves_out_the_status_and_the_restored_topic_works(tmp_path: Path) -> None:
    def append_and_read(folder: Path, value: bytes) -> list[bytes]:
        with log_thread(folder) as log:
            connection = KafkaConnection(bootstrap_servers=log.bootstrap_servers)
            with closing(StatusWriter(connection)) as writer, closing(StatusReader(connection)) as reader:
                assert writer.append([(LIVE, value)]) == pytest.approx(time.time(), abs=DEADLINE_S)
                return [record.value for record in reader.read(LIVE, LIVE_WINDOW_S)]

    assert append_and_read(tmp_path / "log", b"before") == [b"before"]
    copy_log(tmp_path / "log", tmp_path / "copy")
    assert append_and_read(tmp_path / "copy", b"after") == [b"after"]


@pytest.mark.parametrize(
    ("spec", "message"),
    [(TopicSpec(1, STATUS_TOPIC_SPEC.configs), "has 1 partition"), (TopicSpec(2, {}), "LogAppendTime")],
)
def test_existing_topic_that_cannot_be_used_is_refused(tmp_path: Path, spec: TopicSpec, message: str) -> None:
    with log_thread(tmp_path) as log, ExitStack() as exits:
        connection = KafkaConnection(bootstrap_servers=log.bootstrap_servers)
        create_status_topic(connection, spec)
        with pytest.raises(StopError, match=message):
            exits.enter_context(closing(StatusWriter(connection))).append([(LIVE, b"status")])
