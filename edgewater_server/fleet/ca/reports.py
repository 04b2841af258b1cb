"""Build the output of `edgewater ca list` and `edgewater ca rotate`."""

from typing import Any

from edgewater.system.clock import format_utc_minute
from edgewater.text.tables import align_columns
from edgewater.tls.certificate_names import is_host

from .authority import ANY_DEVICE, CertificateAuthority
from .host_list import list_hosts
from .rotation import RotationStep, next_step
from .sensor_passwords import PASSWORDS, read_sensors

ROTATION_MESSAGES = {
    RotationStep.ANNOUNCE: "there is a second CA; everybody learns to trust both, certificates come from the first.\n"
    "Reload servers whose folders have no --reload command. Next, in a day: edgewater ca rotate",
    RotationStep.SWITCH: "certificates come from the second CA now; everybody gets a new one within a day.\n"
    "Then, to drop the first: edgewater ca rotate",
    RotationStep.DROP: "the first CA is dropped; reload servers whose folders have no --reload command",
}
_EXPIRY_WARNING_S = 90 * 24 * 3600


def describe_ca(authority: CertificateAuthority, now_s: int) -> dict[str, Any]:
    """Return the CAs, active and expired certificates, password users, hosts and unused tokens, with Unix times."""
    signing = authority.store.setting("signing")
    trusted = authority.trusted
    active = authority.active_certificates(now_s)
    active_names = {certificate.name for certificate in active}
    absent = {certificate.name: certificate for certificate in authority.store.absent_devices(now_s)}
    hosts = dict(authority.store.execute("SELECT serial, host FROM certificates WHERE host != ''"))
    return {
        "authorities": [
            {"number": number, "until": until_s, "issues": number == signing}
            for number, until_s in authority.store.execute("SELECT number, until_s FROM authorities ORDER BY number")
        ],
        "next_rotation_step": next_step(trusted, signing).value,
        "certificates": [
            {
                "name": certificate.name,
                "until": certificate.until_s,
                "authority": certificate.authority,
                "knows_authority": certificate.learned,
                **({"host": hosts[certificate.serial]} if certificate.serial in hosts else {}),
            }
            for certificate in active
        ],
        "expired": [
            {"name": name, "until": absent[name].until_s, "authority": absent[name].authority}
            for name in sorted(absent.keys() - active_names)
        ],
        "passwords": sorted(read_sensors(authority.directory / PASSWORDS)),
        "hosts": [
            {"name": host.name, "broker": host.broker, "joined": host.joined_s, "up_to_date": host.is_up_to_date}
            for host in list_hosts(authority)
        ],
        "tokens": [
            {"name": name, "until": until_s}
            for name, until_s in authority.store.execute(
                "SELECT name, until_s FROM tokens WHERE key IS NULL AND until_s > ? ORDER BY name", now_s
            )
        ],
    }


def format_ca_description(document: dict[str, Any], now_s: float) -> str:
    """Format the result of `describe_ca` for a terminal."""
    lines = []
    for entry in document["authorities"]:
        role = "issues certificates" if entry["issues"] else "is trusted"
        expiry_hint = "; replace it: edgewater ca rotate" if entry["until"] < now_s + _EXPIRY_WARNING_S else ""
        lines.append(f"CA {entry['number']} {role}, until {format_utc_minute(entry['until'])}{expiry_hint}")
    rows = [("NAME", "UNTIL", "CA")]
    rows += [
        (_name_certificate(entry), format_utc_minute(entry["until"]), str(entry["authority"]))
        for entry in document["certificates"]
    ]
    rows += [
        (entry["name"], format_utc_minute(entry["until"]), f"{entry['authority']}, expired, may come back")
        for entry in document["expired"]
    ]
    rows += [
        (
            entry["name"],
            format_utc_minute(entry["until"]),
            "token, any device" if entry["name"] == ANY_DEVICE else "token, not used yet",
        )
        for entry in document["tokens"]
    ]
    rows += [(name, "", "password") for name in document["passwords"]]
    lines += ["", *align_columns(rows)]

    if document["hosts"]:
        rows = [("HOST", "BROKER", "REVOCATIONS AND PASSWORDS")]
        rows += [
            (host["name"], host["broker"], "up to date" if host["up_to_date"] else "not fetched yet")
            for host in document["hosts"]
        ]
        lines += ["", *align_columns(rows)]
    return "\n".join(lines) + "\n"


def _name_certificate(entry: dict[str, Any]) -> str:
    name: str = entry["name"]
    return f"{name} on {entry['host']}" if "host" in entry and not is_host(name) else name
