"""What `edgewater enroll` and `edgewater ca` do about the hosts of a cluster."""

import argparse
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING

from edgewater.errors import SettingsError, StopError
from edgewater.status.decoding import load_status
from edgewater.status.ingest import MappingStatus
from edgewater.status.services import UpStatus
from edgewater.system.clock import format_utc_minute
from edgewater.text.plurals import count_of
from edgewater.tls.certificate_names import HOST_PREFIX
from stream_jobs.cluster.hosts import FIRST_HOST

if TYPE_CHECKING:
    from edgewater_server.fleet.ca.authority import CertificateAuthority

_LINE_LIFE_MAX_S = 3600
_FETCH_TIMEOUT_S = 15.0
"""Longer than the interval at which the hosts fetch."""
_POLL_INTERVAL_S = 0.2


def enroll_host(arguments: argparse.Namespace, ca_directory: Path, life_s: int) -> int:
    """Print the commands with which a further host joins."""
    from edgewater.tls.enrollment_messages import parse_ca_url
    from edgewater_server.fleet.ca.authority import CertificateAuthority
    from edgewater_server.fleet.ca.given_hosts import record_given_host
    from edgewater_server.fleet.ca.host_service import check_vacancy
    from edgewater_server.fleet.ca.subject_names import check_host_name

    name = check_host_name(arguments.name)
    _check_options(arguments, life_s)
    _check_stack(ca_directory)

    authority = CertificateAuthority(ca_directory)
    check_vacancy(authority, name)
    if arguments.url:
        record_given_host(authority.store, parse_ca_url(arguments.url)[0])
    now_s = int(time.time())
    url = arguments.url or authority.store.setting("url")
    token = authority.create_token(arguments.name, arguments.host, url, life_s, now_s)

    # Standard output has only the last command, because scripts take the line from it.
    print(f"On {arguments.host[0]}, with Edgewater installed and the logins for Kafka and the bucket:", file=sys.stderr)
    print("git clone PROJECT\ncd PROJECT", file=sys.stderr, flush=True)
    print(f"edgewater up --join {token.text()}", flush=True)
    print(
        f"The line works once, until {format_utc_minute(now_s + life_s)}. Keep it secret: whoever uses it first can "
        "read all rows, send under any name and call functions.",
        file=sys.stderr,
    )
    return 0


def _check_options(arguments: argparse.Namespace, life_s: int) -> None:
    if not arguments.host or arguments.host[0].startswith("*"):
        raise SettingsError(
            f"the first --host must be the name or address at which the other hosts and the devices reach "
            f"{arguments.name}: edgewater enroll {arguments.name} --host ADDRESS"
        )
    if arguments.password or arguments.mqtt_port or arguments.controller:
        raise SettingsError("--password, --mqtt-port and --controller do not apply to a host; leave them out")
    if life_s > _LINE_LIFE_MAX_S:
        raise SettingsError("a host's line works for at most an hour, as it gives access to all rows; lower --life")


def _check_stack(ca_directory: Path) -> None:
    """Raise StopError unless the CA is that of a running `up` which other hosts can join."""
    from lake.stores.object_store_url import is_url

    directory = ca_directory.absolute().parent
    status = load_status(directory / "run", "up", UpStatus)
    if status is None or not status.is_running or not status.bootstrap_servers:
        raise StopError(
            f"`edgewater up` is not running in {directory}; start it with --host 0.0.0.0, or name the folder `ca` of "
            "its data folder with --ca"
        )

    causes = []
    if status.stack_id is None:
        causes.append("it has no Kafka (bootstrap_servers in [kafka_client])")
    if not is_url(status.lake):
        causes.append("its lake is not in a bucket (lake in [worker])")
    if causes:
        raise StopError(
            f"no host can join this one, because {' and '.join(causes)}; `edgewater migrate` moves a stack to Kafka "
            "and a bucket"
        )
    if "ca" not in [service["name"] for service in status.services]:
        raise StopError(
            "no host can join this one, because it does not listen for other machines; start `edgewater up` with "
            "--host 0.0.0.0"
        )
    # Only the running service knows its brokers, which may come from the environment of `up`.
    mapping = load_status(directory / "run", "mapping", MappingStatus)
    if mapping is not None and mapping.state == "running" and mapping.cluster_refusal:
        raise StopError(f"no host can join this one yet: {mapping.cluster_refusal}")


def retire_host(authority: CertificateAuthority, name: str) -> None:
    """Revoke the host's certificates, and say what that does not end."""
    if name == HOST_PREFIX + FIRST_HOST:
        raise StopError("the first host has the CA, and cannot be retired; `edgewater restore` replaces it")

    count = authority.revoke(name, int(time.time()))
    if not count:
        print(f"revoked the unused line of {name}")
        return

    print(f"revoked {count_of(count, 'certificate')} of {name}, and removed it from the cluster")
    print(
        "This does not end its logins to Kafka and the bucket, and Kafka ignores revocation lists. If the host is in "
        "other hands, change those logins, the secrets of receivers and mappings, and the passwords of the sensors "
        "that connected to it. Agents learn of the revocation within a day, and may use its broker until then."
    )


def report_outdated_hosts(authority: CertificateAuthority) -> None:
    """Publish the list of hosts, wait for them to fetch the CA's changes, and name those that have not."""
    from edgewater_server.fleet.ca.host_list import list_hosts, publish_hosts

    hosts = publish_hosts(authority, int(time.time()))
    sys.stdout.flush()
    deadline_s = time.monotonic() + _FETCH_TIMEOUT_S
    while not all(host.is_up_to_date for host in hosts) and time.monotonic() < deadline_s:
        time.sleep(_POLL_INTERVAL_S)
        hosts = list_hosts(authority)

    if outdated := [HOST_PREFIX + host.name for host in hosts if not host.is_up_to_date]:
        print(
            f"not fetched yet by {', '.join(outdated)}; a host admits what was revoked until it reaches the CA, and "
            "`edgewater ca list` shows when it has"
        )
    elif hosts:
        print("all hosts have fetched the change")
