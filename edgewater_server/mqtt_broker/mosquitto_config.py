"""Mosquitto's configuration, generated: what Edgewater needs of this broker, with the reason beside each line.

Mosquitto is the MQTT broker to use in production, and above about 10,000 messages a second. With an `identity` it
speaks TLS with clients that show a certificate, and an acl_file (`mqtt_access.py`) says what each may publish and read.

**Delivery**: persistence is off on purpose. Mosquitto acknowledges a message before it saves it, whatever its settings,
so a device trims its spool on the bridge's acknowledged seq only and a broker's loss costs a re-send, never data.
**Bounds**: queued messages and bytes for each client, message size, connections and memory; at a queue's limit
Mosquitto drops that client's messages, which the acknowledgement protocol sends again.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from edgewater.errors import SettingsError
from edgewater.limits import BATCH_BYTES_MAX, HEADER_BYTES_MAX, MIB
from edgewater.protocol.mqtt_url import MQTT_PORT, MQTTS_PORT
from edgewater.settings.loading import setting
from edgewater.system.listen_addresses import is_loopback
from edgewater.tls.identity import AUTHORITIES, CERTIFICATE, KEY, REVOKED

__all__ = ["MosquittoSettings", "mosquitto_configuration"]

_PORTS = ("port", "local_port", "passwords_port", "plain_text_port")
_NOBODY = "/dev/null"
"""As a password_file: without one, Mosquitto believes any client whatever it calls itself."""

_PACKET_FRAME_BYTES = 4096
"""Room for MQTT's own header and a topic."""


@dataclass(frozen=True, kw_only=True)
class MosquittoSettings:
    """What differs from one Mosquitto to the next."""

    host: str = setting("127.0.0.1", help="address to listen on")
    port: int = setting(MQTT_PORT, help="port to listen on", minimum=1, maximum=65535)
    identity: str = setting(
        "", help="folder with the broker's key and certificates: TLS, for clients with a certificate, ruled by acl_file"
    )
    local_port: int = setting(
        0, help="with identity: a second port, in plain text and at 127.0.0.1 only (0: none)", minimum=0, maximum=65535
    )
    passwords: str = setting(
        "", help="file of `edgewater enroll NAME --password`, for `edgewater mqtt acl` and `edgewater mqtt passwords`"
    )
    passwords_port: int = setting(
        0,
        help="with identity and password_file: a further port with TLS, for devices with a password (0: none)",
        minimum=0,
        maximum=65535,
    )
    plain_text_port: int = setting(
        0,
        help="the same without TLS, where everybody on the network can read passwords and data (0: none)",
        minimum=0,
        maximum=65535,
    )
    allow_anonymous: bool = setting(True, help="accept clients without a name; only on a loopback address")
    password_file: str = setting("", help="names and passwords, of `edgewater mqtt passwords` or mosquitto_passwd")
    acl_file: str = setting(
        "", help="who may publish and read what; printed by `edgewater mqtt acl` (identity: its `acl`)"
    )
    grants: str = setting("", help="for `edgewater mqtt acl`: further rules, as in '%u read plant/%u/set; x write y/#'")
    cert_file: str = setting("", help="TLS: the broker's certificate (PEM); with it only TLS is spoken on this port")
    key_file: str = setting("", help="TLS: the key of cert_file (PEM)")
    ca_file: str = setting("", help="TLS: CA whose client certificates are accepted (PEM)")
    require_certificate: bool = setting(
        False, help="TLS: refuse clients without a certificate of ca_file; its common name is the client's user name"
    )
    user: str = setting("", help="system user to run as when started as root (empty: mosquitto's own choice)")
    retained_messages: bool = setting(
        True,
        help="take retained messages; third-party devices need them, and any device could fill the memory with them",
    )
    connections_max: int = setting(10_000, help="connections at once", minimum=1, maximum=1_000_000)
    queue_messages_max: int = setting(
        20_000, help="QoS 1 messages waiting for one client", minimum=1, was=("queued_messages_max",)
    )
    queue_bytes_max: int = setting(
        64 * MIB, help="bytes waiting for one client", minimum=MIB, was=("queued_bytes_max",)
    )
    memory_bytes_max: int = setting(1024 * MIB, help="memory of the whole broker", minimum=16 * MIB)
    in_flight_max: int = setting(1000, help="QoS 1 messages sent to one client and not yet acknowledged", minimum=1)


def _checked(settings: MosquittoSettings) -> None:
    """SettingsError for settings that would let everybody in, or nobody."""
    if _password_ports(settings) and not (settings.identity and settings.password_file):
        raise SettingsError(
            "passwords_port and plain_text_port need identity, and a password_file, which `edgewater mqtt passwords` "
            "prints"
        )
    if settings.identity:
        _checked_identity(settings)
        return
    if settings.local_port:
        raise SettingsError("local_port is a second port beside one with TLS; add identity, or use port for this one")
    if settings.allow_anonymous and not is_loopback(settings.host):
        raise SettingsError(
            f"allow_anonymous with host {settings.host} would let every machine publish; listen on 127.0.0.1, or give "
            "identity, or set allow_anonymous to false and add a password_file or certificates"
        )
    if not settings.cert_file and not is_loopback(settings.host):
        raise SettingsError(
            f"host {settings.host} without TLS would show names, passwords and data to the network; give identity, or "
            "cert_file and key_file, or listen on 127.0.0.1"
        )
    if not settings.allow_anonymous and not (settings.password_file or settings.require_certificate):
        raise SettingsError(
            "allow_anonymous is false and nobody has a name: add a password_file (mosquitto_passwd makes it), or "
            "cert_file, key_file, ca_file and require_certificate"
        )
    if bool(settings.cert_file) != bool(settings.key_file):
        raise SettingsError("cert_file and key_file go together; give both, or none for a port without TLS")
    if (settings.ca_file or settings.require_certificate) and not settings.cert_file:
        raise SettingsError("ca_file and require_certificate need TLS; add cert_file and key_file")
    if settings.require_certificate and not settings.ca_file:
        raise SettingsError("require_certificate needs ca_file, the CA that signs the clients' certificates")


def _checked_identity(settings: MosquittoSettings) -> None:
    """SettingsError for an identity that lacks a file, or has its files named a second time."""
    twice = [name for name in ("cert_file", "key_file", "ca_file") if getattr(settings, name)]
    if twice:
        raise SettingsError(f"identity and {twice[0]} both name the broker's certificates; leave out {twice[0]}")
    ports = [settings.port, *filter(None, [settings.local_port, *_password_ports(settings)])]
    twice_used = next((port for port in ports if ports.count(port) > 1), None)
    if twice_used:
        names = [name for name in _PORTS if getattr(settings, name) == twice_used]
        raise SettingsError(
            f"{names[0]} and {names[1]} are both {twice_used}; the usual ones are {MQTTS_PORT} and {MQTT_PORT}"
        )
    for name in (KEY, CERTIFICATE, AUTHORITIES):
        if not (Path(settings.identity) / name).is_file():
            raise SettingsError(f"identity {settings.identity} has no {name}; `edgewater agent enroll` makes it")
    if not Path(_acl_file(settings)).is_file():
        raise SettingsError(
            f"acl_file {_acl_file(settings)} does not exist, and without it every device could write as any other; "
            f"make it: edgewater mqtt acl > {_acl_file(settings)}"
        )


def _password_ports(settings: MosquittoSettings) -> list[int]:
    return [port for port in (settings.passwords_port, settings.plain_text_port) if port]


def _acl_file(settings: MosquittoSettings) -> str:
    if settings.acl_file or not settings.identity:
        return settings.acl_file
    return str(Path(settings.identity).absolute() / "acl")


def _access(settings: MosquittoSettings, *, with_password: bool = False) -> list[str]:
    """Who comes in, and how."""
    lines = [f"allow_anonymous {str(settings.allow_anonymous and not with_password).lower()}"]
    acl_file = _acl_file(settings)
    # Where devices have a port for passwords, the others know nobody by one.
    known = settings.password_file if with_password or not _password_ports(settings) else ""
    if known or acl_file:
        lines.append(f"password_file {known or _NOBODY}")
    if acl_file:
        lines.append(f"acl_file {acl_file}")
    return lines


def _tls(settings: MosquittoSettings, *, with_password: bool = False) -> list[str]:
    """How connections are secured, with a certificate on both sides or only on ours."""
    files = {"certfile": settings.cert_file, "keyfile": settings.key_file, "cafile": settings.ca_file}
    if settings.identity:
        folder = Path(settings.identity).absolute()
        named = {"certfile": CERTIFICATE, "keyfile": KEY, "cafile": AUTHORITIES, "crlfile": REVOKED}
        # Of these only the list of revoked certificates may be missing.
        files = {option: str(folder / name) for option, name in named.items() if (folder / name).exists()}
    if with_password:
        files = {option: file for option, file in files.items() if option in ("certfile", "keyfile")}
    lines = [f"{option} {file}" for option, file in files.items() if file]
    if lines:
        lines.append("tls_version tlsv1.2")
    if (settings.require_certificate or settings.identity) and not with_password:
        lines += ["require_certificate true", "use_identity_as_username true"]
    return lines


def mosquitto_configuration(settings: MosquittoSettings) -> str:
    """The text of a `mosquitto.conf` for Mosquitto 2.0.

    Raises SettingsError when clients without a name would be accepted from other machines, or nobody at all, for TLS
    settings that lack their other half, and for an identity without its files or its acl_file.
    """
    _checked(settings)
    each = bool(_password_ports(settings))
    packet_bytes_max = BATCH_BYTES_MAX + HEADER_BYTES_MAX + _PACKET_FRAME_BYTES
    lines = [
        "# Generated by Edgewater (edgewater_server/mqtt_broker/mosquitto_config.py).",
        *(["per_listener_settings true"] if each else _access(settings)),
        "# Without it a QoS 1 message waits up to 44 ms behind its sender's own acknowledgement (Nagle, delayed ACK).",
        "set_tcp_nodelay true",
        "# PUBACK leaves before the save in any case; devices keep what the bridge has not made durable.",
        "persistence false",
        "# Both bounds hold for each client; what is over them is dropped and sent again by its device.",
        f"max_queued_messages {settings.queue_messages_max}",
        f"max_queued_bytes {settings.queue_bytes_max}",
        f"max_inflight_messages {settings.in_flight_max}",
        f"memory_limit {settings.memory_bytes_max}",
        f"max_packet_size {packet_bytes_max}",
        f"retain_available {str(settings.retained_messages).lower()}",
        "log_dest stderr",
        "log_type error",
        "log_type warning",
        "connection_messages false",
    ]
    if settings.user:
        lines.append(f"user {settings.user}")
    ours = _access(settings) if each else []

    def listener(port: int, host: str, more: list[str]) -> list[str]:
        return [f"listener {port} {host}", f"max_connections {settings.connections_max}", *more]

    lines += listener(settings.port, settings.host, [*_tls(settings), *ours])
    if settings.local_port:
        lines.append("# For programs of this machine: without a certificate, and so without a device's rights.")
        lines += listener(settings.local_port, "127.0.0.1", ours)
    known = _access(settings, with_password=True)
    if settings.passwords_port:
        lines.append("# For small devices: a password instead of a certificate.")
        lines += listener(settings.passwords_port, settings.host, [*_tls(settings, with_password=True), *known])
    if settings.plain_text_port:
        lines.append("# The same in plain text: whoever is on the network can read it.")
        lines += listener(settings.plain_text_port, settings.host, known)
    return "\n".join(lines) + "\n"
