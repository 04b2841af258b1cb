"""How other machines join a stack that `edgewater up --host` runs: a CA beside it, the broker's certificate, one line.

    DIR/ca      the CA, whose server is a part of the stack
    DIR/broker  the broker's key and certificate, for every address of this machine

The line has a token that is good for any number of machines until it ends (LINE_LIFE_S); each start prints a new one,
as `edgewater enroll` does. Programs of this machine go on without certificates, at a port of 127.0.0.1.

**Delivery**: all of it is made anew or found again at each start; a line that was used works on. **Bounds**: this
machine's addresses are looked at every LOOK_S.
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
    """Of a stack in `directory` whose broker listens at `host`; `device` is the one that it runs itself, or nothing."""

    def __init__(self, directory: Path, host: str, configuration: Configuration, device: str) -> None:
        """Make what is missing."""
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

    def choose(self, wanted: int | None, kept: Mapping[str, int]) -> tuple[int, int]:
        """(port of the broker for other machines, 0: any; its port for programs of this one)."""
        port = choose_port(
            "mqtt",
            wanted=wanted,
            kept=kept.get("mqtts"),
            usual=MQTTS_PORT,
            taken=lambda port: port_taken(self._host, port),
        )
        local = kept.get("mqtt", MQTT_PORT)
        if local in (port, self._plain_text_port) or port_taken(_ANYWHERE, local):
            local = any_free_ports(_ANYWHERE, 1)
        return port or 0, local

    def broker_options(self) -> list[str]:
        """How the broker is started."""
        self._certify()
        return ["--identity", str(self._broker), "--passwords", str(self._ca / PASSWORDS)]

    def _certify(self) -> bool:
        """Have the broker's certificate name this machine as it is reached now; whether its address is another one."""
        from edgewater_server.ca.authority import checked_hosts
        from edgewater_server.ca.local_certificates import Folders
        from edgewater_server.ca.machine_addresses import machine_addresses, machine_names

        everywhere = machine_addresses(6 if ":" in self._host else 4)[:10]
        found = everywhere if client_host(self._host) != self._host else [self._host]
        named = [host_and_port(self._settings.url)[0]] if self._settings.url else []
        hosts = checked_hosts([*named, *found, *machine_names(), "localhost", "127.0.0.1", "::1"])
        before, self._address = self._address, (named or found or [_ANYWHERE])[0]
        folders = Folders(self._authority)
        if folders.hosts(self._broker) != hosts:
            folders.issue("service:mqtt", hosts, self._broker, "", int(time.time()))
        return before != self._address

    # While it runs

    def open(self, stack: Stack, mqtt_port: int, kept: Mapping[str, int]) -> dict[str, int]:
        """Start the CA's server; the ports to keep."""
        port = self._ca_port(kept)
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

    def _ca_port(self, kept: Mapping[str, int]) -> int:
        port = self._settings.port if self._configuration.says("ca", "port") else kept.get("ca", 0)
        if port and (why := port_taken(self._host, port)):
            raise StopError(
                f"port {port}, where other machines get certificates, cannot be had: {why}; end what listens there, or "
                "set port in section [ca]"
            )
        return port or (any_free_ports(self._host, 1) if port_taken(self._host, _CA_PORT) else _CA_PORT)

    def _url(self) -> str:
        return self._settings.url or f"https://{host_port(self._address, self._ports['ca'])}"

    def line(self) -> str:
        """What a person pastes on another machine, and until when."""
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
        """Whether other machines reach this one under another address since the last call; its certificate names it."""
        if time.monotonic() < self._look_at_s:
            return False
        self._look_at_s = time.monotonic() + LOOK_S
        return self._certify()
