"""Deploy a Flask application and a secret to real agents under `up`, and steer a rollout from the console."""

import json
import shutil
from collections.abc import Iterator
from typing import Any

import pytest

from edgewater.protocol import deployments as protocol
from edgewater_server.fleet.controller.api_types import ConfigRequest
from tests.support.data.wheels import pack_installed_package
from tests.support.processes import ROOT
from tests.support.services.fleet import Fleet, fleet_under_up
from tests.support.services.http import call

pytestmark = pytest.mark.timeout(300)

SECRET = "plum-kettle-4711-north"  # noqa: S105 - test data
LEAKING = """\
from edgewater import config, every

calls = 0


@every(0.1)
def meter():
    global calls
    calls += 1
    key = config.get("api_key", "")
    print("using", key)
    if key and calls % 5 == 0:
        raise ValueError(f"the key {key} was rejected")
    return {"key": sum(key.encode()), "limit": config.get("limit", 0)}
"""


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Fleet]:
    with fleet_under_up(tmp_path_factory.mktemp("fleet")) as fleet:
        fleet.add_device("pump-7", site="north")
        fleet.add_device("pump-8", site="north")
        yield fleet


def get_port(fleet: Fleet, service: str) -> int:
    return int(json.loads((fleet.data_dir / "ports.json").read_text("utf-8"))[service])


@pytest.mark.extended
def test_unmodified_flask_application_is_served_on_the_device_and_through_the_gateway(fleet: Fleet) -> None:
    shutil.copy(ROOT / "examples" / "hello_flask.py", fleet.workspace)
    pack_installed_package(fleet.workspace / "wheels", "waitress")
    fleet.run("deploy", "hello_flask.py", "--to", "pump-7", "--find-links", "wheels", "--trial", "1s")

    def find_url() -> Any:
        functions = (fleet.devices["pump-7"].status() or {})["functions"]
        return next((function["url"] for function in functions if function.get("url")), None)

    port = int(fleet.wait(find_url, "the application's address").rstrip("/").rpartition(":")[2])
    assert call(port, "POST", "/add", {"a": 1, "b": 2}).json == {"result": 3}
    assert call(get_port(fleet, "gateway"), "GET", "/d/pump-7/f/hello_flask/").body == b"Hello, World!"


@pytest.mark.extended
def test_secret_reaches_only_its_device_and_is_not_in_broker_traffic_logs_output_or_the_lake(fleet: Fleet) -> None:
    observer = fleet.observe_broker()
    fleet.write("meter.py", LEAKING)
    outputs = [
        fleet.run("deploy", "meter.py", "--to", "all", "--now"),
        fleet.run("config", "set", "meter", "limit=85", "--to", "pump-8", "--now"),
        fleet.run("config", "set", "meter", "limit=70", "--to", "site=north", "--now"),
        fleet.run("secrets", "set", "meter", "api_key", "--to", "pump-7", "--now", stdin=SECRET + "\n"),
    ]
    fleet.wait_for_latest("limit", {"pump-7": 70, "pump-8": 85})
    fleet.wait_for_latest("key", {"pump-7": sum(SECRET.encode()), "pump-8": 0})
    outputs.append(fleet.wait(lambda: "was rejected" in (log := fleet.run("logs", "pump-7")) and log, "the error"))
    assert "using" in outputs[-1]
    assert outputs[-1].count("Traceback (most recent call last)") == 1
    (kept,) = call(get_port(fleet, "console"), "GET", "/api/tracebacks?id=pump-7").json["tracebacks"]
    assert kept["traceback"].splitlines()[1] == '  File "meter.py", line 13, in meter'
    assert kept["traceback"].endswith("ValueError: the key *** was rejected")
    fleet.devices["pump-7"].terminate()
    fleet.devices["pump-7"].start()

    def has_reported_the_error() -> bool:
        # An idle device reports only once a minute.
        observer.publish(protocol.desired_topic("pump-7"), protocol.encode(protocol.ReportRequest()))
        return any(b"was rejected" in payload for topic, payload in observer.received if "reported" in topic)

    fleet.wait(has_reported_the_error, "a report with the error")
    outputs += [
        fleet.run(*words, "meter")
        for words in (("deployments", "status"), ("deployments", "history"), ("config", "list"), ("secrets", "list"))
    ]
    outputs.append(call(get_port(fleet, "console"), "GET", "/api/deployment?name=meter").body.decode())
    assert "pump-7" in outputs[-1]

    assert any(topic == "edgewater/desired/pump-7" for topic, _ in observer.received)
    tables = [row["name"] for row in fleet.query("SHOW TABLES")]
    assert "readings" in tables
    places = {
        "broker": b"".join(payload for _, payload in observer.received),
        "commands": "".join(outputs).encode(),
        "lake": repr([fleet.query(f'FROM "{table}"') for table in tables]).encode(),
        **{str(path): path.read_bytes() for path in (*fleet.list_logs(), *fleet.directory.glob("devices/*/*.json"))},
        **{str(path): path.read_bytes() for path in fleet.run_dir.glob("*.json")},
    }
    assert [place for place, content in places.items() if SECRET.encode() in content] == []


@pytest.mark.extended
def test_console_pauses_resumes_and_rolls_back_with_its_own_certificate(fleet: Fleet) -> None:
    port = get_port(fleet, "console")
    fleet.write("door.py", "from edgewater import every\n\n@every(0.1)\ndef door():\n    return 1\n")
    fleet.run("deploy", "door.py", "--to", "all", "--now")
    fleet.controller.configure("door", ConfigRequest(values={"limit": 1}, trial_s=3600))

    def change(action: str, revision: int = 2) -> tuple[int, str]:
        status = call(port, "POST", f"/api/do/{action}", {"deployment": "door", "revision": revision}).status
        deployments = call(port, "GET", "/api/deployments").json["deployments"]
        return status, next(item["rollout"]["state"] for item in deployments if item["name"] == "door")

    fleet.wait(lambda: ("trial", 2) in fleet.get_states("door").values(), "the trial")
    assert change("pause") == (200, "paused")
    assert change("resume") == (200, "running")
    assert change("rollback", revision=1) == (400, "running")
    assert change("rollback")[0] == 200
    fleet.wait(lambda: {state for state, _ in fleet.get_states("door").values()} == {"running"}, "the rollback")
    assert fleet.controller.get_config("door") == []
    revisions = len(fleet.controller.get_history("door"))
    assert change("rollback")[0] == 400
    assert len(fleet.controller.get_history("door")) == revisions
    device = call(port, "GET", "/api/device-deployments?id=pump-8").json
    assert [
        entry["desired"] == entry["reported"] for entry in device["deployments"] if entry["deployment"] == "door"
    ] == [True]


@pytest.mark.extended
def test_device_that_has_connected_but_sent_no_row_gets_a_site_with_spaces(fleet: Fleet) -> None:
    fleet.add_device("spare")
    fleet.wait(lambda: "spare" in fleet.run("devices"), "the device in the list")
    fleet.run("devices", "set", "spare", "site=Bad Oldesloe")
    assert "did you mean spare?" in fleet.run("devices", "set", "spar", "site=north", status=1)
    fleet.write("idle.py", "from edgewater import every\n\n@every(60)\ndef idle():\n    return None\n")
    refusal = fleet.run("deploy", "idle.py", "--to", "site=Bad Oldesloe", "--dry-run", status=1)
    assert """quote a value with spaces: "site='Bad Oldesloe'\"""" in refusal
    deploy = ("deploy", "idle.py", "--to", "site='Bad Oldesloe'", "--dry-run")
    fleet.wait(lambda: "spare" in fleet.run(*deploy), "the device among the targets")
    fleet.run("devices", "remove", "spare", "--yes")
    fleet.devices.pop("spare").terminate()
