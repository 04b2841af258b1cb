"""Fetch a further host's certificates and lists from the CA, and store them.

    DIR/cluster/host                the identity of `host:NAME`, with the CA's URL
    DIR/cluster/bridge, gateway     the identities with which these services reach the other hosts' brokers
    DIR/broker                      the broker's identity
    DIR/cluster/passwords           the sensors' password hashes
    DIR/cluster/enrolled-machines   the devices with certificates, under whose names a sensor must not store rows
    DIR/cluster/hosts.json          the hosts

Guarantees: keys never leave the host. A file is replaced atomically, and only if it has changed. Each request describes
the files as they are on disk, so a missing or damaged one is fetched again.
"""

import time
from contextlib import suppress
from pathlib import Path

import msgspec

from edgewater.errors import DecodeError, SettingsError, StopError
from edgewater.system.clock import format_utc_minute
from edgewater.tls.certificate_names import CA_SERVICE, GATEWAY_SERVICE, HOST_PREFIX, MQTT_SERVICE
from edgewater.tls.enrollment_messages import decode, parse_ca_url
from edgewater.tls.identity import client_context, read_certificate_info
from edgewater.tls.identity_files import (
    AUTHORITIES,
    CERTIFICATE,
    KEY,
    NEXT,
    RENEWAL,
    REVOKED,
    install_staged_identity,
    make_staging_folder,
    replace_file,
)
from edgewater_server.fleet.ca.host_messages import (
    BRIDGE_SERVICE,
    HOST_LIST,
    MACHINES,
    SYNC_PATH,
    ServiceKey,
    SyncRequest,
    SyncResponse,
    hash_hosts,
    hash_text,
)
from edgewater_server.fleet.ca.sensor_passwords import PASSWORDS
from stream_jobs.cluster.hosts import CLUSTER_FOLDER, HOSTS_FILE, Host, read_host_name

from .ca_client import ask_ca

HOST_FOLDER = Path(CLUSTER_FOLDER, "host")
BROKER_FOLDER = Path("broker")
PASSWORDS_FILE = Path(CLUSTER_FOLDER, PASSWORDS)
_SERVICE_FOLDERS = {
    MQTT_SERVICE: BROKER_FOLDER,
    BRIDGE_SERVICE: Path(CLUSTER_FOLDER, "bridge"),
    GATEWAY_SERVICE: Path(CLUSTER_FOLDER, "gateway"),
}
_SHARED_FILES = {
    REVOKED: HOST_FOLDER / REVOKED,
    AUTHORITIES: HOST_FOLDER / AUTHORITIES,
    MACHINES: Path(CLUSTER_FOLDER, MACHINES),
    PASSWORDS: PASSWORDS_FILE,
}
"""In the order of writing: a CA needs its revocation list, and a login needs the names that it may not use."""
_CERTIFICATE_CHARACTERS_MAX = 32 * 1024
_ROUNDS_MAX = 4
"""A revoked key takes the most requests: to learn of it, to get the new certificate, and to confirm that."""


def has_all_files(directory: Path) -> bool:
    """Return True if the host has all that its services need in order to start without the CA."""
    certificates = [folder / CERTIFICATE for folder in _SERVICE_FOLDERS.values()]
    return all((directory / path).exists() for path in (*certificates, *_SHARED_FILES.values(), HOSTS_FILE))


def fetch_host_files(directory: Path, broker_port: int) -> None:
    """Bring the files up to date, and tell the CA that they are.

    Raises:
        HostRetiredError: The host was retired.
        StopError: The user must fix something.
        RetryError: The CA cannot be reached.
        OSError: A file cannot be read or written.
    """
    identity = directory / HOST_FOLDER
    url = _check_identity(directory)
    for _ in range(_ROUNDS_MAX):
        request = _describe_files(directory, broker_port)
        response = ask_ca(client_context(identity, CA_SERVICE), url, SYNC_PATH, request, SyncResponse)
        if not _store_response(directory, response):
            return


def _check_identity(directory: Path) -> str:
    """Return the CA's URL. Raise StopError if the host's own identity is unusable, which only a new line repairs."""
    identity = directory / HOST_FOLDER
    url = read_text_or_empty(identity / RENEWAL).partition("\n")[0]
    try:
        client_context(identity)
        parse_ca_url(url)
        until_s = read_certificate_info(identity).until_s
    except SettingsError:
        problem = f"a file in {identity} is missing, unreadable or damaged"
    else:
        if time.time() < until_s:
            return url
        problem = f"by this machine's clock, this host's certificate expired on {format_utc_minute(until_s)}"

    name = HOST_PREFIX + read_host_name(directory)
    raise StopError(
        f"{problem}; to get a new certificate, run `edgewater ca revoke {name}` and `edgewater enroll {name} --host "
        "ADDRESS` on the first host, and give the line to `edgewater up --join` here"
    )


def read_text_or_empty(path: Path) -> str:
    try:
        return path.read_text("utf-8", "replace")
    except FileNotFoundError:
        return ""


def stage_key(folder: Path, *, replace: bool = False) -> str:
    """Return the signing request for the key that waits for a certificate in `folder`, generating one if needed."""
    from edgewater_server.fleet.ca.x509 import create_signing_request, generate_key

    path = make_staging_folder(folder) / KEY
    if not replace:
        with suppress(DecodeError):
            return create_signing_request(read_text_or_empty(path))

    replace_file(path, generate_key())
    return create_signing_request(read_text_or_empty(path))


def _describe_files(directory: Path, broker_port: int) -> SyncRequest:
    digests = {
        name: hash_text(read_text_or_empty(directory / path))
        for name, path in _SHARED_FILES.items()
        if (directory / path).exists()
    }
    with suppress(DecodeError):  # The response replaces a damaged list.
        digests[HOST_LIST] = hash_hosts(decode(read_text_or_empty(directory / HOSTS_FILE).encode(), tuple[Host, ...]))

    services = {service: _describe_key(directory / folder) for service, folder in _SERVICE_FOLDERS.items()}
    for folder in _SERVICE_FOLDERS.values():
        _copy_trust(directory, directory / folder)  # The digests must hold for these copies too.
    return SyncRequest(broker_port, digests, services)


def _describe_key(folder: Path) -> ServiceKey:
    from edgewater_server.fleet.ca.x509 import create_signing_request

    install_staged_identity(folder)
    if not (folder / NEXT / KEY).exists():
        with suppress(DecodeError):  # A missing or damaged key is replaced.
            request = create_signing_request(read_text_or_empty(folder / KEY))
            return ServiceKey(request, read_text_or_empty(folder / CERTIFICATE)[:_CERTIFICATE_CHARACTERS_MAX])
    return ServiceKey(stage_key(folder))


def _copy_trust(directory: Path, folder: Path) -> None:
    for name in (REVOKED, AUTHORITIES):
        if text := read_text_or_empty(directory / HOST_FOLDER / name):
            replace_file(folder / name, text, private=name == REVOKED)


def _store_response(directory: Path, response: SyncResponse) -> bool:
    """Write what has changed, and return True if there was anything."""
    for name, path in _SHARED_FILES.items():
        if name in response.files:
            replace_file(directory / path, response.files[name], private=name != AUTHORITIES)
    if response.host_certificate:
        replace_file(directory / HOST_FOLDER / CERTIFICATE, response.host_certificate)

    for service, relative_folder in _SERVICE_FOLDERS.items():
        folder = directory / relative_folder
        _copy_trust(directory, folder)
        if service in response.revoked_services:
            stage_key(folder, replace=True)
        elif service in response.certificates:
            has_new_key = (folder / NEXT / KEY).exists()
            replace_file((folder / NEXT if has_new_key else folder) / CERTIFICATE, response.certificates[service])
            install_staged_identity(folder)

    # This comes last, because the services use their certificates once the list names another host.
    has_new_list = replace_file(directory / HOSTS_FILE, msgspec.json.encode(response.hosts).decode(), private=True)
    has_new_certificate = bool(response.host_certificate or response.certificates or response.revoked_services)
    return has_new_list or has_new_certificate or not _SHARED_FILES.keys().isdisjoint(response.files)
