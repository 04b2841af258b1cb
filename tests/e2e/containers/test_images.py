"""The two images, used as docs/operator/containers.md describes, and with as few rights as a container can have."""

import contextlib
import csv
import http.client
import ipaddress
import json
import os
import re
import ssl
from pathlib import Path

import pytest

from tests.support.services.container_images import agent_image, base_image, server_image
from tests.support.services.containers import Container, Podman
from tests.support.wait import DEADLINE_S, until

pytestmark = [pytest.mark.extended, pytest.mark.timeout(1800)]

CONFINED = ("--read-only", "--read-only-tmpfs=false", "--cap-drop=ALL", "--security-opt=no-new-privileges")
CONSOLE_PORT = 9000
PASSWORD_FILE = "edgewater-data/console-first-password"  # noqa: S105 - a path
COUNTER = '''
from pathlib import Path

from edgewater import every


@every(0.1)
def counter():
    """Count on across restarts. The file's size is the oracle."""
    with Path("/data/count").open("ab") as file:
        file.write(b".")
        return {"count": file.tell()}
'''
WEB_APP = """
def app(environ, start_response):
    start_response("200 OK", [])
    return [b"hello"]
"""


@pytest.fixture
def files(tmp_path: Path) -> str:
    """The option that mounts the function files at /app."""
    folder = tmp_path / "app"
    folder.mkdir(0o755)
    (folder / "counter.py").write_text(COUNTER)
    (folder / "web.py").write_text(WEB_APP)
    return f"--volume={folder}:/app:ro"


def wait_for_log(container: Container, text: str, times: int = 1) -> str:
    def find_text() -> str:
        is_running = container.inspect()["State"]["Running"]
        logs = container.logs()
        assert is_running, logs
        return logs if logs.count(text) >= times else ""

    return until(find_text, 2 * DEADLINE_S, what=f"{text!r} in the log", poll_s=0.5)


def read_password(server: Container) -> str:
    return server.exec("cat", PASSWORD_FILE).strip()


def query(server: Container, sql: str) -> list[list[str]]:
    return list(csv.reader(server.exec("edgewater", "query", "--format", "csv", sql).splitlines()))[1:]


def query_in_console(server: Container, host: str, password: str, sql: str) -> tuple[int, str]:
    """Sign in at the published port, checking the certificate for `host`. Return the last status and body."""
    context = ssl.create_default_context(cadata=server.exec("cat", "edgewater-data/broker/authorities.pem"))
    with contextlib.closing(http.client.HTTPConnection(host, CONSOLE_PORT)) as connection:
        connection.sock = context.wrap_socket(server.podman.connect("127.0.0.1", CONSOLE_PORT), server_hostname=host)
        headers = {"content-type": "application/json", "origin": f"https://{host}:{CONSOLE_PORT}"}
        connection.request("POST", "/api/session", json.dumps({"name": "admin", "password": password}), headers)
        response = connection.getresponse()
        body = response.read()
        if cookie := response.getheader("set-cookie"):
            connection.request("POST", "/api/csv", json.dumps({"sql": sql}), headers | {"cookie": cookie.split(";")[0]})
            response = connection.getresponse()
            body = response.read()
        return response.status, body.decode()


def list_open_ports(container: Container) -> set[int]:
    """Return the ports at which the container accepts TCP or UDP beyond loopback, as the kernel lists them."""
    ports = set()
    for table, state in (("tcp", "0A"), ("tcp6", "0A"), ("udp", "07"), ("udp6", "07")):
        path = Path(f"/proc/{container.inspect()['State']['Pid']}/net/{table}")
        for fields in map(str.split, path.read_text().splitlines()[1:] if path.exists() else ()):
            address, port = fields[1].split(":")
            packed = b"".join(bytes.fromhex(word)[::-1] for word in re.findall(".{8}", address))
            if fields[3] == state and not ipaddress.ip_address(packed).is_loopback:
                ports.add(int(port, 16))
    return ports


def assert_all_counts_arrive(server: Container, count: int) -> None:
    sql = f"SELECT count(*), count(DISTINCT value), count(DISTINCT device) FROM readings WHERE value <= {count}"
    until(lambda: query(server, sql) == [[str(count), str(count), "1"]], what=f"{count} rows", poll_s=1)


def read_count(podman: Podman, volume: str) -> int:
    folder = podman.run("volume", "inspect", "--format", "{{.Mountpoint}}", volume).strip()
    return Path(folder, "count").stat().st_size


def test_agent_image_is_under_30_mb_above_its_base(podman: Podman) -> None:
    images = (agent_image(), base_image())
    agent, base = (int(podman.run("image", "inspect", "--format", "{{.Size}}", image)) for image in images)
    print(f"figure: the agent's image has {(agent - base) / 1e6:.1f} MB above its base")
    assert 1e6 < agent - base < 30e6


def test_server_keeps_its_password_and_rows_when_it_is_replaced_or_killed(
    podman: Podman, files: str, tmp_path: Path
) -> None:
    options = [*CONFINED, files, "--volume=state:/data", f"--publish={CONSOLE_PORT}:8088"]
    arguments = ("up", "/app/counter.py", "/app/web.py")
    first = podman.start(server_image(), *arguments, options=options)
    logs = wait_for_log(first, "Ctrl-C ends")
    password = read_password(first)
    assert password not in logs
    assert "--join" not in logs
    until(first.is_healthy)
    assert first.exec("id", "-u") == "10001\n"
    assert query_in_console(first, "localhost", "a wrong password", "SELECT 1")[0] == 401
    assert query_in_console(first, "localhost", password, "SELECT 6 * 7 AS n")[1].split()[-1] == "42"
    assert list_open_ports(first) == {8088, 8443, 8444, 8883}
    assert first.attempt("grep", "-rl", password, "/data").stdout.split() == [f"/data/{PASSWORD_FILE}"]
    assert first.stop() == 0
    count = read_count(podman, "state")
    first.remove()

    # The same files as a project of another user, which the image's own command runs.
    project = tmp_path / "app" / "edgewater.toml"
    project.write_text('[project]\nfiles = ["counter.py", "web.py"]\n')
    os.chown(project, 4242, 4242)
    second = podman.start(server_image(), options=options)
    assert "created the console's user" not in wait_for_log(second, "Edgewater is running")
    assert_all_counts_arrive(second, count)
    assert query_in_console(second, "127.0.0.1", password, "SELECT 1")[0] == 200
    second.exec("edgewater", "console", "password", "admin", stdin="three unrelated words\n")
    assert second.attempt("test", "-e", PASSWORD_FILE).returncode == 1

    # The processes get the pids of the killed ones, whose status files are still fresh.
    second.kill()
    count = read_count(podman, "state")
    podman.run("start", second.id)
    assert "earlier start" not in wait_for_log(second, "Edgewater is running", times=2)
    later_rows = f"SELECT count(*) FROM readings WHERE value > {count}"
    until(lambda: query(second, later_rows) != [["0"]], what="rows after the kill", poll_s=1)
    assert query(second, "SELECT count(DISTINCT device) FROM readings") == [["1"]]
    assert query_in_console(second, "localhost", password, "SELECT 1")[0] == 401
    assert query_in_console(second, "localhost", "three unrelated words", "SELECT 1")[0] == 200

    until(second.is_healthy)
    second.exec("sh", "-c", "kill -STOP $(cat edgewater-data/up.lock)")
    assert not second.is_healthy()


def test_agent_joins_at_published_ports_loses_nothing_when_replaced_and_takes_a_deployment(
    podman: Podman, files: str, tmp_path: Path
) -> None:
    (tmp_path / "data").mkdir()
    os.chown(tmp_path / "data", 4242, 4242)
    server = podman.start(
        server_image(),
        options=[
            *("--user=4242:4242", "--passwd=false", files, f"--volume={tmp_path / 'data'}:/data"),
            *(f"--publish={CONSOLE_PORT}:8088", "--publish=18883:8883", "--publish=18443:8443"),
            *("--env=EDGEWATER_CA__URL=https://server.test:18443", "--env=EDGEWATER_CA__MQTT_PORT=18883"),
        ],
    )
    wait_for_log(server, "Edgewater is running")
    [join] = re.findall(r"--join (server\.test:18883#\S+)", server.exec("edgewater", "enroll"))
    options = [*CONFINED, files, "--volume=spool:/data", "--network=host", "--add-host=server.test:127.0.0.1"]
    for _ in range(2):
        agent = podman.start(agent_image(), "agent", "run", "/app/counter.py", "--join", join, options=options)
        until(agent.is_healthy, poll_s=0.5)
        assert agent.exec("id", "-u") == "10001\n"
        assert agent.stop() == 0
        agent.remove()
    count = read_count(podman, "spool")
    podman.start(agent_image(), "agent", "run", "--join", join, "--accept-deployments", options=options)
    assert_all_counts_arrive(server, count)
    server.exec("edgewater", "deploy", "/app/counter.py", "--to", "all", "--now")
    assert_all_counts_arrive(server, count + 1)
    assert query_in_console(server, "server.test", read_password(server), "SELECT 1")[0] == 200


def test_agent_without_a_server_keeps_its_name_reaps_orphans_and_stops_cleanly(podman: Podman) -> None:
    names = []
    for _ in range(2):
        agent = podman.start(agent_image(), options=[*CONFINED, "--volume=spool:/data", "--network=none"])
        names += re.findall(r"agent (\S+) runs", wait_for_log(agent, " runs, spool in"))
        orphan = agent.exec("sh", "-c", "sleep 0.2 >/dev/null 2>&1 & echo $!").strip()
        until(lambda: agent.attempt("test", "-e", f"/proc/{orphan}").returncode == 1, what="the reaping")  # noqa: B023 - used at once
        assert list_open_ports(agent) == set()
        assert agent.stop() == 0
    assert names[0] == names[1]


@pytest.mark.parametrize("image", [server_image, agent_image])
def test_folder_of_another_user_is_reported_with_the_fix(podman: Podman, tmp_path: Path, image) -> None:
    (tmp_path / "data").mkdir(0o755)
    (tmp_path / "data" / "notes.txt").touch()
    os.chown(tmp_path / "data", 4242, 4243)
    done = podman.attempt("run", "--network=none", f"--volume={tmp_path / 'data'}:/data", image())
    assert done.returncode == 1
    assert "chown -R 10001:10001" in done.stderr
    assert "--user 4242:4243" in done.stderr
