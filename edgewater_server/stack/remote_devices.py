"""Let devices on other machines join a stack that runs with `edgewater up --host`.

    DIR/ca      the certificate authority, whose server runs as a service of the stack
    DIR/broker  the MQTT broker's key and certificate, valid for every address of this machine

Each start prints a new join command, as `edgewater enroll` does. Its token works for any number of machines until it
expires. Devices that have joined keep working across restarts, because each start reuses these folders and creates only
what is missing. Local programs connect without certificates, on a separate port of 127.0.0.1.

This machine's addresses are checked for changes every ADDRESS_POLL_INTERVAL_S.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from edgewater.errors import StopError
from edgewater.protocol.mqtt_url import MQTT_PORT, MQTTS_PORT
from edgewater.settings.loading import load
from edgewater.system.clock import moment
from edgewater.system.listen_addresses import client_host, host_port
from edgewater.system.own_command import edgewater_command
from edgewater.tls.enrollment_messages import host_and_port
from edgewater_server.ca.local_certificates import CERTIFICATE_LIFE_S
from edgewater_server.ca.sensor_passwords import PASSWORDS
from edgewater_server.ca.settings import CaSettings
from edgewater_server.mqtt_broker.settings import MqttSettings
from edgewater_server.status.data_directory import any_free_ports, choose_port, port_taken

from .configuration import Configuration
from .stack import START_TIMEOUT_S, Stack
from .supervisor import Service

if TYPE_CHECKING:
    from edgewater_server.ca.authority import Authority

__all__ = ["Door"]

LOOK_S = 10.0
_CA_PORT = 8443
_ANYWHERE = "127.0.0.1"


class Door:
    """The CA and broker certificate of the stack in `directory`, whose MQTT broker listens on `host`.

    `device` is the name of the stack's own agent, or "" if it has none.
    """

    def __init__(self, directory: Path, host: str, configuration: Configuration, device: str) -> None:
        """Open the CA, creating it if needed."""
        from edgewater_server.ca.authority import Authority
        from edgewater_server.ca.database import DATABASE

        self._host = host
        self._configuration = configuration
        self._settings = load(CaSettings, "ca", file=configuration.file)
        self._plain_text_port = load(MqttSettings, "mqtt", file=configuration.file).plain_text_port
        self._broker = directory / "broker"
        self._ca = directory / "ca"
        self._look_at_s = 0.0
        self._address = ""
        self._ports: dict[str, int] = {}
        if not (self._ca / DATABASE).exists():
            Authority.create(self._ca, CERTIFICATE_LIFE_S, int(time.time())).close()
        self._authority: Authority = Authority(self._ca)
        self._authority.store.keep(own_device=device)

    # Before the broker starts

    def choose(self, requested: int | None, kept: Mapping[str, int]) -> tuple[int, int]:
        """Return the broker's TLS port for other machines (0 for any free port) and its port for local programs."""
        port = choose_port(
            "mqtt",
            wanted=requested,
            kept=kept.get("mqtts"),
            usual=MQTTS_PORT,
            taken=lambda port: port_taken(self._host, port),
        )
        local_port = kept.get("mqtt", MQTT_PORT)
        if local_port in (port, self._plain_text_port) or port_taken(_ANYWHERE, local_port):
            local_port = any_free_ports(_ANYWHERE, 1)
        return port or 0, local_port

    def broker_options(self) -> list[str]:
        """Issue the broker's certificate if needed, and return the command-line options that use it."""
        self._certify()
        return ["--identity", str(self._broker), "--passwords", str(self._ca / PASSWORDS)]

    def _certify(self) -> bool:
        """Reissue the broker's certificate if this machine's names changed. Return True if its main address changed."""
        from edgewater_server.ca.authority import checked_hosts
        from edgewater_server.ca.local_certificates import Folders
        from edgewater_server.ca.machine_addresses import machine_addresses, machine_names

        all_addresses = machine_addresses(6 if ":" in self._host else 4)[:10]
        addresses = all_addresses if client_host(self._host) != self._host else [self._host]
        configured = [host_and_port(self._settings.url)[0]] if self._settings.url else []
        hosts = checked_hosts([*configured, *addresses, *machine_names(), "localhost", "127.0.0.1", "::1"])
        previous_address, self._address = self._address, (configured or addresses or [_ANYWHERE])[0]
        folders = Folders(self._authority)
        if folders.hosts(self._broker) != hosts:
            folders.issue("service:mqtt", hosts, self._broker, "", int(time.time()))
        return previous_address != self._address

    # While it runs

    def open(self, stack: Stack, mqtt_port: int, saved_ports: Mapping[str, int]) -> dict[str, int]:
        """Start the CA's server, and return the ports to save for the next run."""
        port = self._ca_port(saved_ports)
        self._ports = {"mqtts": mqtt_port, "ca": port}
        command = edgewater_command(
            "ca",
            "serve",
            "--dir",
            self._ca,
            "--host",
            self._host,
            "--port",
            str(port),
            "--run-dir",
            stack.supervisor.run_dir,
            *self._configuration.options("ca", {"url": self._url()}),
        )
        stack.supervisor.start(Service("ca", command))
        stack.supervisor.wait_ready("ca", START_TIMEOUT_S)
        return self._ports

    def _ca_port(self, saved_ports: Mapping[str, int]) -> int:
        port = self._settings.port if self._configuration.says("ca", "port") else saved_ports.get("ca", 0)
        if port and (reason := port_taken(self._host, port)):
            raise StopError(
                f"port {port}, where other machines get certificates, is unavailable: {reason}; stop the program that "
                "uses it, or set port in section [ca]"
            )
        return port or (any_free_ports(self._host, 1) if port_taken(self._host, _CA_PORT) else _CA_PORT)

    def _url(self) -> str:
        return self._settings.url or f"https://{host_port(self._address, self._ports['ca'])}"

    def line(self) -> str:
        """Return the command that a user pastes on another machine, followed by its expiry time."""
        from edgewater_server.ca.join_token import LINE_LIFE_S, invitation

        self._authority.store.keep(
            url=self._url(),
            mqtt=host_port(self._address, self._ports["mqtts"]),
            plain_text_port=self._plain_text_port,
            mapped=self._configuration.mappings,
        )
        now_s = int(time.time())
        return f"{invitation(self._authority, LINE_LIFE_S, now_s)}\n          (until {moment(now_s + LINE_LIFE_S)})"

    def moved(self) -> bool:
        """Update the broker's certificate if needed, and return True if this machine's address has changed."""
        if time.monotonic() < self._look_at_s:
            return False
        self._look_at_s = time.monotonic() + LOOK_S
        return self._certify()
