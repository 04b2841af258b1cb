"""Create a password user for a small device (`edgewater enroll NAME --password`) and list its connection details."""

from pathlib import Path

from edgewater.errors import RejectError
from edgewater.protocol.mqtt_url import parse_mqtt_url
from edgewater.text.tables import align_columns
from edgewater.tls.identity_files import AUTHORITIES

from .authority import CertificateAuthority
from .sensor_passwords import PASSWORDS, add_sensor


def enroll_sensor(authority: CertificateAuthority, name: str, now_s: int, address: str = "") -> str:
    """Give `name` a new password, replacing any earlier one, and return the text to print, which contains it.

    `address` is the broker's, if it differs from the recorded one.

    Raise RejectError if the name is invalid or belongs to a machine with a certificate.
    """
    if authority.has_certificate(name, now_s) or name == authority.store.setting("own_device"):
        raise RejectError(f"{name} is the name of a machine with a certificate; give this device another one")
    password = add_sensor(authority.directory / PASSWORDS, name)
    rows = [*_broker_details(authority, address), ("user", name), ("password", password)]
    rows.append(("topic", f"{name} (Shelly, Tasmota, ESPHome), or sensors/{name}/temperature with a number"))
    return "\n".join(align_columns(rows))


def _broker_details(authority: CertificateAuthority, address: str) -> list[tuple[str, str]]:
    """Return the table rows with the broker's address and the CA file with which a device verifies the broker."""
    address = address or authority.store.setting("mqtt")
    plain_port = authority.store.setting("plain_text_port")
    if not address:
        return [("host", "that of your broker, with its port for passwords")]
    broker = parse_mqtt_url(f"mqtts://{address}")
    rows = [("host", broker.host), ("port", f"{broker.port} with TLS")]
    if plain_port:
        rows.append(("or port", f"{plain_port} without TLS: everybody on the network can read it"))
    for (folder,) in authority.store.execute("SELECT path FROM folders WHERE name = 'service:mqtt' LIMIT 1"):
        file = Path(folder) / AUTHORITIES
        working_directory = Path.cwd()
        displayed_path = file.relative_to(working_directory) if file.is_relative_to(working_directory) else file
        rows.append(("authority", f"{displayed_path} (where the device checks the broker)"))
    return rows
