"""Choose the addresses and ports on which `edgewater up` listens for MQTT and for HTTP functions."""

from edgewater.errors import StopError, quote_value
from edgewater.protocol.mqtt_url import MQTT_PORT, MQTTS_PORT
from edgewater.system.processes.container import is_container
from edgewater_server.brokers.mqtt_broker.settings import MqttSettings
from edgewater_server.stack_files.configuration import StackConfig
from edgewater_server.stack_files.data_directory import SavedPorts, check_port, choose_port

from .port_reservations import PortReservations

ALL_INTERFACES = "0.0.0.0"  # noqa: S104 - only the ports with TLS listen there
_LOOPBACK = "127.0.0.1"
_DEFAULT_PORTS = {"mqtt": MQTT_PORT, "http": 8080}


def choose_host(requested: str, configuration: StackConfig, mqtt_host: str) -> str:
    """Return the address for MQTT and the console. `requested` is the option `--host`, and `mqtt_host` the setting."""
    if requested:
        return check_host("--host", requested)
    if is_container() and not configuration.is_set("mqtt", "host"):
        return ALL_INTERFACES  # A published port cannot reach the container's loopback.
    return check_host("[mqtt] host", mqtt_host)


def choose_http_host(configuration: StackConfig) -> str:
    """Return the address for HTTP functions. They have no authentication, so only their own setting opens them."""
    return check_host("[agent] http_host", configuration.get_value("agent", "http_host") or _LOOPBACK)


def check_host(origin: str, address: str) -> str:
    """Return `address`, or raise StopError with the option or setting `origin` if nothing can listen there."""
    if reason := check_port(address, 0):
        raise StopError(f"cannot listen at {origin} {quote_value(address)}: {reason}; use an address of this machine")
    return address


def get_requested_port(option: int | None, configuration: StackConfig) -> int | None:
    """Return the broker's port from `--mqtt-port` or the settings, or None if neither has one."""
    if option is None and configuration.is_set("mqtt", "port"):
        return int(configuration.get_value("mqtt", "port"))
    return option


class PortChooser:
    """Reserves the requested port, or else that of the last run, or else the default one."""

    def __init__(self, reservations: PortReservations) -> None:
        self._reservations = reservations
        self.conflicts: dict[str, str] = {}
        """Maps "mqtt" or "http" to the reason why its default port is not used."""

    def choose(self, protocol: str, host: str, requested: int | None, saved: int | None) -> int:
        """Return the port for "mqtt" or "http", or 0 for any free port."""
        default = _DEFAULT_PORTS[protocol]
        chosen = choose_port(
            protocol,
            wanted=requested,
            kept=saved,
            usual=default,
            taken=lambda port: self._reservations.reserve_or_explain(host, port),
        )
        if chosen is None and requested is None:
            self.conflicts[protocol] = f"port {default} is {self._reservations.get_conflict(host, default)}"
        return chosen or 0

    def choose_tls(
        self, host: str, settings: MqttSettings, requested: int | None, saved_ports: SavedPorts
    ) -> tuple[int, int]:
        """Return the broker's TLS port for other machines (0 for any free port) and its port for local programs."""
        ports = self._reservations
        port = choose_port(
            "mqtt",
            wanted=requested,
            kept=saved_ports.mqtts,
            usual=MQTTS_PORT,
            taken=lambda port: ports.reserve_or_explain(host, port),
        )
        local_port = settings.local_port or saved_ports.mqtt or MQTT_PORT
        if local_port in (port, settings.plain_text_port) or not ports.reserve(_LOOPBACK, local_port):
            local_port = ports.reserve_random(_LOOPBACK)
        return port or 0, local_port
