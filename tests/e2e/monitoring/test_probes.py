"""The health endpoints and the JSON log of every service, each in a process of its own."""

import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from edgewater.cli.dispatch import SERVICES
from edgewater.status.status_file import read_status
from tests.support.ports import free_port
from tests.support.processes import edgewater
from tests.support.required import requires
from tests.support.services.probes import OK, TIMEOUT_S, ProbedService
from tests.support.wait import DEADLINE_S, until

pytestmark = pytest.mark.timeout(900)

FUNCTION = """
import os
from edgewater import every

@every(0.5)
def noisy():
    print("printed by a function")
    os.write(2, b"written by a library\\n")
    return {"temperature": 1.0}
"""
SQL_JOB = """
from edgewater import Job
job = Job("{name}")
job.sql("{name}_sums", "SELECT device, time_bucket(INTERVAL '1 min', ts) AS start, sum(value) AS total "
        "FROM readings GROUP BY ALL", stored=True)
"""
STEP_JOB = """
from edgewater import Job
job = Job("steps")

@job.step(stream="readings", table="copies")
def copy(rows):
    print("printed by a step")
    return rows.select(["ts", "device", "value"])
"""
SETTINGS = """
[[mappings]]
name = "sensors"
preset = "number"

[[alarms]]
name = "too hot"
reading = "temperature"
above = 80
to = "log"

[to.log]
file = "alarms.txt"
"""


def list_commands(folder: Path) -> dict[str, list[object]]:
    """Return a command for each service, after creating the files that they need."""
    for name, text in {
        "noisy.py": FUNCTION,
        "shared.py": SQL_JOB.format(name="shared"),
        "own.py": SQL_JOB.format(name="own"),
        "steps.py": STEP_JOB,
        "settings.toml": SETTINGS,
    }.items():
        (folder / name).write_text(text)
    ca, lake, settings = folder / "authority", folder / "lake", folder / "settings.toml"
    for arguments in (["init"], ["issue", "service:controller", "--host", "localhost", "--out", folder / "identity"]):
        subprocess.run(edgewater("ca", *arguments, "--dir", ca), check=True, capture_output=True, timeout=DEADLINE_S)
    mqtt_port, log_port = free_port(), free_port()
    mqtt, log = ["--mqtt", f"mqtt://127.0.0.1:{mqtt_port}"], ["--bootstrap-servers", f"127.0.0.1:{log_port}"]
    worker, run_dir = ["worker", "run", *log, "--lake", lake], ["--run-dir", folder / "run"]
    return {
        "mqtt": ["mqtt", "run", "--port", mqtt_port],
        "log": ["log", "run", "--port", log_port, "--dir", folder / "messages"],
        "bridge": ["bridge", "run", *mqtt, *log, "--partitions", 1],
        "bridge-standby": ["bridge", "run", *mqtt, *log, "--partitions", 1, "--name", "standby", "--weight", 0],
        "worker": [*worker, *run_dir],
        "worker-second": [*worker, *run_dir, "--name", "worker-second"],
        "worker-light": [*worker, *run_dir, "--job", folder / "shared.py", "--shared-engine", "true"],
        "worker-engine": [*worker, "--job", folder / "own.py"],
        "worker-steps": ["jobs", "run", folder / "steps.py", *log, "--dir", lake],
        "mapping": ["mapping", "run", *mqtt, *log, "--config", settings],
        "alarms": ["alarms", "run", "--config", settings, "--dir", folder],
        "console": ["console", "--dir", folder, "--port", 0],
        "gateway": ["gateway", *mqtt, "--port", 0],
        "controller": ["controller", "run", *mqtt, "--port", 0, "--identity", folder / "identity", "--lake", lake],
        "ca": ["ca", "serve", "--dir", ca, "--port", 0],
        "agent": ["agent", "run", folder / "noisy.py", *mqtt, "--device", "pi", "--dir", folder / "spool"],
    }


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, ProbedService]]:
    folder = tmp_path_factory.mktemp("probes")
    services = {name: ProbedService(folder, name, arguments) for name, arguments in list_commands(folder).items()}
    with contextlib.ExitStack() as stack:
        # A worker that starts before the log says what it lacks.
        stack.enter_context(services["worker"]).expect("/readyz", 503, "waiting for the log and its topics")
        assert services["worker"].ask("/livez") == OK
        for name in ("mqtt", "log", "bridge"):
            stack.enter_context(services[name])
        services["worker"].expect("/readyz", 200)
        for service in services.values():
            if not service.alive:
                stack.enter_context(service).expect("/readyz", 200)
        yield services


@pytest.fixture
def services(running: dict[str, ProbedService]) -> dict[str, ProbedService]:
    for service in running.values():
        service.expect("/readyz", 200)
    return running


def test_every_service_is_tested(services: dict[str, ProbedService]) -> None:
    tested = {" ".join(service.command[3:5]) for service in services.values()} | {"up", "kafka run"}
    assert [name for name in SERVICES if not any(command.startswith(name) for command in tested)] == []


def test_every_service_is_alive_and_ready_also_as_a_standby(services: dict[str, ProbedService]) -> None:
    run_dir = services["worker"].run_dir.with_name("run")

    def count_partitions() -> list[int]:
        return sorted(len((read_status(run_dir, name) or {})["partitions"]) for name in ("worker", "worker-second"))

    until(lambda: count_partitions() == [0, 1])
    for service in services.values():
        assert service.ask("/livez") == OK, service.name
        service.expect("/readyz", 200)


def test_a_service_whose_main_loop_is_stuck_is_not_alive(services: dict[str, ProbedService]) -> None:
    # The light process of a job replaces the one that has the signal handler.
    stalled = [service for name, service in services.items() if name != "worker-light"]
    (stall := stalled[0].run_dir.with_name("stall")).touch()
    try:
        for service in stalled:
            service.signal(signal.SIGUSR2)
        for service in stalled:
            service.expect("/livez", 503, "has been stuck for")
            assert service.ask("/readyz")[0] == 503
    finally:
        stall.unlink()
    for service in stalled:
        service.expect("/livez", 200)


@pytest.mark.extended
def test_without_the_log_and_the_broker_services_stay_alive_and_say_why_they_are_not_ready(
    services: dict[str, ProbedService],
) -> None:
    servers = [services["log"], services["mqtt"]]
    others = [service for service in services.values() if service not in servers]
    for server in servers:
        server.kill()
    end_s = time.monotonic() + 1.5 * TIMEOUT_S

    def has_outlasted_the_timeout() -> bool:
        assert {service.name: answer for service in others if (answer := service.ask("/livez")) != OK} == {}
        return time.monotonic() > end_s

    try:
        until(has_outlasted_the_timeout)
        for name, reason in (("bridge", "MQTT: "), ("mapping", "MQTT: "), ("gateway", ""), ("controller", "MQTT")):
            services[name].expect("/readyz", 503, reason)
        services["worker-steps"].expect("/readyz", 503, "log")
        assert [services[name].ask("/readyz") for name in ("agent", "console", "ca")] == [OK] * 3
    finally:
        for server in servers:
            server.start()


@pytest.mark.extended
def test_a_worker_whose_engine_is_stuck_is_alive_but_not_ready(services: dict[str, ProbedService]) -> None:
    worker = services["worker"]
    pid = until(lambda: read_status(worker.run_dir.with_name("run"), "engine"))["pid"]
    os.kill(pid, signal.SIGSTOP)
    try:
        worker.expect("/readyz", 503, "engine: no status for")
        assert worker.ask("/livez") == OK
    finally:
        os.kill(pid, signal.SIGCONT)


def test_every_line_of_every_service_is_json(services: dict[str, ProbedService]) -> None:
    for name, messages in {
        "agent": {"printed by a function", "written by a library"},
        "worker-steps": {"printed by a step"},
    }.items():
        until(
            lambda name=name, messages=messages: messages <= {entry["message"] for entry in services[name].read_log()}
        )
    for name, service in services.items():
        names = {entry["service"] for entry in service.read_log()}
        assert names - {"engine"} <= {name.partition("-")[0]}
        assert names or name in ("alarms", "worker-light", "worker-engine"), name


@pytest.mark.extended
def test_up_answers_for_the_stack_and_forwards_the_logs_of_its_services(tmp_path: Path) -> None:
    (tmp_path / "noisy.py").write_text(FUNCTION)
    arguments = ["up", tmp_path / "noisy.py", "--dir", tmp_path / "data", "--device", "pi", "--mqtt-port", 0]
    with ProbedService(tmp_path, "up", [*arguments, "--http-port", 0], TZ="Asia/Tokyo") as up:
        up.expect("/readyz", 503, "starting")
        up.expect("/readyz", 200)
        bridge = read_status(tmp_path / "data" / "run", "bridge")["pid"]
        os.kill(bridge, signal.SIGKILL)
        up.expect("/readyz", 503, "bridge: ")
        assert up.ask("/livez") == OK
        up.expect("/readyz", 200)
        assert up.terminate() == 0
    entries = up.read_log()
    assert {entry["service"] for entry in entries} >= {"up", "mqtt", "log", "bridge", "worker", "agent-pi"}
    messages = [(entry["service"], entry["message"]) for entry in entries]
    assert ("agent-pi", "printed by a function") in messages
    assert ("log", "log stopped") in messages
    assert sum(message.startswith("bridge was killed by SIGKILL") for _, message in messages) == 1
    assert not (tmp_path / "data" / "run" / "log.log").read_text().startswith("{"), "`edgewater logs` reads text"


@pytest.mark.extended
def test_kafka_run_is_ready_once_its_node_serves(tmp_path: Path) -> None:
    requires("kafka")
    with ProbedService(tmp_path, "kafka", ["kafka", "run", "--dir", tmp_path / "data", "--port", free_port()]) as kafka:
        kafka.expect("/readyz", 503, "starting")
        assert kafka.ask("/livez") == OK
        kafka.expect("/readyz", 200)
    assert any(entry["message"].startswith("Kafka serves clients") for entry in kafka.read_log())
