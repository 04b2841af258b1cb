"""Give devices another address than the server's own, such as that of a router which forwards its ports."""

import ipaddress
import ssl

from edgewater.errors import SettingsError
from edgewater.protocol.mqtt_url import MqttAddress, parse_mqtt_url
from edgewater.system.network.listen_addresses import format_host_port
from edgewater.tls.certificate_names import MQTT_SERVICE
from edgewater.tls.enrollment_messages import parse_ca_url
from edgewater.tls.join_token import JoinToken

from .database import CaDatabase
from .subject_names import check_host
from .x509 import parse_certificate

_PRIVATE_DOMAINS = (".local", ".lan", ".internal", ".home.arpa")


def find_broker(store: CaDatabase, url: str = "", port: int = 0) -> MqttAddress:
    """Return the broker for devices that reach the CA at `url`. The defaults are the recorded URL and port.

    Raise SettingsError if no broker is known, or if devices would reject its certificate at that host.
    """
    ca_url = url or store.setting("url")
    recorded = parse_mqtt_url(f"mqtts://{store.setting('mqtt')}") if store.setting("mqtt") else None
    if recorded is not None:
        port = port or recorded.port
    if not ca_url or not port:
        raise SettingsError(
            "no broker for other machines runs beside this CA; `edgewater up --host 0.0.0.0` starts one and prints the "
            "line, and `edgewater ca serve --mqtt-port` names your own. For a single device's token: "
            "edgewater enroll NAME"
        )

    host, _ = parse_ca_url(ca_url)
    if recorded is not None and ca_url == store.setting("url"):
        host = recorded.host
    else:
        _check_broker_certificate(store, check_host(host))
    return parse_mqtt_url(f"mqtts://{format_host_port(host, port)}")


def _check_broker_certificate(store: CaDatabase, host: str) -> None:
    # Only `up` records this setting, and it adds each given host to its broker's certificate.
    if store.setting("own_device") is not None:
        return

    hosts: list[str] = []
    for record in store.certificates(MQTT_SERVICE):
        if record.revoked_s is None and not record.replaced:
            hosts += parse_certificate(ssl.PEM_cert_to_DER_cert(store.pem(record.serial))).hosts

    if hosts and host not in hosts:
        raise SettingsError(
            f"the broker's certificate does not name {host}, the host of --url; issue {MQTT_SERVICE} again with its "
            f"present hosts and --host {host}"
        )


def describe_private_address(join_token: JoinToken) -> list[str]:
    """Return lines that say how devices outside the server's network can join, or none if its address is public."""
    host, ca_port = parse_ca_url(join_token.token.url)
    if not _is_private(host):
        return []

    ports = f"{ca_port} and {join_token.broker.port}"
    return [
        f"{host} is a private address. For devices elsewhere, forward the ports {ports}, and set the public ones",
        'in section [ca]: url = "https://HOST:PORT" and mqtt_port. `edgewater enroll` has --url and --mqtt-port.',
    ]


def _is_private(host: str) -> bool:
    try:
        return not ipaddress.ip_address(host).is_global
    except ValueError:
        return "." not in host or host.endswith(_PRIVATE_DOMAINS)
