"""Generate a Mosquitto configuration for Edgewater, with comments that explain its settings.

Mosquitto is the recommended broker for production and for more than about 10,000 messages per second. With `identity`,
it requires client certificates over TLS, and an acl_file (see `acl.py`) defines what each client may publish and read.

Guarantees: Mosquitto always acknowledges a message before saving it, so agents trim their spools only on the bridge's
acknowledged seq, and lose nothing with their broker. Sensors have no spool, so persistence is on if there are mappings.
Their waiting messages then survive an orderly restart, and a crash takes the broker back to its last save. Agents and
the other services have clean sessions, which are not restored.

Limits: each client's queued messages and bytes, the message size, connections and memory are limited. When a client's
queue is full, Mosquitto drops its messages, and the acknowledgement protocol resends them. The saved
file is a copy of what is in memory, so the same limits bound it.
"""

import logging
import os
from dataclasses import dataclass
from pathlib import Path

from edgewater.errors import SettingsError
from edgewater.limits import MIB
from edgewater.protocol.mqtt_url import MQTT_PORT, MQTTS_PORT
from edgewater.settings.loading import setting
from edgewater.system.network.listen_addresses import is_loopback
from edgewater.tls.identity import AUTHORITIES, CERTIFICATE, KEY, REVOKED

from .settings import PACKET_BYTES_MAX

logger = logging.getLogger(__name__)

_PORTS = ("port", "local_port", "passwords_port", "plain_text_port")
_SYSTEM_USER = "mosquitto"
_SYSTEM_FOLDER = Path("/var/lib/mosquitto")
"""The folder that Debian's package creates for that user."""
_SAVE_INTERVAL_S = 30
"""Each save rewrites the whole file, while all clients wait."""


@dataclass(frozen=True, kw_only=True)
class MosquittoSettings:
    """The settings from which a Mosquitto configuration is generated."""

    host: str = setting("127.0.0.1", help="address to listen on")
    port: int = setting(MQTT_PORT, help="port to listen on", minimum=1, maximum=65535)
    identity: str = setting(
        "", help="folder with the broker's key and certificates; enables mutual TLS, with access set by acl_file"
    )
    local_port: int = setting(
        0, help="with identity: a second port, in plain text and at 127.0.0.1 only (0: none)", minimum=0, maximum=65535
    )
    passwords: str = setting(
        "", help="file written by `edgewater enroll NAME --password`; read by `edgewater mqtt acl` and `passwords`"
    )
    passwords_port: int = setting(
        0,
        help="with identity and password_file: a further port with TLS, for devices with a password (0: none)",
        minimum=0,
        maximum=65535,
    )
    plain_text_port: int = setting(
        0,
        help="like passwords_port but without TLS, so everybody on the network can read passwords and data (0: none)",
        minimum=0,
        maximum=65535,
    )
    allow_anonymous: bool = setting(True, help="accept anonymous clients; only on a loopback address")
    password_file: str = setting(
        "", help="user names and passwords, from `edgewater mqtt passwords` or mosquitto_passwd"
    )
    acl_file: str = setting(
        "",
        help="who may publish and read what; printed by `edgewater mqtt acl` (default: `acl` in the identity folder)",
    )
    grants: str = setting("", help="for `edgewater mqtt acl`: further rules, as in '%u read plant/%u/set; x write y/#'")
    cert_file: str = setting("", help="TLS: the broker's certificate (PEM); with it only TLS is spoken on this port")
    key_file: str = setting("", help="TLS: the key of cert_file (PEM)")
    ca_file: str = setting("", help="TLS: CA whose client certificates are accepted (PEM)")
    require_certificate: bool = setting(
        False, help="TLS: refuse clients without a certificate of ca_file; its common name is the client's user name"
    )
    user: str = setting("", help="system user to run as when started as root (empty: mosquitto's own choice)")
    persistence_dir: str = setting(
        "",
        help="with mappings: folder in which Mosquitto saves their waiting messages (default: /var/lib/mosquitto if it "
        "will run as the user mosquitto, otherwise the current folder)",
    )
    retained_messages: bool = setting(
        True,
        help="accept retained messages; third-party devices need them, and any device could fill the memory with them",
    )
    connections_max: int = setting(100_000, help="maximum connections at each port", minimum=1, maximum=1_000_000)
    queue_messages_max: int = setting(20_000, help="maximum QoS 1 messages queued per client", minimum=1)
    queue_bytes_max: int = setting(64 * MIB, help="maximum bytes queued per client", minimum=MIB)
    memory_bytes_max: int = setting(1024 * MIB, help="memory limit of the broker", minimum=16 * MIB)
    in_flight_max: int = setting(1000, help="QoS 1 messages sent to one client and not yet acknowledged", minimum=1)


def _validate_settings(settings: MosquittoSettings) -> None:
    """Raise SettingsError if the settings are incomplete, or would let everybody in or nobody."""
    if _password_ports(settings) and not (settings.identity and settings.password_file):
        raise SettingsError(
            "passwords_port and plain_text_port need identity, and a password_file, which `edgewater mqtt passwords` "
            "prints"
        )
    if settings.identity:
        _validate_identity_settings(settings)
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


def _validate_identity_settings(settings: MosquittoSettings) -> None:
    """Raise SettingsError if the identity lacks a file, or if a file or port is specified twice."""
    redundant = [name for name in ("cert_file", "key_file", "ca_file") if getattr(settings, name)]
    if redundant:
        raise SettingsError(
            f"identity and {redundant[0]} both name the broker's certificates; leave out {redundant[0]}"
        )
    ports = [settings.port, *filter(None, [settings.local_port, *_password_ports(settings)])]
    duplicate_port = next((port for port in ports if ports.count(port) > 1), None)
    if duplicate_port:
        names = [name for name in _PORTS if getattr(settings, name) == duplicate_port]
        raise SettingsError(
            f"{names[0]} and {names[1]} are both {duplicate_port}; the usual ones are {MQTTS_PORT} and {MQTT_PORT}"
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


def _needs_listener_settings(settings: MosquittoSettings) -> bool:
    """Return True if the local port and the ports for passwords need different rules for logging in.

    Nothing else may turn on `per_listener_settings`, because Mosquitto from 2.0.12 on then queues no messages for a
    disconnected client (its issue 2618). The port for certificates ignores passwords either way.
    """
    return bool(settings.local_port and _password_ports(settings))


def _choose_persistence_dir(settings: MosquittoSettings) -> Path:
    """Return the folder of the saved messages, assuming that whoever generates the file also starts Mosquitto."""
    if settings.persistence_dir:
        return Path(settings.persistence_dir).expanduser().absolute()
    # Started as root, Mosquitto becomes its own user, who cannot write in root's folders.
    if settings.user == _SYSTEM_USER or (not settings.user and os.geteuid() == 0):
        return _SYSTEM_FOLDER
    return Path.cwd()


def _persistence_lines(settings: MosquittoSettings, *, has_mappings: bool) -> list[str]:
    if not has_mappings:
        return [
            "# Agents keep each batch until the bridge has made it durable. Generate this again if you add a mapping.",
            "persistence false",
        ]
    return [
        "# Sensors do not resend, so the mappings' waiting messages are saved at each interval and at an orderly stop.",
        "persistence true",
        f"persistence_location {_choose_persistence_dir(settings)}/",
        "# The port in the name keeps two brokers from sharing a file.",
        f"persistence_file mosquitto-{settings.port}.db",
        f"autosave_interval {_SAVE_INTERVAL_S}",
    ]


def _needs_empty_password_file(settings: MosquittoSettings) -> bool:
    """Return True if a port asks for neither a certificate nor a password, although names have permissions.

    Without a password_file, Mosquitto would accept any user name that a client claims there.
    """
    if _needs_listener_settings(settings):
        return True
    has_open_port = bool(settings.local_port) or not (settings.identity or settings.require_certificate)
    return has_open_port and bool(_acl_file(settings)) and not settings.password_file


def create_empty_password_file(settings: MosquittoSettings) -> str:
    """Create an empty file beside the acl_file if the configuration needs one, and return its path.

    Return /dev/null if none is needed or it cannot be created. Mosquitto 2.0.11 accepts that, but 2.0.20 does not.
    """
    _validate_settings(settings)
    if not _needs_empty_password_file(settings):
        return os.devnull
    file = Path(_acl_file(settings)).absolute().with_name("no-passwords")
    try:
        if not file.is_file():
            file.touch(exist_ok=False)
    except OSError as error:
        logger.warning(
            "cannot create the empty file %s (%s), without which newer versions of Mosquitto do not start; create it, "
            "and run this command again",
            file,
            error.strerror,
        )
        return os.devnull
    return str(file)


def _authentication_lines(settings: MosquittoSettings, password_file: str, *, allow_anonymous: bool) -> list[str]:
    """Return the configuration lines for authentication and the ACL."""
    lines = [f"allow_anonymous {str(allow_anonymous).lower()}"]
    if password_file:
        lines.append(f"password_file {password_file}")
    if acl_file := _acl_file(settings):
        lines.append(f"acl_file {acl_file}")
    return lines


def _tls_lines(settings: MosquittoSettings, *, with_password: bool = False) -> list[str]:
    """Return the configuration lines for TLS. With `with_password`, only the broker presents a certificate."""
    files = {"certfile": settings.cert_file, "keyfile": settings.key_file, "cafile": settings.ca_file}
    if settings.identity:
        folder = Path(settings.identity).absolute()
        file_names = {"certfile": CERTIFICATE, "keyfile": KEY, "cafile": AUTHORITIES, "crlfile": REVOKED}
        # Only the revocation list can be missing here, because the others have been validated.
        files = {option: str(folder / name) for option, name in file_names.items() if (folder / name).exists()}
    if with_password:
        files = {option: file for option, file in files.items() if option in ("certfile", "keyfile")}
    lines = [f"{option} {file}" for option, file in files.items() if file]
    if lines:
        lines.append("tls_version tlsv1.2")
    if (settings.require_certificate or settings.identity) and not with_password:
        lines += ["require_certificate true", "use_identity_as_username true"]
    return lines


def list_mosquitto_notes(settings: MosquittoSettings, *, has_mappings: bool) -> list[str]:
    """Return what the operator must know about this configuration, because Mosquitto starts without a complaint."""
    notes = []
    if settings.identity and is_loopback(settings.host):
        notes.append(f"Mosquitto will listen only at {settings.host}; for other machines, add --host 0.0.0.0")
    if not has_mappings:
        if settings.persistence_dir:
            notes.append("persistence_dir is not used, because no mapping reads MQTT; name their file with --config")
        return notes

    notes.append(
        f"Mosquitto will save the mappings' waiting messages in {_choose_persistence_dir(settings)}; that folder must "
        "exist, and Mosquitto's user must be able to write there, or else choose another with --persistence-dir"
    )
    if _needs_listener_settings(settings):
        notes.append(
            "with both local_port and a port for passwords, Mosquitto 2.0.12 and later drop the sensors' messages "
            "while a mapping is disconnected; leave out local_port, and give local programs a password"
        )
    return notes


def render_mosquitto_config(
    settings: MosquittoSettings, *, has_mappings: bool = False, empty_file: str = os.devnull
) -> str:
    """Return the text of a `mosquitto.conf` for Mosquitto 2.0.

    `has_mappings` says that mappings read from MQTT, and `empty_file` comes from `create_empty_password_file()`.

    Raise SettingsError if the settings would accept anonymous clients from other machines or no clients at all, if the
    TLS settings are incomplete, or if the identity lacks its files or its acl_file.
    """
    _validate_settings(settings)
    password_file = empty_file if _needs_empty_password_file(settings) else settings.password_file
    access = _authentication_lines(settings, password_file, allow_anonymous=settings.allow_anonymous)
    password_access = _authentication_lines(settings, settings.password_file, allow_anonymous=False)
    if _needs_listener_settings(settings):
        global_access = ["per_listener_settings true"]
    else:
        global_access = password_access if _password_ports(settings) else access
        access, password_access = [], []

    lines = [
        "# Generated by Edgewater (edgewater_server/brokers/mqtt_broker/mosquitto_config.py).",
        *global_access,
        "# Without it a QoS 1 message waits up to 44 ms behind its sender's own acknowledgement (Nagle, delayed ACK).",
        "set_tcp_nodelay true",
        *_persistence_lines(settings, has_mappings=has_mappings),
        "# Both limits are per client. Messages over a limit are dropped; agents resend them, and sensors do not.",
        f"max_queued_messages {settings.queue_messages_max}",
        f"max_queued_bytes {settings.queue_bytes_max}",
        f"max_inflight_messages {settings.in_flight_max}",
        f"memory_limit {settings.memory_bytes_max}",
        f"max_packet_size {PACKET_BYTES_MAX}",
        f"retain_available {str(settings.retained_messages).lower()}",
        "log_dest stderr",
        "log_type error",
        "log_type warning",
        "connection_messages false",
        "# Each connection also needs an open file, and that limit is often 1,024 (ulimit -n, systemd's LimitNOFILE).",
    ]
    if settings.user:
        lines.append(f"user {settings.user}")

    def listener(port: int, host: str, options: list[str]) -> list[str]:
        return [f"listener {port} {host}", f"max_connections {settings.connections_max}", *options]

    lines += listener(settings.port, settings.host, [*_tls_lines(settings), *access])
    if settings.local_port:
        lines.append("# For local programs, which have no certificate and therefore no device's permissions.")
        lines += listener(settings.local_port, "127.0.0.1", access)
    if settings.passwords_port:
        lines.append("# For small devices: a password instead of a certificate.")
        lines += listener(
            settings.passwords_port, settings.host, [*_tls_lines(settings, with_password=True), *password_access]
        )
    if settings.plain_text_port:
        lines.append("# The same in plain text, which anyone on the network can read.")
        lines += listener(settings.plain_text_port, settings.host, password_access)
    return "\n".join(lines) + "\n"
