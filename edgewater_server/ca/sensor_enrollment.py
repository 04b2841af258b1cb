"""`edgewater enroll NAME --password`: a user for a small device, and what a person types into it."""

from __future__ import annotations

from pathlib import Path

from edgewater.errors import RejectError
from edgewater.protocol.mqtt_url import parse_mqtt_url
from edgewater.text.tables import aligned
from edgewater.tls.identity_files import AUTHORITIES

from .authority import Authority
from .rotation import in_use
from .sensor_passwords import PASSWORDS, add_sensor

__all__ = ["enrol_sensor"]


def enrol_sensor(authority: Authority, name: str, now_s: int) -> str:
    """Give it a password, in the place of a former one; the text to show, which is a secret. RejectError for a name
    that cannot be, or that a machine with a certificate has."""
    if in_use(authority.store.certificates(name), now_s) or name == authority.store.setting("own_device"):
        raise RejectError(f"{name} is the name of a machine with a certificate; give this device another one")
    password = add_sensor(authority.directory / PASSWORDS, name)
    rows = [*_broker(authority), ("user", name), ("password", password)]
    rows.append(("topic", f"{name} (Shelly, Tasmota, ESPHome), or sensors/{name}/temperature with a number"))
    return "\n".join(aligned(rows))


def _broker(authority: Authority) -> list[tuple[str, str]]:
    """Where it is, and how a device knows that it is the right one."""
    place, plain_port = authority.store.setting("mqtt"), authority.store.setting("plain_text_port")
    if not place:
        return [("host", "that of your broker, with its port for passwords")]
    broker = parse_mqtt_url(f"mqtts://{place}")
    rows = [("host", broker.host), ("port", f"{broker.port} with TLS")]
    if plain_port:
        rows.append(("or port", f"{plain_port} without TLS: everybody on the network can read it"))
    for (folder,) in authority.store.rows("SELECT path FROM folders WHERE name = 'service:mqtt' LIMIT 1"):
        file, here = Path(folder) / AUTHORITIES, Path.cwd()
        shown = file.relative_to(here) if file.is_relative_to(here) else file
        rows.append(("authority", f"{shown} (where the device checks the broker)"))
    return rows
