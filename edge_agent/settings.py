"""The agent's settings, section `agent`, declared once (see `edgewater/settings/loading.py`).

**Bounds**: each number has its own below; relations between them are checked by `checked`.
"""

from __future__ import annotations

import socket
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from edge_agent.spool.sessions import PRIORITIES
from edgewater import limits
from edgewater.errors import RejectError, SettingsError, quoted
from edgewater.protocol.load_balancing import STRATEGIES
from edgewater.protocol.mqtt_url import MQTT_URL_DEFAULT, parse_mqtt_endpoints, parse_mqtt_url
from edgewater.protocol.names import check_device, check_stream, device_name
from edgewater.settings.loading import setting
from edgewater.system.listen_addresses import is_loopback
from edgewater.tls.identity import holder_of

from .spool.overflow import POLICIES

__all__ = ["AgentSettings", "checked", "default_device", "device_of", "parse_priorities", "takes_calls"]

PRIORITY_DEFAULT = 1


@dataclass(frozen=True, kw_only=True)
class AgentSettings:
    """One agent on one device."""

    device: str = setting("", help="name of this device; empty: the identity's, or the host's name")
    mqtt: str = setting(
        MQTT_URL_DEFAULT,
        help="brokers, mqtt://[user:password@]host:port[;weight=N], separated by commas",
        was=("mqtt_urls",),
    )
    join: str = setting(
        "",
        help="HOST:PORT#TOKEN as `edgewater up --host 0.0.0.0` prints it, instead of mqtt and identity",
    )
    identity: str = setting(
        "",
        help="folder with this device's key and certificate for mqtts, made by `edgewater agent enroll`; empty: none",
    )
    balancing: str = setting("round-robin", help="how to choose among several brokers", choices=STRATEGIES)
    broker_return_s: float = setting(
        120.0,
        help="go back to a broker that failed within so long after it works again; 0: stay where it is",
        minimum=0,
        maximum=86_400,
    )
    mqtt_version: str = setting("3.1.1", help="MQTT protocol version", choices=("3.1.1", "5"))
    dir: Path = setting(Path("edgewater-agent"), help="folder of the spool, one for each agent")
    run_dir: str = setting("", help="folder for the status file; empty: none is written")
    functions: str = setting("", help="built-in functions to run, separated by commas (host); without files: host")
    spool_bytes_max: int = setting(
        256 * limits.MIB, help="what the spool may hold", minimum=8 * limits.MIB, maximum=1 << 50
    )
    spool_policy: str = setting(
        "reject", help="what to do when the spool is full; reject lets functions wait", choices=POLICIES
    )
    stream_priorities: str = setting(
        "", help=f"stream=0 (most important) to {PRIORITIES - 1}, separated by commas; others have {PRIORITY_DEFAULT}"
    )
    compress: bool = setting(True, help="compress batches (zlib), about half the bytes for 0.15 ms a batch of 1000")
    ledger: bool = setting(False, help="keep a copy of every accepted batch for checkers; grows without bound")
    clock_wait_s: float = setting(
        60.0,
        help="rows of a device whose clock is not set wait so long for that once a bridge answers, then go out "
        "marked; 0: take the clock as it is",
        minimum=0,
        maximum=86_400,
    )
    unacked_bytes_max: int = setting(
        limits.UNACKED_BYTES_MAX_DEFAULT,
        help="bytes under way and not yet acknowledged",
        minimum=2 * limits.BATCH_BYTES_MAX,
        maximum=1 << 30,
    )
    stall_s: float = setting(2.0, help="ask the bridge after so long without progress", minimum=0.1, maximum=60)
    flush_interval_s: float = setting(0.2, help="a batch waits at most so long for more rows", minimum=0, maximum=60)
    spool_commit_interval_s: float = setting(
        1.0,
        help="write to the spool's disk at most so often, unless a function would have to wait; what waits for it is "
        "not accepted yet (flash: 10 s)",
        minimum=0,
        maximum=60,
    )
    batch_rows: int = setting(1000, help="a batch of single rows has at most so many", minimum=1, maximum=16_384)
    http_host: str = setting("127.0.0.1", help="address at which WSGI functions are served; there is no authentication")
    http_port: int = setting(
        8080,
        help="port of the first WSGI function, the next ones have the following; 0: any free",
        minimum=0,
        maximum=65_535,
    )
    http_body_bytes_max: int = setting(
        limits.MIB, help="a request's body to a WSGI function has at most so many", minimum=0, maximum=64 * limits.MIB
    )
    http_connections_max: int = setting(
        100, help="connections at once to a WSGI function; further ones wait", minimum=1, maximum=10_000
    )
    calls: str = setting(
        "auto",
        help="whether a gateway may call functions and read the log; auto: where each broker is on this "
        "machine or reached with identity",
        choices=("auto", "on", "off"),
    )
    weight: float = setting(1.0, help="this device's share of calls, for weighted and hash", minimum=0, maximum=1000)
    drain_timeout_s: float = setting(
        0.0, help="on SIGTERM: keep sending for so long; exit status 3 when batches remain", minimum=0, maximum=86_400
    )


def takes_calls(settings: AgentSettings) -> bool:
    """Not unasked through a broker at which anybody might speak as a gateway."""
    brokers = [parse_mqtt_url(one.url) for one in parse_mqtt_endpoints(settings.mqtt, "mqtt")]
    trusted = all(is_loopback(broker.host) or (broker.tls and settings.identity) for broker in brokers)
    return trusted if settings.calls == "auto" else settings.calls == "on"


def default_device() -> str:
    """The name of this host's device, where none is set."""
    return device_name(socket.gethostname())


def device_of(settings: AgentSettings) -> str:
    """The device's name; SettingsError when its certificate has another one."""
    if not settings.identity:
        return settings.device or default_device()
    name = holder_of(Path(settings.identity)).name
    if settings.device and settings.device != name:
        raise SettingsError(
            f"device is {quoted(settings.device)}, and the identity in {settings.identity} is that of {quoted(name)}; "
            "leave device empty, or enroll under its name"
        )
    return name


def parse_priorities(text: str) -> dict[str, int]:
    """`alarms=0,readings=2` as a mapping; SettingsError names what is wrong."""
    priorities = {}
    for part in filter(None, (piece.strip() for piece in text.split(","))):
        stream, _, number = part.partition("=")
        if not (number.isdecimal() and int(number) < PRIORITIES):
            raise SettingsError(f"stream_priorities has {quoted(part)}; write stream=0 to stream={PRIORITIES - 1}")
        try:
            priorities[check_stream(stream.strip())] = int(number)
        except RejectError as error:
            raise SettingsError(f"stream_priorities: {error}") from None
    return priorities


def checked(settings: AgentSettings) -> Mapping[str, int]:
    """The priorities of streams, after all relations between settings were checked; SettingsError otherwise."""
    urls = [endpoint.url for endpoint in parse_mqtt_endpoints(settings.mqtt, "mqtt")]
    if settings.identity and not all(parse_mqtt_url(url).tls for url in urls):
        raise SettingsError(
            f"mqtt is {quoted(settings.mqtt)}, which shows no identity; with the setting identity use mqtts://"
        )
    try:
        check_device(device_of(settings))
    except RejectError as error:
        raise SettingsError(f"device: {error}") from None
    if settings.spool_bytes_max < 2 * settings.unacked_bytes_max:
        raise SettingsError(
            f"spool_bytes_max is {settings.spool_bytes_max}, less than twice unacked_bytes_max "
            f"({settings.unacked_bytes_max}); raise it, or lower unacked_bytes_max"
        )
    return parse_priorities(settings.stream_priorities)
