"""What `edgewater up` says once everything runs: where it is, and what to do next."""

from __future__ import annotations

import shlex
import socket
from collections.abc import Mapping, Sequence
from pathlib import Path

from edgewater.errors import redacted
from edgewater.protocol.mqtt_url import MqttAddress
from edgewater.system.listen_addresses import client_host, is_loopback
from edgewater_server.status.data_directory import DIRECTORY_DEFAULT

from .configuration import Configuration
from .stack import Addresses

__all__ = ["greeting"]

_QUERY = "SELECT name, count(*), avg(value) FROM readings GROUP BY name"


def greeting(
    directory: Path,
    addresses: Addresses,
    configuration: Configuration,
    *,
    seconds: float,
    mqtt_host: str,
    http_urls: Sequence[str],
    with_agent: bool,
    taken: Mapping[str, str],
    join: str = "",
    console: str = "",
    gateway: str = "",
) -> str:
    """The whole text; `taken` says why `mqtt` or `http` is not at its usual port, `join` brings other machines,
    `console` is its line."""
    at = "" if directory == DIRECTORY_DEFAULT else f" --dir {shlex.quote(str(directory))}"
    lake_at = f" --dir {shlex.quote(addresses.lake)}" if configuration.says("worker", "lake") else at
    lines = [f"Edgewater runs in {directory}, ready after {seconds:.1f} s.", ""]
    elsewhere = "" if join else _from_elsewhere(mqtt_host, addresses.mqtt_port)
    lines.append(f"  MQTT    {addresses.mqtt_url}{elsewhere}{_why(taken, 'mqtt')}")
    lines += [f"          {redacted(urls)}   (devices there are heard, too)" for urls in configuration.further_brokers]
    lines += [f"  HTTP    {url}{_why(taken, 'http')}" for url in http_urls]
    lines += [
        *([f"  calls   {gateway}/f/NAME/"] if gateway else ()),
        f"  log     {addresses.bootstrap_servers}   (for Kafka clients)",
        f"  lake    {addresses.lake}",
        *([f"  {console}"] if console else ()),
        "",
        f'  query   edgewater query{lake_at} "{_QUERY}"',
        f"  status  edgewater status{at}",
    ]
    if not with_agent:
        lines.append(f"  send    edgewater agent run --device NAME --mqtt {addresses.mqtt_url}")
    elif configuration.sends_elsewhere:
        urls = configuration.value("agent", "mqtt") or configuration.value("agent", "join").partition("#")[0]
        lines.append(f"  your functions send to {redacted(urls)}, as the settings say")
    if join:
        lines.append(f"  join    {join}")
    return "\n".join([*lines, "", "Ctrl-C ends"])


def _why(taken: Mapping[str, str], what: str) -> str:
    return f"   ({taken[what]})" if what in taken else ""


def _from_elsewhere(mqtt_host: str, port: int) -> str:
    """What other machines write instead, where the broker listens for them, with a certificate."""
    if is_loopback(mqtt_host):
        return ""
    host = mqtt_host if client_host(mqtt_host) == mqtt_host else socket.gethostname()
    return f"   (other machines: {MqttAddress(host, port, tls=True)})"
