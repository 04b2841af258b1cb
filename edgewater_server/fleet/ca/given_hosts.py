"""Remember the addresses and host names that devices were given, so that the servers' certificates keep them.

A device keeps the address from its token for good. After a move, that address may reach the server through a second
interface, a forwarded port or DNS, so the server cannot tell from its own addresses whether it is still in use.

The list is a setting in the CA's database, which is part of every backup.

Limits: the GIVEN_HOSTS_MAX hosts that were given out last are kept.
"""

import json
import logging
import ssl

from edgewater.errors import EdgewaterError
from edgewater.tls.certificate_names import MQTT_SERVICE
from edgewater.tls.enrollment_messages import parse_ca_url

from .database import CaDatabase
from .subject_names import check_host
from .x509 import parse_certificate

GIVEN_HOSTS_MAX = 32

log = logging.getLogger("edgewater.ca")


def list_given_hosts(store: CaDatabase) -> list[str]:
    """Return the recorded hosts, the latest first."""
    hosts: list[str] = json.loads(store.setting("given_hosts") or "[]")
    return hosts


def record_given_host(store: CaDatabase, host: str = "") -> None:
    """Record the host of the CA's stored URL before that is replaced, and `host`, which is given out from now on."""
    recorded = list_given_hosts(store)
    candidates = [check_host(host)] if host else []
    if (url := store.setting("url")) and (url_host := _read_url_host(url)) not in recorded:
        candidates.append(url_host)
    candidates += recorded or _list_hosts_of_earlier_releases(store)

    hosts = [*dict.fromkeys(filter(None, candidates))]
    for dropped in hosts[GIVEN_HOSTS_MAX:]:
        log.warning(
            "the certificates no longer name %s, because %d addresses were given out since; devices that still use it "
            "must join again",
            dropped,
            GIVEN_HOSTS_MAX,
        )
    if hosts[:GIVEN_HOSTS_MAX] != recorded:
        store.set_settings(given_hosts=json.dumps(hosts[:GIVEN_HOSTS_MAX]))


def _read_url_host(url: str) -> str:
    try:
        return check_host(parse_ca_url(url)[0])
    except EdgewaterError:
        return ""  # A hostname may contain characters that a certificate cannot.


def _list_hosts_of_earlier_releases(store: CaDatabase) -> list[str]:
    """Return the first host of each of the broker's certificates, which is the one that `up` gave out at the time."""
    hosts: list[str] = []
    for record in reversed(store.certificates(MQTT_SERVICE)):
        certificate = parse_certificate(ssl.PEM_cert_to_DER_cert(store.pem(record.serial)))
        hosts += certificate.hosts[:1]
    return hosts
