"""Find what keeps a machine from being a host of a cluster, in its settings, its data folder and its logins."""

import os
import socket
from pathlib import Path

from edgewater.errors import EdgewaterError, StopError
from edgewater.protocol.mqtt_url import parse_broker_urls, parse_mqtt_url
from edgewater.settings.loading import load_settings
from edgewater.settings.toml_file import TomlFile
from edgewater.system.network.listen_addresses import Address, is_loopback
from edgewater.tls.certificate_names import MQTT_SERVICE
from edgewater.tls.service_context import get_service_context
from edgewater_server.stack.absent_secrets import find_absent_secrets
from edgewater_server.stack.settings_check import check_bucket, check_external_log
from edgewater_server.stack.stack import Stack
from edgewater_server.stack_files.configuration import StackConfig
from edgewater_server.stack_files.data_directory import check_port
from lake.stores.object_store_url import is_url
from stream_jobs.cluster.hosts import Cluster
from stream_jobs.ingest.mappings.stack_journal import JOURNAL_FOLDER
from stream_jobs.shared_status.settings import StatusSettings

_USED_FOLDERS = {"ca": "a CA", "lake": "a lake", "log": "a log", JOURNAL_FOLDER: "a journal"}
_ADDRESSES = (("mapping", "http_host"), ("mapping", "http_relay_host"))
_PATHS = (
    *((section, "identity") for section in ("bridge", "worker", "mapping", "gateway", "kafka_client")),
    ("kafka_client", "ca_file"),
    ("mapping", "http_certificate_dir"),
)
_PROBE_TIMEOUT_S = 2.0


def list_unshared_parts(stack: Stack) -> list[str]:
    """Return a problem for each of the log, the lake and the status that other hosts could not share."""
    configuration = stack.configuration
    problems = []
    if not configuration.external_log:
        problems.append("the settings name no Kafka; set bootstrap_servers in [kafka_client] to that of all hosts")
    if not is_url(stack.lake):
        problems.append(f"the lake {stack.lake} is a folder; set lake in [worker] to the bucket of all hosts")
    if not load_settings(StatusSettings, "status", file=configuration.file).share:
        location = configuration.format_location("status", "share")
        problems.append(f"{location} is false, so no host would notice that another is lost; remove this setting")
    return problems


def list_foreign_settings(configuration: StackConfig, requested_host: str) -> list[str]:
    """Return a problem for each setting that fits only the first host. `requested_host` is the option `--host`."""
    reasons: dict[tuple[str, str], str] = {}
    broker_host = "" if requested_host else configuration.get_value("mqtt", "host")
    if broker_host and is_loopback(broker_host):
        reasons["mqtt", "host"] = f"other hosts cannot reach {broker_host}"
    for key in _ADDRESSES if requested_host else (("mqtt", "host"), *_ADDRESSES):
        if (address := configuration.get_value(*key)) and check_port(address, 0):
            reasons[key] = f"{address} is not an address of this machine"
    for key in _PATHS:
        if (path := configuration.get_value(*key)) and not os.path.exists(os.path.expanduser(path)):
            reasons[key] = f"this machine has no {path}"
    if configuration.is_set("mqtt", "identity"):
        reasons["mqtt", "identity"] = "the broker of a further host gets its certificate from the CA"

    problems = [
        f"{configuration.format_location(section, name)}: {reason}; a host's own addresses and certificates belong "
        f"in its environment, as EDGEWATER_{section.upper()}__{name.upper()}"
        for (section, name), reason in reasons.items()
    ]
    hosts = [parse_mqtt_url(url).host for urls in configuration.extra_brokers for url in parse_broker_urls(urls)]
    if any(map(is_loopback, hosts)):
        problems.append(
            f"{configuration.format_location('bridge', 'mqtt')}: every host's bridge must read this broker; name it by "
            "an address that all hosts reach"
        )
    return problems


def list_missing_access(stack: Stack) -> list[str]:
    """Return a problem for each of Kafka, the bucket and the secrets that the settings name and this host lacks."""
    problems = []
    if stack.configuration.external_log:
        try:
            check_external_log(stack.configuration)
        except EdgewaterError as error:
            problems.append(f"Kafka: {error}")
    if is_url(stack.lake):
        try:
            check_shared_lake(stack.lake)
        except EdgewaterError as error:
            problems.append(f"the bucket: {error}")
    if (file := stack.configuration.file) is not None:
        problems += [f"{location}: {reason}" for location, reason in find_absent_secrets(TomlFile.read(file))]
    return problems


def check_shared_lake(url: str) -> None:
    """Raise StopError unless a further host can use the lake at `url`."""
    if not check_bucket(url):
        raise StopError(
            f"there is no lake at {url}, and only the first host creates one; "
            "use the same [worker] lake and the same object store as that host"
        )


def check_unused_folder(directory: Path) -> None:
    """Raise StopError if a stack has run in `directory`, whose keys and waiting messages must not exist twice."""
    parts = [part for name, part in _USED_FOLDERS.items() if any((directory / name).glob("*"))]
    if parts:
        raise StopError(
            f"{directory} has {' and '.join(parts)}, so it belongs to another stack or is a copy; a host joins with an "
            "empty data folder, so move that one away or choose another --dir. The line has not been used"
        )


def check_original_stopped(cluster: Cluster) -> None:
    """Raise StopError if the folder of a further host is the copy of one that runs."""
    if address := find_running_original(cluster):
        raise StopError(
            f"host {cluster.own_name} already runs at {address}, so {cluster.directory} is a copy of its folder; to "
            "add a host, move the copy away, and join with a line from `edgewater enroll host:NAME`"
        )


def find_running_original(cluster: Cluster) -> str:
    """Return this host's address if a broker of the cluster answers there, or "". Call it before this host's starts."""
    address = cluster.own_broker
    return str(address) if address and _is_broker_running(address, cluster.get_identity("bridge")) else ""


def _is_broker_running(address: Address, identity: Path) -> bool:
    try:
        context = get_service_context(str(identity), MQTT_SERVICE)
        assert context is not None, "there is an identity"
        # Only a handshake shows that, because a container's published port accepts connections without a broker.
        with (
            socket.create_connection(address, _PROBE_TIMEOUT_S) as connection,
            context.wrap_socket(connection, server_hostname=address.host),
        ):
            return True
    except OSError, EdgewaterError:
        return False  # If the certificate is unusable, the bridge reports that.
