"""Publish a cluster's hosts on the first host, and collect what the further hosts fetch from it.

The CA's database is the record. DIR/cluster/hosts.json and the certificates beside it are derived from it, so they need
no backup (see `stream_jobs/cluster/hosts.py`).

Guarantees: the first host has its certificates for the other brokers before the list names a second host.
"""

from collections.abc import Mapping

import msgspec

from edgewater.system.files.durable_folders import make_folder
from edgewater.tls.certificate_names import CONTROLLER_SERVICE, GATEWAY_SERVICE
from edgewater.tls.identity_files import AUTHORITIES, REVOKED, replace_file
from edgewater_server.serving.password_files import lock_password_file
from stream_jobs.cluster.hosts import FIRST_HOST, HOSTS_FILE, Host

from .authority import CertificateAuthority
from .host_messages import BRIDGE_SERVICE, HOST_LIST, MACHINES, hash_hosts, hash_text
from .local_certificates import CertificateFolders
from .sensor_passwords import PASSWORDS
from .subject_names import SERVICE_PREFIX

_FIRST_HOST_SERVICES = (BRIDGE_SERVICE, GATEWAY_SERVICE, CONTROLLER_SERVICE)


def collect_shared_files(authority: CertificateAuthority) -> dict[str, str]:
    """Return the content of each file that the further hosts keep a copy of."""
    machines = "".join(f"{name}\n" for name in sorted(authority.store.machine_names()))
    return _collect_access_files(authority) | {MACHINES: machines}


def _collect_access_files(authority: CertificateAuthority) -> dict[str, str]:
    try:
        passwords = (authority.directory / PASSWORDS).read_text("utf-8-sig", "replace")
    except FileNotFoundError:
        passwords = ""
    return {AUTHORITIES: authority.authorities, REVOKED: authority.revoked, PASSWORDS: passwords}


def combine_digests(digests: Mapping[str, str]) -> str:
    """Return one digest of all that decides whether a host is up to date."""
    return hash_text(" ".join(digests.get(name, "") for name in (AUTHORITIES, REVOKED, PASSWORDS, HOST_LIST)))


def list_hosts(authority: CertificateAuthority) -> tuple[Host, ...]:
    """Return the first host and the further ones, or nothing if there is no further host."""
    records = authority.store.hosts()
    if not records:
        return ()

    first = Host(FIRST_HOST, authority.store.setting("mqtt") or "")
    others = [Host(record.name, record.broker, record.joined_s) for record in records]
    digests = {name: hash_text(text) for name, text in _collect_access_files(authority).items()}
    newest = combine_digests(digests | {HOST_LIST: hash_hosts([first, *others])})

    return first, *(
        msgspec.structs.replace(host, is_up_to_date=record.fetched == newest)
        for host, record in zip(others, records, strict=True)
    )


def publish_hosts(authority: CertificateAuthority, now_s: int) -> tuple[Host, ...]:
    """Write the list of hosts into the CA's stack if it has changed, and return it. Raise OSError on failure."""
    if authority.store.setting("own_device") is None:
        return ()  # This CA is not that of `up`, so the folder above it is not ours.

    path = authority.directory.absolute().parent / HOSTS_FILE
    if authority.store.hosts():
        make_folder(path.parent)
    elif not path.exists():
        return ()

    # The CA's threads and the commands all publish, and an older list must not replace a newer one.
    with lock_password_file(path):
        hosts = list_hosts(authority)
        if not hosts:
            path.unlink(missing_ok=True)
            return ()

        folders = CertificateFolders(authority)
        for name in _FIRST_HOST_SERVICES:
            folder = path.with_name(name.removeprefix(SERVICE_PREFIX))
            is_needed = not folders.has_issued(folder) or folders.needs_certificate(name, [], folder)
            if is_needed and folders.can_replace(folder, now_s):
                folders.issue(name, (), folder, "", now_s)
        replace_file(path, msgspec.json.encode(hosts).decode(), private=True)
    return hosts
