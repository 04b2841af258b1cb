"""Let devices on other machines join a stack that runs with `edgewater up --host`.

    DIR/ca          the certificate authority, whose server runs as a service of the stack
    DIR/broker      the MQTT broker's key and certificate, valid for this machine's addresses and its earlier ones
    DIR/identities  those of the controller, and of its clients on this machine: the console and the commands

A start by hand prints a new join command, as `edgewater enroll` does. Its token works for any number of machines until
it expires. Devices that have joined keep working across restarts, because each start reuses these folders and creates
only what is missing. Local programs connect without certificates, on a separate port of 127.0.0.1.

This machine's addresses are checked for changes every ADDRESS_POLL_INTERVAL_S.
"""

import shlex
import time
from pathlib import Path

from edgewater.errors import StopError
from edgewater.settings.loading import load_settings
from edgewater.system.clock import format_utc_minute
from edgewater.system.files.durable_folders import make_folder
from edgewater.system.network.listen_addresses import client_host, format_host_port
from edgewater.system.processes.container import is_container
from edgewater.system.processes.own_command import edgewater_command
from edgewater.tls.certificate_names import CONSOLE_SERVICE, CONTROLLER_SERVICE, LOCAL_USER
from edgewater.tls.enrollment_messages import parse_ca_url
from edgewater_server.brokers.mqtt_broker.settings import MqttSettings
from edgewater_server.fleet.ca.sensor_passwords import PASSWORDS
from edgewater_server.fleet.ca.settings import CaSettings
from edgewater_server.fleet.controller.client import IDENTITIES
from edgewater_server.serving.supervisor import Service
from edgewater_server.stack_files.configuration import StackConfig
from edgewater_server.stack_files.data_directory import DIRECTORY_DEFAULT, SavedPorts

from .stack import START_TIMEOUT_S, Stack
from .startup_banner import format_join_commands

ADDRESS_POLL_INTERVAL_S = 10.0
_CA_PORT = 8443
_LOOPBACK = "127.0.0.1"


class RemoteDeviceAccess:
    """The CA and broker certificate of the stack in `directory`, whose MQTT broker listens on `host`.

    `device` is the name of the stack's own agent, or "" if it has none. The join command names `function_file`.
    """

    def __init__(
        self, directory: Path, host: str, configuration: StackConfig, device: str, function_file: str = ""
    ) -> None:
        """Open the CA, creating it if needed."""
        from edgewater_server.fleet.ca.stack_ca import open_stack_ca

        self.host = host
        self._configuration = configuration
        self._settings = load_settings(CaSettings, "ca", file=configuration.file)
        mqtt = load_settings(MqttSettings, "mqtt", file=configuration.file)
        self._plain_text_port = mqtt.plain_text_port
        self._broker_dir = directory / "broker"
        self._ca_dir = directory / "ca"
        ca_option = "" if directory == DIRECTORY_DEFAULT else f" --ca {shlex.quote(str(self._ca_dir))}"
        self.enroll_command = f"edgewater enroll{ca_option}"
        self._identities_dir = directory / IDENTITIES
        self._servers = {"service:mqtt": self._broker_dir}
        self._next_poll_s = 0.0
        self._address = ""
        self._ports: dict[str, int] = {}
        self._authority = open_stack_ca(directory)
        self.set_own_device(device, function_file)

    def set_own_device(self, device: str, function_file: str) -> None:
        """Keep other machines from enrolling under the name of the stack's own agent."""
        self._authority.store.set_settings(own_device=device, function_file=function_file)

    def note_first_mapping(self) -> None:
        """Keep `edgewater enroll` from saying that the messages of sensors are not stored."""
        self._authority.store.set_settings(mapped=True)

    # Before the broker starts

    def prepare_broker(self) -> list[str]:
        """Issue the broker's certificate if needed, and return the command-line options that use it."""
        self._update_server_certificates()
        return ["--identity", str(self._broker_dir), "--passwords", str(self._ca_dir / PASSWORDS)]

    def _update_server_certificates(self) -> bool:
        """Reissue certificates that are revoked or have outdated names. Return True if the main address changed."""
        from edgewater_server.fleet.ca.authority import validate_hosts
        from edgewater_server.fleet.ca.given_hosts import list_given_hosts, record_given_host
        from edgewater_server.fleet.ca.local_certificates import CertificateFolders
        from edgewater_server.fleet.ca.machine_addresses import machine_addresses, machine_names

        all_addresses = machine_addresses(6 if ":" in self.host else 4)[:10]
        addresses = all_addresses if client_host(self.host) != self.host else [self.host]
        configured = [parse_ca_url(self._settings.url)[0]] if self._settings.url else []
        main_address = (configured or addresses or [_LOOPBACK])[0]
        current_hosts = validate_hosts([*configured, *addresses, *machine_names(), "localhost", "127.0.0.1", "::1"])

        record_given_host(self._authority.store, main_address)
        hosts = [*dict.fromkeys([*current_hosts, *list_given_hosts(self._authority.store)])]

        folders = CertificateFolders(self._authority)
        now_s = int(time.time())
        for name, folder in self._servers.items():
            if folders.needs_certificate(name, hosts, folder) and folders.can_replace(folder, now_s):
                folders.issue(name, hosts, folder, "", now_s)

        previous_address, self._address = self._address, main_address
        return previous_address != main_address

    # While it runs

    def start_ca(self, stack: Stack, mqtt_port: int, saved_ports: SavedPorts) -> dict[str, int]:
        """Start the CA's server, and return the ports to save for the next run."""
        port = self._choose_ca_port(stack, saved_ports)
        self._ports = {"mqtts": mqtt_port, "ca": port}
        command = edgewater_command(
            "ca",
            "serve",
            "--dir",
            self._ca_dir,
            "--host",
            self.host,
            "--port",
            str(port),
            "--run-dir",
            stack.supervisor.run_dir,
            *self._configuration.build_arguments("ca", {"url": self._get_ca_url()}),
        )
        if stack.supervisor.start(Service("ca", command)).needed:
            stack.supervisor.wait_ready("ca", START_TIMEOUT_S, unless=stack.has_waited_for_space)
        else:
            stack.wait_for_optional("ca")
        return self._ports

    def prepare_controller(self, port: int) -> Path:
        """Issue the certificates of the controller and of its local clients if needed, and return the controller's."""
        from edgewater_server.fleet.ca.local_certificates import CertificateFolders

        make_folder(self._identities_dir)
        self._identities_dir.chmod(0o700)
        self._ports["controller"] = port
        self._servers[CONTROLLER_SERVICE] = self._identities_dir / "controller"
        self._update_server_certificates()
        folders = CertificateFolders(self._authority)
        for name, folder in ((CONSOLE_SERVICE, "console"), (LOCAL_USER, "local")):
            if not folders.has_issued(self._identities_dir / folder):
                folders.issue(name, (), self._identities_dir / folder, "", int(time.time()))
        return self._servers[CONTROLLER_SERVICE]

    def _choose_ca_port(self, stack: Stack, saved_ports: SavedPorts) -> int:
        port = self._settings.port if self._configuration.is_set("ca", "port") else saved_ports.ca
        if port and (reason := stack.ports.reserve_or_explain(self.host, port)):
            raise StopError(
                f"port {port}, where other machines get certificates, is unavailable: {reason}; stop the program that "
                "uses it, or set port in section [ca]"
            )
        return port or stack.ports.reserve_first(self.host, [_CA_PORT])

    def _get_ca_url(self) -> str:
        return self._settings.url or f"https://{format_host_port(self._address, self._ports['ca'])}"

    def record_addresses(self) -> None:
        """Store the addresses for join commands, which `edgewater enroll` and `devices replace` also print."""
        self._authority.store.set_settings(
            url=self._get_ca_url(),
            mqtt=format_host_port(self._address, self._settings.mqtt_port or self._ports["mqtts"]),
            controller=format_host_port(self._address, self._ports["controller"])
            if "controller" in self._ports
            else "",
            plain_text_port=self._plain_text_port,
            mapped=self._configuration.has_mappings,
        )

    def create_join_command(self) -> str:
        """Return the command that a user pastes on another machine, with a new token and its expiry time."""
        from edgewater_server.fleet.ca.join_token import JOIN_TOKEN_LIFE_S, create_join_commands

        now_s = int(time.time())
        note = f"until {format_utc_minute(now_s + JOIN_TOKEN_LIFE_S)}"
        return format_join_commands(create_join_commands(self._authority, JOIN_TOKEN_LIFE_S, now_s), note)

    def format_enroll_hint(self) -> str:
        """Return the banner's lines that say how to get a join command. They have no token."""
        hint = f"  join    to add a device, run `{self.enroll_command}`"
        if is_container() and not self._settings.url:
            url = f"https://THIS-MACHINE:{self._ports['ca']}"
            hint += f"\n          (for devices on other machines, first set EDGEWATER_CA__URL={url})"
        return hint

    def poll_address_change(self) -> bool:
        """Update the servers' certificates if needed, and return True if this machine's address has changed."""
        if time.monotonic() < self._next_poll_s:
            return False
        self._next_poll_s = time.monotonic() + ADDRESS_POLL_INTERVAL_S
        return self._update_server_certificates()
