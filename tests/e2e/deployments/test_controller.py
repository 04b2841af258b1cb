"""The controller as a service of `edgewater up`, with real agents."""

import json
import os
import shutil
import signal
import socket
import stat

import msgspec
import pytest

from edgewater.errors import RejectError, RetryError
from edgewater.protocol import deployments as protocol
from edgewater_server.fleet.controller.api_types import ConfigRequest
from edgewater_server.fleet.controller.client import ControllerClient, find_console_client, find_controller
from tests.support.ports import free_port
from tests.support.services.fleet import Fleet, fleet_under_up
from tests.support.services.running_stack import RunningStack
from tests.support.wait import DEADLINE_S, until

API_KEY = "correct-horse-battery"
SOURCE = """\
from edgewater import config, every

@every(0.1)
def boiler():
    print("the key is", config.get("key"))
    return {{"version": {version}, "key_length": len(config.get("key", ""))}}
"""


@pytest.fixture(autouse=True)
def _use_any_port(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("EDGEWATER_CONTROLLER__PORT", str(free_port()))


def deploy(fleet: Fleet, version: int, *options: str) -> str:
    fleet.write("boiler.py", SOURCE.format(version=version))
    return fleet.run("deploy", "boiler.py", *options)


def wait_for_devices(fleet: Fleet, count: int) -> ControllerClient:
    client = find_controller(fleet.data_dir)
    until(lambda: read_status(fleet).get("online_devices") == count, what="the reports of the devices")
    return client


def read_status(fleet: Fleet) -> dict:
    return json.loads((fleet.run_dir / "controller.json").read_bytes())


def wait_for_reading(fleet: Fleet, name: str, value: int) -> None:
    sql = "SELECT 1 FROM readings WHERE name = ? AND value = ? LIMIT 1"
    until(lambda: fleet.query(sql, [name, value]), what=f"{name} = {value}", poll_s=0.1)


def test_secret_reaches_the_function_but_not_the_broker_the_logs_or_the_lake(tmp_path):
    with fleet_under_up(tmp_path) as fleet:
        observer = fleet.observe_broker()
        fleet.add_device("pump-7", site="north")
        client = wait_for_devices(fleet, 1)
        deploy(fleet, 1, "--to", "site=north", "--now")
        fleet.run("secrets", "set", "boiler", "key", "--to", "pump-7", "--trial", "1s", stdin=API_KEY)
        wait_for_reading(fleet, "key_length", len(API_KEY))

        relayed = until(lambda: [line["text"] for line in client.get_logs("pump-7") if "the key is *" in line["text"]])
        traffic = b"".join(payload for _, payload in observer.received)
        assert b"def boiler" in traffic
        outside = [*fleet.list_logs(), *fleet.run_dir.glob("*.json"), *(fleet.data_dir / "lake").rglob("*.*")]
        leaks = [path for path in outside if path.is_file() and API_KEY.encode() in path.read_bytes()]
        shown = repr((relayed, client.get_config("boiler"), client.get_history("boiler"), client.get_device("pump-7")))
        assert (leaks, API_KEY.encode() in traffic, API_KEY in shown) == ([], False, False)
        assert stat.S_IMODE((fleet.data_dir / "controller").stat().st_mode) == 0o700


@pytest.mark.extended
def test_device_refuses_an_old_state_that_the_broker_sends_again_with_the_current_nonce(tmp_path):
    with fleet_under_up(tmp_path) as fleet:
        broker = fleet.observe_broker()
        device = fleet.add_device("pump-7")

        def find_last(topic, decode, kind):
            messages = [decode(payload) for name, payload in broker.received if name == topic]
            return [message for message in messages if isinstance(message, kind)][-1]

        desired, reported = protocol.desired_topic("pump-7"), protocol.reported_topic("pump-7")
        deploy(fleet, 1, "--to", "pump-7", "--trial", "1s")
        old = find_last(desired, protocol.decode_from_controller, protocol.SignedState)
        deploy(fleet, 2, "--to", "pump-7", "--trial", "1s")

        def send_and_find_refusal():
            nonce = find_last(reported, protocol.decode_from_device, protocol.Report).nonce
            broker.publish(desired, protocol.encode(msgspec.structs.replace(old, nonce=nonce)))
            return "the desired state is refused: its signature does not match" in json.dumps(device.status())

        until(send_and_find_refusal, what="the refusal", poll_s=0.5)
        assert fleet.get_states("boiler") == {"pump-7": ("running", 2)}


def test_laptop_reads_logs_through_the_controller_until_its_user_is_revoked(tmp_path):
    with fleet_under_up(tmp_path) as fleet:
        fleet.add_device("pump-7")
        token = next(word for word in fleet.run("enroll", "user:anna").split() if "#" in word)
        server, fleet.workspace = fleet.workspace, tmp_path
        fleet.run("login", token.strip("'"))
        assert "pump-7" in fleet.run("logs", "pump-7")

        fleet.workspace = server
        client = ControllerClient(read_status(fleet)["url"], tmp_path / "home/.config/edgewater/login")
        assert client.list_deployments() == []
        # This comes first, because the controller closes all connections when it notices a revocation.
        with pytest.raises(RejectError, match="'pump-7' may not use the controller"):
            ControllerClient(client.url, tmp_path / "devices/pump-7/identity").list_deployments()
        fleet.run("ca", "revoke", "user:anna")
        with pytest.raises(RetryError, match="revoked"):
            client.list_deployments()


@pytest.mark.extended
def test_restored_backup_keeps_newer_revisions_until_the_next_deploy(tmp_path):
    with fleet_under_up(tmp_path) as fleet:
        fleet.add_device("pump-7")
        wait_for_devices(fleet, 1)
        deploy(fleet, 1, "--to", "all", "--now")
        fleet.run("backup", tmp_path / "backups")
        deploy(fleet, 2, "--now")
        up = fleet.services["up"]
        up.terminate()
        shutil.rmtree(fleet.data_dir / "controller")
        fleet.run("restore", next((tmp_path / "backups").iterdir()), "--dir", tmp_path / "restored")
        assert stat.S_IMODE((tmp_path / "restored/controller").stat().st_mode) == 0o700
        (tmp_path / "restored/controller").rename(fleet.data_dir / "controller")
        up.start()
        until(lambda: (up.status() or {}).get("state") == "running", what="the restart")

        client = wait_for_devices(fleet, 1)
        until(lambda: client.get_deployment("boiler").states == {"unknown revision": 1}, 2 * DEADLINE_S)
        assert client.get_deployment("boiler").devices[0].reported == 2
        # This needs the files of revision 1, so the backup has them.
        assert client.roll_back("boiler", 1).revision == 3
        until(lambda: client.get_deployment("boiler").states == {"running": 1}, what="revision 3")


@pytest.mark.extended
def test_controller_signs_with_its_new_certificate_after_a_ca_rotation(tmp_path):
    with fleet_under_up(tmp_path) as fleet:
        first_certificate = (fleet.data_dir / "identities/controller/certificate.pem").read_bytes()
        pid = read_status(fleet)["pid"]
        fleet.run("ca", "revoke", "*")  # The join command's token would hold up the rotation.
        for _ in range(3):
            fleet.run("ca", "rotate")
        assert (fleet.data_dir / "identities/controller/certificate.pem").read_bytes() != first_certificate

        fleet.add_device("pump-7")
        wait_for_devices(fleet, 1)
        deploy(fleet, 1, "--to", "all", "--now")
        wait_for_reading(fleet, "version", 1)
        assert read_status(fleet)["pid"] == pid
        assert len(find_console_client(fleet.data_dir).list_deployments()) == 1


@pytest.mark.extended
def test_killed_controller_rolls_back_when_it_returns_and_up_prints_the_alert(tmp_path):
    with fleet_under_up(tmp_path) as fleet:
        agent = fleet.add_device("pump-7")
        client = wait_for_devices(fleet, 1)
        deploy(fleet, 1, "--to", "all", "--now")
        wait_for_reading(fleet, "version", 1)
        # `len(7)` raises.
        client.configure("boiler", ConfigRequest(values={"key": 7}, trial_s=2))
        until(lambda: agent.status()["deployments"]["deployments"][0]["revision"] == 2, what="the trial")
        os.kill(read_status(fleet)["pid"], signal.SIGKILL)

        output = fleet.services["up"].stderr_path
        alert = "ALERT controller: deployment boiler was rolled back"
        until(lambda: alert in output.read_text("utf-8"), 2 * DEADLINE_S, "the alert")
        until(lambda: client.get_deployment("boiler").states == {"running": 1}, what="revision 1")
        assert [line.state for line in client.get_history("boiler")] == ["rolled back", "complete"]


@pytest.mark.extended
def test_up_moves_the_controller_when_its_port_is_taken(tmp_path, monkeypatch):
    monkeypatch.delenv("EDGEWATER_CONTROLLER__PORT")
    monkeypatch.setenv("EDGEWATER_CA__PORT", str(free_port()))
    with socket.create_server(("127.0.0.1", 0)) as other_program:
        port = other_program.getsockname()[1]
        (tmp_path / "ports.json").write_text(json.dumps({"controller": port}), "utf-8")
        up = RunningStack(tmp_path, "--host", "0.0.0.0", "--mqtt-port", "0")
        with up.start().product:
            assert f"the controller's port {port} is in use" in up.output
            assert find_controller(tmp_path).list_deployments() == []
            assert until(lambda: up.status()[1]["ok"])
