"""The messages between a cluster's further host and the CA.

    POST /host/join   JoinRequest. The token's secret identifies the caller. It returns a JoinGrant.
    POST /host/sync   SyncRequest. The host's certificate identifies the caller. It returns a SyncResponse.

A host never states a name or an address for a certificate. The CA takes them from what `edgewater enroll` was given.
Unknown fields are ignored, because hosts are upgraded one at a time.
"""

import hashlib
from collections.abc import Iterable
from typing import Annotated

import msgspec

from edgewater.errors import StopError
from edgewater.tls.certificate_names import GATEWAY_SERVICE, MQTT_SERVICE
from stream_jobs.cluster.hosts import Host

JOIN_PATH = "/host/join"
SYNC_PATH = "/host/sync"
SYNC_BYTES_MAX = 128 * 1024
"""A request has the broker's certificate, which can name many addresses. Other requests have REQUEST_BYTES_MAX."""
BRIDGE_SERVICE = "service:bridge"
HOST_SERVICES = (MQTT_SERVICE, BRIDGE_SERVICE, GATEWAY_SERVICE)
"""The only services for which a further host gets certificates."""
MACHINES = "enrolled-machines"
"""The file beside a further host's passwords that names the devices with certificates, one on each line."""
HOST_LIST = "hosts"
"""The key of `hash_hosts()` among a request's digests."""

_Port = Annotated[int, msgspec.Meta(ge=1, le=65_535)]


class HostRetiredError(StopError):
    """The host's certificate was revoked. The CA answers with status 410."""


class JoinRequest(msgspec.Struct):
    secret: bytes
    request: str
    """The signing request for the host's own key."""
    broker_port: _Port
    lake: tuple[str, str]
    """The id of the host's lake, and its URL."""
    earlier_name: str = ""
    """The name under which the host's data folder has joined before."""


class JoinGrant(msgspec.Struct):
    name: str
    certificate: str
    authorities: str
    revoked: str


class ServiceKey(msgspec.Struct):
    """The signing request for a service's key, and the certificate that it has, if any."""

    request: str
    certificate: str = ""


class SyncRequest(msgspec.Struct):
    broker_port: _Port
    digests: dict[str, str]
    """What the host has stored: `hash_text()` by the name of each file."""
    services: dict[str, ServiceKey]


class SyncResponse(msgspec.Struct):
    hosts: tuple[Host, ...]
    files: dict[str, str]
    """The content of each file whose digest differs."""
    host_certificate: str
    """The host's renewed certificate, or ""."""
    certificates: dict[str, str]
    """The certificates of the services that have none or an older one."""
    revoked_services: tuple[str, ...]
    """The services that need a new key."""


def hash_text(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def hash_hosts(hosts: Iterable[Host]) -> str:
    """Return a digest of the names and addresses. It leaves out `is_up_to_date`, which is derived from it."""
    return hash_text("".join(f"{host.name} {host.broker}\n" for host in hosts))
