"""Let further hosts join a cluster, and answer their requests. The messages are in `host_messages.py`.

Guarantees: a host gets certificates only for its own name and HOST_SERVICES, and only for the addresses of its token
and those that the first host has given to devices. Each is recorded with the host, so that retiring it revokes them
all. A refused request does not use up the token, and a request whose response was lost can be repeated.

Limits: a cluster has at most FURTHER_HOSTS_MAX further hosts.
"""

import json
import logging
from collections.abc import Sequence
from pathlib import Path

from edgewater.errors import DecodeError, EdgewaterError, LimitError, RejectError
from edgewater.system.clock import format_utc_minute
from edgewater.system.network.listen_addresses import format_host_port
from edgewater.tls.certificate_names import HOST_PREFIX, MQTT_SERVICE, is_host
from edgewater.tls.identity_files import AUTHORITIES

from .authority import CertificateAuthority
from .database import HostRecord
from .given_hosts import list_given_hosts
from .host_list import collect_shared_files, combine_digests, publish_hosts
from .host_messages import (
    HOST_SERVICES,
    HostRetiredError,
    JoinGrant,
    JoinRequest,
    SyncRequest,
    SyncResponse,
    hash_text,
)
from .x509 import PresentedCertificate, extract_request_key, parse_certificate, parse_pem_certificate

FURTHER_HOSTS_MAX = 15

log = logging.getLogger("edgewater.ca")


def check_vacancy(authority: CertificateAuthority, name: str) -> None:
    """Raise RejectError if the host `name`, which has no prefix, is in the cluster already, or if that is full."""
    names = [record.name for record in authority.store.hosts()]
    if name in names:
        raise RejectError(
            f"{HOST_PREFIX}{name} has joined already; to replace it, run `edgewater ca revoke {HOST_PREFIX}{name}` "
            "first, or else choose another name"
        )
    if len(names) >= FURTHER_HOSTS_MAX:
        advice = f"`edgewater ca revoke {HOST_PREFIX}NAME` retires one"
        raise LimitError("the number of further hosts", len(names) + 1, FURTHER_HOSTS_MAX, advice)


def join_host(authority: CertificateAuthority, request: JoinRequest, now_s: int) -> JoinGrant:
    """Record the token's host, and issue its own certificate. Raise RejectError if it cannot join."""
    store = authority.store
    subject = authority.read_token(request.secret, now_s).name
    if not is_host(subject):
        raise RejectError("this token is not for a host; make one with `edgewater enroll host:NAME --host ADDRESS`")
    name = subject.removeprefix(HOST_PREFIX)
    if request.earlier_name not in ("", name):
        raise RejectError(
            f"this line is for {subject}, but the data folder is that of {HOST_PREFIX}{request.earlier_name}; a data "
            "folder must not be copied between hosts, so remove the copy, or choose another --dir"
        )
    _check_lake(authority.directory.absolute().parent, request.lake)
    key = extract_request_key(request.request)

    with store.transaction():
        token = authority.read_token(request.secret, now_s)
        if token.used_by is None:
            check_vacancy(authority, name)
            _check_broker_is_unique(authority, name, format_host_port(token.hosts[0], request.broker_port))
            store.execute(
                "INSERT INTO hosts VALUES (?, ?, ?, ?, ?, '')",
                name,
                json.dumps(token.hosts),
                request.broker_port,
                key,
                now_s,
            )
        certificate = authority.redeem_token(token, (), key, now_s, host=name)

    publish_hosts(authority, now_s)
    return JoinGrant(name, certificate, authority.authorities, authority.revoked)


def _check_lake(stack_directory: Path, lake: tuple[str, str]) -> None:
    # These load the object store's client, which the CA needs for little else.
    from lake.stores.location import locate_lake
    from lake.transaction_log.identity import open_storage, read_identity, resolve_location

    try:
        storage = open_storage(resolve_location(locate_lake(stack_directory) or stack_directory / "lake"))
        identity = read_identity(storage)
    except (EdgewaterError, OSError) as error:
        log.warning("no host can join while the lake is unreadable: %s", error)
        raise RejectError("the first host cannot read its lake now; its log says why. Try again later") from None

    own_lake = ("" if identity is None else identity.lake_id, storage.location(""))
    if identity is None or lake != own_lake:
        raise RejectError(
            f"this host has the lake {_describe_lake(lake)}, but the first host has {_describe_lake(own_lake)}; give "
            "both the same [worker] lake and the same object store, and use this line again"
        )


def _describe_lake(lake: tuple[str, str]) -> str:
    lake_id, location = lake
    return f"{location} (id {lake_id[:8]})" if lake_id else f"{location} (which does not exist)"


def _check_broker_is_unique(authority: CertificateAuthority, name: str, broker: str) -> None:
    taken = [record.broker for record in authority.store.hosts() if record.name != name]
    if broker in (authority.store.setting("mqtt"), *taken):
        raise RejectError(
            f"another host has its broker at {broker}; give `edgewater enroll {HOST_PREFIX}{name}` this host's own "
            "address as its first --host"
        )


def sync_host(authority: CertificateAuthority, der: bytes, request: SyncRequest, now_s: int) -> SyncResponse:
    """Return what the host lacks. `der` is its certificate, which TLS has verified.

    Raises:
        HostRetiredError: The certificate was revoked.
        RejectError: It is not that of a host of this cluster.
    """
    store = authority.store
    presented = parse_certificate(der)
    _find_host(authority, presented)
    has_authorities = request.digests.get(AUTHORITIES) == hash_text(authority.authorities)
    trusts = bytes.fromhex(request.digests[AUTHORITIES]) if has_authorities else b""
    renewed = authority.renew(der, trusts, now_s)

    certificates = {}
    revoked_services = []
    with store.transaction():
        host = _find_host(authority, presented)  # It may have been retired just now.
        # The other hosts' certificates may name these addresses too, so that a device's address can move to any host.
        addresses = [*dict.fromkeys([*host.addresses, *list_given_hosts(store)])]
        for service in HOST_SERVICES:
            if (held := request.services.get(service)) is None:
                continue
            key = extract_request_key(held.request)
            if store.is_key_revoked(key):
                revoked_services.append(service)
                continue

            held_serial = _identify_certificate(authority, host, service, key, held.certificate)
            _record_use(authority, host, service, held_serial, has_authorities=has_authorities)
            serial = _provide(authority, host, service, addresses if service == MQTT_SERVICE else [], key, now_s)
            if serial != held_serial:
                certificates[service] = store.pem(serial)

        fetched = combine_digests(request.digests)
        if (host.port, host.fetched) != (request.broker_port, fetched):
            sql = "UPDATE hosts SET port = ?, fetched = ? WHERE name = ?"
            store.execute(sql, request.broker_port, fetched, host.name)
        shared_files = collect_shared_files(authority)

    files = {name: text for name, text in shared_files.items() if request.digests.get(name) != hash_text(text)}
    hosts = publish_hosts(authority, now_s)
    return SyncResponse(hosts, files, renewed.certificate, certificates, tuple(revoked_services))


def _find_host(authority: CertificateAuthority, presented: PresentedCertificate) -> HostRecord:
    subject = presented.name
    if not is_host(subject):
        raise RejectError(f"{subject} is not a host, and only the hosts of a cluster may ask for this")

    remedy = (
        f"to let it join again, run `edgewater enroll {subject} --host ADDRESS` on the first host, and give its line "
        "to `edgewater up --join` here"
    )
    if (revoked_s := authority.store.find_revocation_time(subject, presented.key)) is not None:
        raise HostRetiredError(f"{subject} was retired on {format_utc_minute(revoked_s)}; {remedy}")
    for record in authority.store.hosts():
        if (HOST_PREFIX + record.name, record.key) == (subject, presented.key):
            return record
    raise RejectError(f"{subject} is not on record, perhaps because the first host was restored; {remedy}")


def _identify_certificate(authority: CertificateAuthority, host: HostRecord, service: str, key: bytes, pem: str) -> str:
    """Return the serial number of the service's certificate, or "" if `pem` is none of this CA for that key."""
    try:
        presented = parse_pem_certificate(pem)
    except DecodeError:
        return ""
    is_signed = any(authority.signer(number).has_signed(presented) for number in authority.trusted)
    if not is_signed or (presented.name, presented.key) != (service, key):
        return ""

    if authority.store.certificate(presented.serial) is None:
        authority.recover_certificate(presented, host.name)  # Otherwise retiring the host would miss it.
    return presented.serial


def _record_use(
    authority: CertificateAuthority, host: HostRecord, service: str, serial: str, *, has_authorities: bool
) -> None:
    """Note which certificate and CAs the service has, so that a rotation waits for it, and not for its old ones."""
    store = authority.store
    sql = "SELECT id FROM certificates WHERE serial = ? AND name = ? AND host = ?"
    for (number,) in store.execute(sql, serial, service, host.name):
        sql = "UPDATE certificates SET replaced = 1 WHERE name = ? AND host = ? AND id < ? AND NOT replaced"
        store.execute(sql, service, host.name, number)
        if has_authorities:
            newest = authority.trusted[-1]
            store.execute("UPDATE certificates SET learned = ? WHERE id = ? AND learned < ?", newest, number, newest)


def _provide(
    authority: CertificateAuthority, host: HostRecord, service: str, addresses: Sequence[str], key: bytes, now_s: int
) -> str:
    """Return the serial number of the service's newest certificate, after issuing one if that is due."""
    newest = authority.store.newest_certificate(service, key)
    if newest is not None:
        named = parse_pem_certificate(authority.store.pem(newest.serial)).hosts
        is_due = set(named) != set(addresses) or authority.needs_successor(newest, now_s)
        if not is_due or authority.describe_expiry(now_s):
            return newest.serial
    return authority.issue_serial(service, addresses, key, now_s, host.name)
