"""Run the commands of docs/monitoring.md against a running stack and validate the files that it shows."""

import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from edgewater.settings.project import has_project_table
from edgewater_server.console.users import set_password
from tests.support.pages import blocks_of
from tests.support.processes import ROOT
from tests.support.required import requires
from tests.support.services.receivers import WebServer, web_server
from tests.support.services.running_stack import RunningStack
from tests.support.services.served_console import PASSWORD, serve_console
from tests.support.wait import DEADLINE_S, until

PAGE = (ROOT / "docs" / "monitoring.md").read_text("utf-8")
PRODUCTION_FILES = {block.title: block.text for block in blocks_of((ROOT / "docs" / "operate.md").read_text("utf-8"))}
ADDRESS = "127.0.0.1:8088"
ROWS = re.compile(r'^edgewater_\w+_rows_total{part="(\w+)"} [1-9]\d+$', re.MULTILINE)
FUNCTION = """\
from edgewater import every

@every(0.2)
def boiler():
    return {"temperature": 71.5, "pressure": 1.8}

@every(1)
def outdoor():
    raise OSError("no probe")
"""


@pytest.fixture(scope="module")
def outside() -> Iterator[WebServer]:
    """Yield the mock of the receiver and of the service that expects heartbeats."""
    with web_server() as server:
        yield server


def send_heartbeat(folder: Path, url: str) -> bool:
    environment = os.environ | {"no_proxy": "*"}
    done = subprocess.run(["sh", "heartbeat.sh", url], cwd=folder, env=environment, timeout=DEADLINE_S, check=False)
    return done.returncode == 0


def send_heartbeats_with_a_user(folder: Path, address: str, service_url: str) -> None:
    """Add the documented user, and try the heartbeat without a password, with it, and over HTTPS."""
    data = folder / "edgewater-data"
    set_password(data, "heartbeat", PASSWORD, "look")
    until(lambda: not send_heartbeat(folder, f"{service_url}/while-up"), what="the refusal without a password")

    documented = PRODUCTION_FILES["/srv/edgewater/heartbeat.conf"]
    with_https = documented.replace("YOUR-PASSWORD", PASSWORD)
    with serve_console(data) as console:
        (folder / "heartbeat.conf").write_text(with_https.replace(f"https://{ADDRESS}", console.url))
        until(lambda: send_heartbeat(folder, f"{service_url}/with-https"), what="a heartbeat over HTTPS")

    with_http = re.sub(r"cacert.*\n", "", with_https).replace(f"https://{ADDRESS}", f"http://{address}")
    (folder / "heartbeat.conf").write_text(with_http)
    until(lambda: send_heartbeat(folder, f"{service_url}/with-user"), what="a heartbeat with a user")


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory, outside: WebServer) -> Path:
    """Return a folder with the page's files and the downloads of its commands, from a stack that has written rows."""
    requires("curl")
    folder = tmp_path_factory.mktemp("monitoring")
    (folder / "boiler.py").write_text(FUNCTION)
    settings = next(block.text for block in blocks_of(PAGE) if block.title == "edgewater.toml")
    settings = settings.replace("env:ADMIN_URL", f"http://{outside.address}/alarm")
    (folder / "quick.toml").write_text(settings.replace("problems = true", 'problems = true\nfor = "1s"'))
    options = ("--device", "cellar", "--mqtt-port", "0", "--config", str(folder / "quick.toml"))
    up = RunningStack(folder / "edgewater-data", str(folder / "boiler.py"), *options)
    try:
        up.start()
        found = re.search(r"console http://(127\.0\.0\.1:\d+)$", up.output, re.MULTILINE)
        assert found is not None, up.output
        until(lambda: up.rows() > 10, what="rows")
        (folder / "heartbeat.sh").write_text(PRODUCTION_FILES["/srv/edgewater/heartbeat.sh"])
        for block in blocks_of(PAGE):
            if block.title:
                (folder / block.title).write_text(block.text.replace(ADDRESS, found[1]))

        def fetch(command: str) -> None:
            words = command.replace(ADDRESS, found[1]).split()
            subprocess.run([*words, "--fail", "--silent", "--show-error"], cwd=folder, timeout=DEADLINE_S, check=True)

        def has_rows() -> bool:
            fetch(f"curl -o metrics http://{ADDRESS}/metrics")
            return {"bridge", "worker"} <= set(ROWS.findall((folder / "metrics").read_text()))

        for command in re.findall(r"^    (curl .*)$", PAGE, re.MULTILINE):
            fetch(command)
        until(has_rows, what="rows of both parts in the metrics")
        until(lambda: any(b"no probe" in request.body for request in outside.requests), what="the problem's alarm")
        until(lambda: send_heartbeat(folder, f"http://{outside.address}/while-up"), what="a heartbeat")
        send_heartbeats_with_a_user(folder, found[1], f"http://{outside.address}")
        up.interrupt()
    finally:
        up.product.kill()
    return folder


def test_documented_rule_sends_a_failing_function_once(folder: Path, outside: WebServer) -> None:
    messages = [json.loads(request.body) for request in outside.requests if b"no probe" in request.body]
    assert [(message["event"], message["device"]) for message in messages] == [("raised", "cellar")]
    assert messages[0]["text"].startswith("function outdoor fails: OSError: no probe")


def test_documented_settings_are_used_without_an_option(folder: Path) -> None:
    assert has_project_table(folder / "edgewater.toml")


def test_documented_heartbeat_goes_on_with_a_user_and_stops_with_the_server(folder: Path, outside: WebServer) -> None:
    assert not send_heartbeat(folder, f"http://{outside.address}/while-down")
    paths = {request.path for request in outside.requests}
    assert paths == {"/alarm", "/while-up", "/with-https", "/with-user"}


def test_documented_prometheus_configuration_is_valid_and_names_the_fetched_rules(folder: Path) -> None:
    configuration = yaml.safe_load((folder / "prometheus.yml").read_text())
    (rules,) = configuration["rule_files"]
    assert yaml.safe_load((folder / rules).read_text())["groups"]
    elsewhere = yaml.safe_load((folder / "prometheus-elsewhere.yml").read_text())
    assert elsewhere["scrape_configs"][0].keys() > configuration["scrape_configs"][0].keys()
    if promtool := shutil.which("promtool"):
        for name in ("password.txt", "authorities.pem"):
            (folder / name).touch()
        for file in ("prometheus.yml", "prometheus-elsewhere.yml"):
            done = subprocess.run(
                [promtool, "check", "config", file], cwd=folder, capture_output=True, text=True, check=False
            )
            assert done.returncode == 0, done.stdout + done.stderr


def test_documented_grafana_data_source_matches_the_dashboard_panels(folder: Path) -> None:
    (source,) = yaml.safe_load((folder / "edgewater-datasource.yml").read_text())["datasources"]
    dashboard = json.loads((folder / "edgewater-dashboard.json").read_text())
    assert {panel["datasource"]["type"] for panel in dashboard["panels"]} == {source["type"]}
