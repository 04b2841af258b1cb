"""Run a server with a controller, and real agents that accept deployments. All connections go to 127.0.0.1.

    with fleet_under_up(tmp_path) as fleet:        # or fleet_on_mosquitto(tmp_path)
        pump = fleet.add_device("pump-7", site="north")
        fleet.write("boiler.py", source)
        fleet.run("deploy", "boiler.py", "--to", "site=north", "--now")
        fleet.query("SELECT count(*) AS n FROM readings")
        pump.kill(); pump.start()

Commands run in `fleet.workspace`, with a home folder of their own and without a package index. All processes are
stopped when the block ends.
"""

import os
import re
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import lake
from edgewater.status.status_file import read_status
from edgewater.tls.identity import client_context
from edgewater_server.fleet.controller.client import ControllerClient
from tests.support.data.wheels import offline_pip_variables
from tests.support.forked import run_bytes
from tests.support.ports import free_port
from tests.support.processes import Product, edgewater
from tests.support.required import requires
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.running_stack import RunningStack
from tests.support.services.servers import EmbeddedLog
from tests.support.wait import DEADLINE_S, until

_HOST = "127.0.0.1"
_OFFLINE_AFTER_S = DEADLINE_S / 4
_OBSERVER = "observer"
"""The client that may read all of Mosquitto's topics, and publish below `plant/`, which all devices may read."""
_GRANTS = f"{_OBSERVER} read #; {_OBSERVER} write plant/#; %u read plant/#"


class Fleet:
    """The server's folders and addresses, its devices, and the commands of its operator."""

    def __init__(self, directory: Path, data_dir: Path, exits: ExitStack) -> None:
        self.directory = directory
        self.workspace = directory / "workspace"
        self.data_dir = data_dir
        self.run_dir = self.data_dir / "run"
        self.ca_dir = self.data_dir / "ca"
        self.mqtt_port = 0
        """The broker's TLS port."""
        self.operator_identity = self.data_dir / "identities" / "local"
        self.devices: dict[str, Product] = {}
        self.services: dict[str, Product] = {}
        """The server's processes by name. Under `up` there is only "up"."""
        self._exits = exits
        self.workspace.mkdir(parents=True)

    def write(self, name: str, text: str) -> Path:
        """Write a file in the workspace and return its path."""
        path = self.workspace / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, "utf-8")
        return path

    def run(self, *words: str | Path, status: int = 0, stdin: str = "", timeout_s: float = 3 * DEADLINE_S) -> str:
        """Run `edgewater WORDS`, check its exit status, and return its standard output followed by its errors."""
        try:
            result = run_bytes(
                edgewater(*words), env=self._environment(), cwd=self.workspace, input=stdin.encode(), timeout=timeout_s
            )
        except subprocess.TimeoutExpired:
            raise AssertionError(f"edgewater {words} did not end\n{self.format_logs()}") from None
        output = (result.stdout + result.stderr).decode()
        assert result.returncode == status, f"edgewater {words}: {result.returncode}\n{output}\n{self.format_logs()}"
        return output

    def _environment(self) -> dict[str, str]:
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("XDG_")}
        return {**inherited, **offline_pip_variables(self.directory / "uv"), "HOME": str(self.directory / "home")}

    def add_device(
        self, name: str, *options: str | Path, site: str = "", accepts: bool = True, mqtt_port: int = 0
    ) -> Product:
        """Enroll a device, start its agent with `options`, and wait until it is connected.

        `mqtt_port` is the port of a proxy in front of the broker. The returned process can be killed and started again.
        """
        folder = self.directory / "devices" / name
        token = self.run("enroll", name, "--ca", self.ca_dir).splitlines()[0]
        self.run("agent", "enroll", "-", "--identity", folder / "identity", stdin=token)
        if site:
            self.run("devices", "set", name, f"site={site}", "--new", "--dir", self.data_dir)
        broker = f"mqtts://{_HOST}:{mqtt_port or self.mqtt_port}"
        arguments = ["--identity", folder / "identity", "--mqtt", broker, "--dir", folder / "spool"]
        arguments += ["--run-dir", folder, "--http-port", "0", "--spool-commit-interval-s", "0"]
        if accepts:
            arguments.append("--accept-deployments")
        command = edgewater("agent", "run", *arguments, *options)

        agent = self.devices[name] = self._exits.enter_context(Product(folder, f"agent-{name}", command))
        agent.ready()
        until(lambda: (agent.status() or {}).get("connected"), what=f"the connection of {name}")
        if accepts:
            self.wait(lambda: self.controller.get_device(name).online, f"the first report of {name}")
        if site:
            self.wait(
                lambda: name in (target.device for target in self.controller.list_targets("any", f"site={site}")),
                f"the controller to read the site of {name}",
            )
        return agent

    @property
    def controller(self) -> ControllerClient:
        """A client with the operator's certificate."""
        status = read_status(self.run_dir, "controller")
        assert status is not None, f"no controller has started\n{self.format_logs()}"
        return ControllerClient(status["url"], self.operator_identity)

    def wait[T](self, condition: Callable[[], T | None], what: str, timeout_s: float = DEADLINE_S) -> T:
        """Like `until`, but a failure shows the logs."""
        try:
            return until(condition, timeout_s, what)
        except AssertionError as error:
            raise AssertionError(f"{error}\n{self.format_logs()}") from None

    def get_states(self, deployment: str) -> dict[str, tuple[str, int | None]]:
        """Return the state and the reported revision of each of a deployment's devices."""
        devices = self.controller.get_deployment(deployment).devices
        return {device.device: (device.state, device.reported) for device in devices}

    def get_latest(self, reading: str) -> dict[str, float]:
        """Return each device's latest value of a reading in the lake."""
        sql = "SELECT device, arg_max(value, ts) AS value FROM readings WHERE name = ? GROUP BY device"
        return {row["device"]: row["value"] for row in self.query(sql, [reading])}

    def wait_for_latest(self, reading: str, values: dict[str, float]) -> None:
        """Wait until exactly these devices have sent a reading, and these are their latest values."""
        self.wait(lambda: self.get_latest(reading) == values, f"{reading} to be {values}")

    def start_service(self, name: str, *words: str | Path) -> dict[str, Any]:
        """Start `edgewater WORDS` as the service `name`, and return its first status."""
        command = edgewater(*words, "--run-dir", self.run_dir)
        self.services[name] = self._exits.enter_context(Product(self.run_dir, name, command))
        return self.services[name].ready()

    def issue(self, name: str) -> Path:
        """Issue a certificate for 127.0.0.1 and return its folder."""
        folder = self.directory / "identities" / name.removeprefix("service:")
        self.run("ca", "issue", name, "--out", folder, "--host", _HOST, "--dir", self.ca_dir)
        return folder

    def observe_broker(self) -> MqttClient:
        """Return a client that records every message that passes the broker from now on."""
        if "up" in self.services:
            url = (self.services["up"].status() or {})["mqtt_url"]
            client = MqttClient(_HOST, int(url.rpartition(":")[2]), _OBSERVER)
        else:
            client = MqttClient(_HOST, self.mqtt_port, _OBSERVER, tls=client_context(self.issue(_OBSERVER)))
        self._exits.enter_context(client)
        assert client.subscribe("#", qos=0)
        return client

    def query(self, sql: str, parameters: Sequence[object] = ()) -> list[dict[str, Any]]:
        """Return the result of a query on the lake's latest snapshot."""
        with lake.open(self.data_dir / "lake") as opened:
            return opened.query(sql, list(parameters)).dicts()

    def list_logs(self) -> list[Path]:
        """Return the log files of all services and devices."""
        return sorted(path for pattern in ("*.stderr", "*.log") for path in self.directory.rglob(pattern))

    def format_logs(self) -> str:
        """Return the end of the logs of the controller and the devices, for the message of a failure."""
        paths = [path for path in self.list_logs() if re.match(r"controller|agent-|up\b", path.name)]
        return "\n".join(f"--- {path.name}\n{path.read_text('utf-8', 'replace')[-1500:]}" for path in paths)


@contextmanager
def fleet_under_up(directory: Path, more_settings: str = "") -> Iterator[Fleet]:
    """Run the server with `edgewater up`. Commands need no login, because they run on the server."""
    requires("openssl")
    with ExitStack() as exits:
        fleet = Fleet(directory, directory / "workspace" / "edgewater-data", exits)
        ca_port, fleet.mqtt_port = free_port(), free_port()
        # On a loopback address, `up` starts neither a CA nor a controller. The URL keeps the clients on loopback.
        settings = fleet.write(
            "edgewater.toml",
            f'[ca]\nport = {ca_port}\nurl = "https://{_HOST}:{ca_port}"\n'
            f"[controller]\nport = {free_port()}\n[gateway]\nport = {free_port()}\n{more_settings}",
        )
        up = RunningStack(
            fleet.data_dir, "--host", "0.0.0.0", "--mqtt-port", str(fleet.mqtt_port), "--config", str(settings)
        )
        exits.callback(up.product.kill)
        fleet.services["up"] = exits.enter_context(up.start().product)
        yield fleet


@contextmanager
def fleet_on_mosquitto(directory: Path) -> Iterator[Fleet]:
    """Run each service on its own with a certificate, behind Mosquitto with the generated ACL. Log in as `anna`."""
    requires("openssl")
    requires("mosquitto")
    with ExitStack() as exits:
        fleet = Fleet(directory, directory / "server", exits)
        fleet.run("ca", "init", "--dir", fleet.ca_dir)
        fleet.start_service("ca", "ca", "serve", "--dir", fleet.ca_dir, "--port", "0")
        broker_identity = fleet.issue("service:mqtt")
        (broker_identity / "acl").write_text(fleet.run("mqtt", "acl", "--grants", _GRANTS), "utf-8")
        broker = exits.enter_context(Mosquitto(directory / "mosquitto", identity=str(broker_identity)))
        fleet.mqtt_port = broker.port
        log_identity = str(fleet.issue("service:log"))
        log = exits.enter_context(EmbeddedLog(fleet.data_dir / "log", fleet.run_dir, "--identity", log_identity))
        to_broker, to_log = ("--mqtt", broker.url), ("--bootstrap-servers", log.bootstrap_servers)
        to_lake = ("--lake", fleet.data_dir / "lake")

        bridge_options = ["--identity", fleet.issue("service:bridge"), "--partitions", "2"]
        fleet.start_service("bridge", "bridge", "run", *to_broker, *to_log, *bridge_options)
        worker_options = ["--identity", fleet.issue("service:worker"), "--commit-interval-s", "0.5"]
        fleet.start_service("worker", "worker", "run", *to_log, *to_lake, *worker_options)
        until((fleet.data_dir / "lake" / "lake.json").exists, what="the lake")
        rules = fleet.write("gateway.toml", '[[calls]]\nfunction = "@logs"\ncallers = ["service:controller"]\n')
        gateway_options = ["--port", "0", "--identity", fleet.issue("service:gateway"), "--config", rules]
        gateway = fleet.start_service("gateway", "gateway", *to_broker, *gateway_options)

        port = free_port()
        controller_options = ["--dir", directory / "controller", *to_broker, *to_lake]
        controller_options += ["--identity", fleet.issue("service:controller"), "--port", str(port)]
        controller_options += ["--gateway", gateway["url"], "--offline-after-s", str(_OFFLINE_AFTER_S)]
        fleet.start_service("controller", "controller", "run", *controller_options)

        invitation = fleet.run("enroll", "user:anna", "--ca", fleet.ca_dir, "--controller", f"{_HOST}:{port}")
        fleet.run(*invitation.splitlines()[0].split()[1:])
        fleet.operator_identity = directory / "home" / ".config" / "edgewater" / "login"
        yield fleet
