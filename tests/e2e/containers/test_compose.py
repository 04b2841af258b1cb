"""Run deploy/compose, in which no service can read the files of another, and use each feature once.

All tests share one start of the containers, and run in this order: the deployment fails while the next ones run.
"""

import csv
import http.client
import json
import re
import ssl
import subprocess
from collections import Counter
from collections.abc import Iterator
from contextlib import closing

import pytest

from edgewater.tls.identity import client_context
from edgewater_server.operations.demo.verify import ledger_rows
from tests.support.required import docker_compose_binary, requires
from tests.support.services.compose_project import COMPOSE_FOLDER, ComposeProject, run_compose_project
from tests.support.wait import DEADLINE_S, until

pytestmark = [pytest.mark.extended, pytest.mark.timeout(30 * DEADLINE_S)]

DEVICES = ["boiler-1", "boiler-2", "boiler-3"]
SERVICES = {"alarms", "bridge-1", "bridge-2", "ca", "console", "controller", "gateway", "worker-1", "worker-2"}
SLOW_S = 3 * DEADLINE_S
MQTT_CONNECT = b"\x10\x0d\x00\x04MQTT\x04\x02\x00\x3c\x00\x01x"
MQTT_ACCEPTED = b"\x20\x02\x00\x00"
MORE_SETTINGS = """
[[alarms]]
name = "gone"
silent = "5s"
device = "boiler-3"
to = "file"

[[alarms]]
name = "flow"
reading = "flow"
above = 6
device = "boiler-1"
to = "valve"

[to.valve]
call = "valve"
start = { percent = 12 }
identity = "/certificates/alarms"

[[mappings]]
name = "telegraf"
http_token = "env:HTTP_TOKEN"
format = "influx"
device = "{field:tags.host}"
"""
METER = """
from pathlib import Path

from edgewater import every, on_topic

assert not Path("/data/broken").exists(), "no meter here"


@every(0.5)
def meter():
    return {"flow": 7}


@on_topic("valve/set")
def valve(message):
    return {"valve": message.json()["percent"]}
"""


def query(project: ComposeProject, sql: str) -> list[list[str]]:
    """Return the rows of a query in the console."""
    status, text = project.request("/api/csv", {"sql": sql})
    assert status == 200, text
    return list(csv.reader(text.splitlines()))[1:]


def read_status(project: ComposeProject) -> dict:
    done = project["cli"].attempt("edgewater", "status", "--json")
    assert done.stdout, done.stderr
    return json.loads(done.stdout)


def read_metric(project: ComposeProject, series: str) -> float:
    status, text = project.scrape(project.password)
    assert status == 200, text
    return float(dict(line.rsplit(" ", 1) for line in text.splitlines() if line[0] != "#").get(series, 0))


def wait_for_alarm(project: ComposeProject, rule: str, state: str = "raised") -> dict:
    def find_alarm() -> dict | None:
        alarms = project.call("/api/alarms")["alarms"]
        return next((alarm for alarm in alarms if (alarm["rule"], alarm["state"]) == (rule, state)), None)

    return until(find_alarm, SLOW_S, f"the alarm {rule} to be {state}", poll_s=1)


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ComposeProject]:
    for part in ("podman", "kafka", "minio", "seaweedfs"):
        requires(part)
    with run_compose_project(tmp_path_factory.mktemp("compose") / "project", MORE_SETTINGS) as project:
        for service in project.list_services():
            project.wait_until_healthy(service)
        until(lambda: '"readings"' in project.request("/api/tables")[1], SLOW_S, "the first transaction", poll_s=1)
        sql = "SELECT DISTINCT device FROM readings ORDER BY ALL"
        until(lambda: query(project, sql) == [[name] for name in DEVICES], SLOW_S, "rows in the console", poll_s=1)
        yield project


@pytest.fixture(scope="module")
def deployed(project: ComposeProject) -> ComposeProject:
    """Deploy a file to boiler-1, and then move boiler-2, on which it cannot load, to the same site."""
    (project.folder / "meter.py").write_text(METER)
    project.run("devices", "set", "boiler-1", "site=north")
    assert "complete" in project.run("deploy", "/files/meter.py", "--to", "site=north", "--now")
    project["boiler-2"].exec("touch", "/data/broken")
    project.call("/api/do/register", {"device": "boiler-2", "values": {"site": "north"}})
    return project


@pytest.mark.parametrize("files", [["compose.yaml"], ["compose.yaml", "compose.minio.yaml"], ["copy-lake.yaml"]])
def test_docker_compose_accepts_the_file_without_a_warning(files: list[str]) -> None:
    requires("docker-compose")
    command = [docker_compose_binary(), *(f"--file={file}" for file in files), "config", "--quiet"]
    done = subprocess.run(command, cwd=COMPOSE_FOLDER, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert (done.returncode, done.stderr) == (0, "")


def test_status_console_and_prometheus_show_the_services_of_all_containers(project: ComposeProject) -> None:
    status = until(lambda: (report := read_status(project))["ok"] and report, what="a status without problems")
    assert {process["name"] for process in status["processes"] if process["state"] == "running"} >= SERVICES
    assert status["devices"]["known"] == len(DEVICES)
    assert sorted(device["device"] for device in project.call("/api/devices")["devices"]) == DEVICES
    for service in SERVICES:
        assert read_metric(project, f'edgewater_parts{{part="{service}",state="running"}}') == 1
    assert read_metric(project, "edgewater_devices") == len(DEVICES)
    assert project.scrape("wrong")[0] == 401


def test_deployment_reaches_its_site_and_its_function_is_called_by_an_alarm(deployed: ComposeProject) -> None:
    sql = "SELECT DISTINCT device, name, value::INT FROM readings WHERE name IN ('flow', 'valve') ORDER BY ALL"
    expected = [["boiler-1", "flow", "7"], ["boiler-1", "valve", "12"]]
    until(lambda: query(deployed, sql) == expected, SLOW_S, "the rows of the function and of its call", poll_s=1)
    assert [entry["name"] for entry in deployed.call("/api/deployments")["deployments"]] == ["meter"]
    until(lambda: deployed.call("/api/calls").get("last_calls"), what="the call in the console", poll_s=1)
    assert "boiler-1" in deployed.run("logs", "boiler-1")


def test_job_keeps_its_table_and_the_console_lists_it(project: ComposeProject) -> None:
    def is_stored() -> bool:
        return "heat_by_minute" in project.run("lake", "tables")

    until(is_stored, SLOW_S, "the job's table")
    assert query(project, "SELECT DISTINCT device FROM heat_by_minute ORDER BY ALL") == [[name] for name in DEVICES]
    assert "heat" in json.dumps(project.call("/api/jobs")["jobs"])
    assert "heat" in project.run("jobs", "list")
    project.run("dead-letters", "list")


def test_files_are_imported_once_by_command_and_by_upload(project: ComposeProject) -> None:
    content = "time,level\n" + "".join(f"2024-04-01T08:{minute:02}:00Z,{minute}\n" for minute in range(50))
    (project.folder / "tank.csv").write_text(content)
    assert "durable in the log" in project.run("import", "/files/tank.csv")
    assert "already imported" in project.run("import", "/files/tank.csv")

    upload = project.call("/api/do/file", {"name": "silo.csv", "bytes": len(content)})["id"]
    for step, body, state in (("file", content.encode(), "read"), ("import", {}, "imported")):
        project.call(f"/api/do/{step}/{upload}", body)
        until(lambda: project.call(f"/api/import/{upload}")["state"] not in ("reading", "importing"), poll_s=0.5)
        progress = project.call(f"/api/import/{upload}")
        assert progress["state"] == state, progress["said"]

    sql = "SELECT device, count(*) FROM readings WHERE name = 'level' GROUP BY ALL ORDER BY ALL"
    until(lambda: query(project, sql) == [["silo", "50"], ["tank", "50"]], what="the imported rows", poll_s=1)


def test_another_machine_joins_through_the_published_ports_until_it_is_revoked(project: ComposeProject) -> None:
    project.podman.run("restart", project["ca"].id)  # It must keep its key and the certificates that it handed out.
    project.wait_until_healthy("ca")
    join = project["ca"].exec("edgewater", "enroll").split()[-1]
    assert join.startswith("localhost:8883#")
    image = project["boiler-1"].inspect()["ImageName"]
    arguments = ("agent", "run", "--join", join, "--device", "visitor")
    visitor = project.podman.start(image, *arguments, options=["--network", "host", "-v", "edgewater_visitor:/data"])
    until(lambda: query(project, "FROM readings WHERE device = 'visitor' LIMIT 1"), what="its rows", poll_s=1)
    assert visitor.stop() == 0
    visitor.remove()

    (key,) = project.get_volume("visitor").rglob("key.pem")
    context = client_context(key.parent)

    def is_admitted() -> bool:
        try:
            with context.wrap_socket(project.podman.connect("127.0.0.1", 8883), server_hostname="localhost") as link:
                link.sendall(MQTT_CONNECT)
                return link.recv(4) == MQTT_ACCEPTED
        except ssl.SSLError, ConnectionError:
            return False

    assert is_admitted()
    project["ca"].exec("edgewater", "devices", "remove", "visitor", "--yes")
    until(lambda: not is_admitted(), what="Mosquitto to reload the revocation list", poll_s=1)


def test_device_that_cannot_run_its_revision_raises_the_deployment_alarm(deployed: ComposeProject) -> None:
    alarm = wait_for_alarm(deployed, "Edgewater cannot deploy meter")
    assert "boiler-2" in alarm["text"]
    deployed.call("/api/do/confirm", {"alarm": alarm["alarm"]})
    assert re.search(r"Deployment meter.*admin", deployed.run("alarms", "list"))
    deployed.run("deployments", "remove", "meter", "--from", "boiler-2")


def test_killed_bridge_and_worker_lose_no_row_and_a_silent_device_is_still_noticed(project: ComposeProject) -> None:
    def wait_for_new_rows(devices: list[str]) -> None:
        ((now,),) = query(project, "SELECT epoch_us(now())")
        sql = f"SELECT DISTINCT device FROM readings WHERE epoch_us(ts) > {now} AND name = 'pressure' ORDER BY ALL"
        until(lambda: query(project, sql) == [[name] for name in devices], SLOW_S, "new rows", poll_s=1)

    status = read_status(project)
    bridge, worker = (
        max((entry for entry in status[kind] if entry["name"] in SERVICES), key=lambda entry: entry["rows"])["name"]
        for kind in ("bridges", "workers")
    )
    for service in (bridge, worker):
        project[service].kill()
    wait_for_new_rows(DEVICES)
    for service in (bridge, worker):
        series = f'edgewater_parts{{part="{service}",state="down"}}'
        until(lambda series=series: read_metric(project, series), what=f"{service} to be down", poll_s=1)

    project["boiler-3"].kill()
    assert wait_for_alarm(project, "gone")["device"] == "boiler-3"
    until(lambda: "boiler-3: silent" in project["alarms"].exec("cat", "/data/alarms.jsonl"), what="the notification")
    project.podman.run("start", *(project[service].id for service in (bridge, worker, "boiler-3")))
    wait_for_new_rows(DEVICES)
    wait_for_alarm(project, "gone", "ended")

    accepted: Counter[tuple] = Counter()
    for device in DEVICES:
        assert project[device].stop() == 0, "everything that it accepted is in the log"
        accepted.update(ledger_rows(project.get_volume(device) / "edgewater-agent" / "spool.sqlite"))
    assert len(accepted) > 100

    def read_lake() -> Counter[tuple]:
        sql = "SELECT device, epoch, seq, \"row\", epoch_us(ts), name, value FROM readings WHERE device LIKE 'boiler-%'"
        return Counter((row[0], *map(int, row[1:5]), row[5], float(row[6])) for row in query(project, sql))

    until(lambda: read_lake() >= accepted, SLOW_S, "every accepted row", poll_s=1)
    assert read_lake() == accepted
    project.podman.run("start", *(project[device].id for device in DEVICES))


def test_mapping_takes_line_protocol_over_https_once_its_profile_is_started(project: ComposeProject) -> None:
    secret = "0123456789abcdef"  # noqa: S105 - it is for this test only
    (project.folder / ".env").write_text(f"HTTP_TOKEN={secret}\n")
    done = project.compose("--profile", "mapping", "up", "--detach", "--no-build", "--no-deps", "mapping")
    assert done.returncode == 0, done.stderr
    project.wait_until_healthy("mapping")
    trust = ssl.create_default_context(cadata=project["mapping"].exec("cat", "/certificates/mapping/authorities.pem"))
    with closing(http.client.HTTPConnection("localhost", 8086)) as connection:
        connection.sock = trust.wrap_socket(project.podman.connect("127.0.0.1", 8086), server_hostname="localhost")
        connection.request("POST", "/api/v2/write", "cpu,host=web-1 idle=93", {"Authorization": f"Token {secret}"})
        assert connection.getresponse().status == 204
    sql = "SELECT device, value::INT FROM readings WHERE name = 'cpu.idle'"
    until(lambda: query(project, sql) == [["web-1", "93"]], what="the written row", poll_s=1)
    until(lambda: "telegraf" in project["cli"].attempt("edgewater", "status").stdout, what="the mapping in the status")
