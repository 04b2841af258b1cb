"""Run one or three Apache Kafka nodes on this machine, as children of one supervising process.

    edgewater kafka run --dir DIR --port 0 --run-dir RUN

At startup, the ports are chosen and written to DIR/cluster.json, new node directories are formatted, and the nodes are
started. Once every node has logged that it serves clients, the status file `kafka` appears in RUN. A lock ensures that
only one cluster runs in a directory.

Guarantees: durability is Kafka's own (acks=all and min.insync.replicas). A directory keeps its cluster id and ports, so
after `kill -9` the same command restores the same log at the same address. The nodes die with this process even if it
is killed, through Linux's parent-death signal.

Limits: each node has a heap of `heap_mib`, and its log files roll at 10 MB. If a node is not ready within
`ready_timeout_s`, all are stopped. With `restart`, the supervisor restarts a node that exits, indefinitely, and the
exits are counted in the status file. A node's standard output and error go to DIR/run/node-N.log.
"""

import json
import logging
import os
import signal
import subprocess
import threading
import time
import uuid
from base64 import urlsafe_b64encode
from collections import Counter
from collections.abc import Callable
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from edgewater.errors import SettingsError, StopError, quote_value
from edgewater.settings.loading import setting
from edgewater.status.brokers import KafkaStatus
from edgewater.status.status_file import StatusFile
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.durable_folders import make_folder
from edgewater.system.network.listen_addresses import is_loopback
from edgewater.system.processes.stop_signals import handle_stop_signals
from edgewater.tls.identity import AUTHORITIES, CERTIFICATE, KEY
from edgewater.tls.service_context import verify_server_identity
from edgewater_server.serving.supervisor import Service, Supervisor
from edgewater_server.stack_files.data_directory import DirectoryLock, find_free_ports

from .class_data_archive import ensure_class_archive, java_options_to_use_archive, java_options_to_write_archive
from .jars import JAVA_VERSION_MIN, class_path, java_command, java_options_to_allow_native_access
from .server_properties import KafkaNode, node_properties, tls_properties

_log = logging.getLogger(__name__)
_LOG4J_CONFIG = Path(__file__).with_name("log4j2.properties")
_READY_LOG_LINE = "Kafka Server started"
_STOP_TIMEOUT_S = 20.0
_STATUS_INTERVAL_S = 0.5


@dataclass(frozen=True, kw_only=True)
class KafkaSettings:
    """The number of Kafka nodes, their address and their size."""

    host: str = setting("127.0.0.1", help="address to listen on")
    identity: str = setting(
        "",
        help="folder with the nodes' key, certificate (service:log) and CA certificates; enables TLS and per-service "
        "ACLs; empty: plain text, on this machine only",
    )
    port: int = setting(
        0, help="port of the first node (0: a free one, kept in the directory)", minimum=0, maximum=65533
    )
    nodes: int = setting(1, help="nodes: 1, or 3 to replicate", minimum=1, maximum=3)
    heap_mib: int = setting(384, help="Java heap of each node in MiB", minimum=128, maximum=65536)
    restart: bool = setting(True, help="restart a node that exits unexpectedly")
    ready_timeout_s: float = setting(120.0, help="seconds to wait until the nodes serve clients", minimum=1)


def _check_identity(settings: KafkaSettings) -> None:
    """Raise SettingsError if nodes with this certificate would not accept each other."""
    from stream_jobs.kafka.client.acls import SUPER_USERS

    name = verify_server_identity(settings.identity, settings.host)
    if name != SUPER_USERS[0]:
        raise SettingsError(
            f"identity {settings.identity} is that of {quote_value(name)}; Kafka's nodes need that of {SUPER_USERS[0]}"
        )


class KafkaCluster:
    """The Kafka nodes in one directory."""

    def __init__(self, directory: Path, settings: KafkaSettings, training: Path | None = None) -> None:
        """If `training` is given, the nodes write their class-data archive to that path when they exit."""
        if settings.nodes == 2:
            raise SettingsError("nodes is 2, which tolerates no more failures than 1; use 1 or 3")
        java = java_command()
        if java is None:
            raise StopError(f"Kafka needs Java {JAVA_VERSION_MIN} or newer; apt-get install default-jre-headless")
        if settings.identity:
            _check_identity(settings)
        elif not is_loopback(settings.host):
            raise SettingsError(
                f"host {quote_value(settings.host)} can be reached from other machines, and without an identity Kafka "
                "speaks plain text to anybody; give --identity, the nodes' certificate, or --host 127.0.0.1"
            )
        self._java = java
        self._directory = directory.resolve()
        self._settings = settings
        self._class_path = class_path()
        self._training = training
        self._archive_options: list[str] = []
        self.cluster_id, self.nodes = self._load_or_create_topology()
        self._supervisor = Supervisor(self._directory / "run", _log.warning)
        self._services: dict[int, Service] = {}
        self.exit_counts: Counter[int] = Counter()

    @property
    def bootstrap_servers(self) -> str:
        """The comma-separated addresses of all nodes."""
        return ",".join(f"{self._settings.host}:{node.port}" for node in self.nodes)

    @property
    def pids(self) -> dict[int, int]:
        """The process id of each running node, by node number."""
        return {
            number: service.process.pid
            for number, service in self._services.items()
            if service.process is not None and service.process.poll() is None
        }

    def start(self, stopping: Callable[[], bool] = lambda: False) -> None:
        """Format new nodes, start all nodes, and wait until they serve clients or `stopping` returns True.

        Raise StopError if a node exits or is not ready in time.
        """
        self.prepare()
        for node in self.nodes:
            self._configure_and_format(node)
        for node in self.nodes:
            self.start_node(node.number)
        deadline = time.monotonic() + self._settings.ready_timeout_s
        while not stopping():
            if all(self._is_ready(node) for node in self.nodes):
                return
            if time.monotonic() > deadline:
                self.stop()
                raise StopError(f"Kafka was not ready in {self._settings.ready_timeout_s} s; {self._log_tail(1)}")
            time.sleep(0.05)

    def prepare(self) -> None:
        """Create the class-data archive, unless it exists or this cluster is the one that creates it."""
        if self._training is None and not self._archive_options:
            archive = ensure_class_archive(self._java, self._create_class_archive)
            self._archive_options = java_options_to_use_archive(archive)

    def start_node(self, number: int) -> None:
        """Start or restart one node."""
        folder = self._node_folder(number)
        (folder / "log").mkdir(exist_ok=True)
        service = Service(
            f"node-{number}",
            [*self._java_arguments(folder, self._training), "kafka.Kafka", str(folder / "server.properties")],
            end_timeout_s=_STOP_TIMEOUT_S,
            group="kafka",
            needed=False,
            ready_line=_READY_LOG_LINE,
            # A node that shut down in its own time would keep the ports and data from the next `kafka run`.
            orphan_signal=signal.SIGKILL,
            working_dir=folder,
        )
        self._services[number] = self._supervisor.start(service)

    def restart_exited_nodes(self) -> None:
        """Count the nodes that have just exited, and restart those whose backoff has elapsed."""
        exited = self._supervisor.check()
        self.exit_counts.update(number for number, service in self._services.items() if service.name in exited)

    def stop(self) -> None:
        """Send SIGTERM to all nodes, then SIGKILL to those that do not exit in time."""
        self._supervisor.stop_all()

    def _create_class_archive(self, directory: Path, archive: Path) -> None:
        """Start and stop a single node, so that it writes the class-data archive."""
        cluster = KafkaCluster(
            directory, KafkaSettings(ready_timeout_s=self._settings.ready_timeout_s), training=archive
        )
        cluster.start()
        cluster.stop()

    def _node_folder(self, number: int) -> Path:
        return self._directory / f"node-{number}"

    def _load_or_create_topology(self) -> tuple[str, tuple[KafkaNode, ...]]:
        """Return the cluster id and nodes from cluster.json, choosing and writing them on first use."""
        path = self._directory / "cluster.json"
        if path.exists():
            stored = json.loads(path.read_text("utf-8"))
            nodes = tuple(KafkaNode(**fields) for fields in stored["nodes"])
            if len(nodes) != self._settings.nodes or self._settings.port not in (0, nodes[0].port):
                raise SettingsError(
                    f"{path} is a cluster of {len(nodes)} at port {nodes[0].port}, requested: {self._settings.nodes}"
                    f" at port {self._settings.port}; use those settings or another directory"
                )
            return stored["cluster_id"], nodes
        count = self._settings.nodes
        first_port = find_free_ports(self._settings.host, 2 * count)
        ports = [*range(first_port, first_port + 2 * count)]
        if self._settings.port:
            ports[:count] = range(self._settings.port, self._settings.port + count)
        nodes = tuple(KafkaNode(number=i + 1, port=ports[i], controller_port=ports[count + i]) for i in range(count))
        cluster_id = urlsafe_b64encode(uuid.uuid4().bytes).rstrip(b"=").decode()
        make_folder(self._directory)
        document = {"cluster_id": cluster_id, "nodes": [asdict(node) for node in nodes]}
        with open_replacement(path, Sync.FILE_AND_FOLDER) as file:
            file.write(json.dumps(document).encode())
        return cluster_id, nodes

    def _java_arguments(self, folder: Path, training: Path | None = None) -> list[str]:
        options = self._archive_options if training is None else java_options_to_write_archive(training)
        return [
            self._java,
            *options,
            *java_options_to_allow_native_access(self._java),
            "-Xms64m",
            f"-Xmx{self._settings.heap_mib}m",
            "-XX:+UseSerialGC",
            "-XX:+ExitOnOutOfMemoryError",
            "-Djava.awt.headless=true",
            f"-Dlog4j2.configurationFile={_LOG4J_CONFIG}",
            f"-Dedgewater.kafka.log_dir={folder / 'log'}",
            "-cp",
            self._class_path,
        ]

    def _configure_and_format(self, node: KafkaNode) -> None:
        """Write the node's properties, and format its data directory unless it is already formatted."""
        folder = self._node_folder(node.number)
        data_dir = folder / "data"
        data_dir.mkdir(parents=True, exist_ok=True)
        properties = node_properties(node, self.nodes, self._settings.host, data_dir)
        if self._settings.identity:
            properties |= self._prepare_tls(node, folder)
        text = "".join(f"{name}={value}\n" for name, value in properties.items())
        (folder / "server.properties").write_text(text, "utf-8")
        if (data_dir / "meta.properties").exists():
            return
        result = subprocess.run(
            [
                *self._java_arguments(folder),
                "kafka.tools.StorageTool",
                "format",
                # This must be one argument: an id may start with a dash and would then be parsed as an option.
                f"--cluster-id={self.cluster_id}",
                "--config",
                str(folder / "server.properties"),
                "--ignore-formatted",
            ],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        if result.returncode != 0:
            raise StopError(f"Kafka could not format {data_dir}: {(result.stderr + result.stdout).strip()[-500:]}")

    def _prepare_tls(self, node: KafkaNode, folder: Path) -> dict[str, str]:
        """Write the key and certificate into one file, as Kafka requires, and return the TLS properties."""
        from stream_jobs.kafka.client.acls import SUPER_USERS

        identity = Path(self._settings.identity).expanduser().resolve()
        path = folder / "identity.pem"
        path.unlink(missing_ok=True)
        with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as output:
            output.write((identity / KEY).read_bytes() + (identity / CERTIFICATE).read_bytes())
        return tls_properties(node, self._settings.host, path, identity / AUTHORITIES, SUPER_USERS)

    def _is_ready(self, node: KafkaNode) -> bool:
        """Return True if `node` has logged that it is ready. Raise StopError if it has exited."""
        service = self._services[node.number]
        if service.process is not None and (exit_status := service.process.poll()) is not None:
            self.stop()
            raise StopError(f"Kafka node {node.number} exited with {exit_status}; {self._log_tail(node.number)}")
        return self._supervisor.is_ready(service.name)

    def _log_tail(self, number: int) -> str:
        """Return the locations and the last lines of a node's log and output, for an error message."""
        name = self._services[number].name
        log = self._node_folder(number) / "log" / "server.log"
        text = log.read_text("utf-8", "replace")[-600:] if log.exists() else ""
        return f"see {log} and {self._supervisor.log_path(name)}:\n{text}{self._supervisor.tail(name)[-600:]}"


def run(directory: Path, run_dir: Path | None, settings: KafkaSettings) -> int:
    """Run the nodes in the foreground and return the exit status.

    The status is 0 after SIGTERM or SIGINT, and 1 if `restart` is off and all nodes have exited.
    """
    stopping = threading.Event()
    handle_stop_signals(stopping.set)
    lock = DirectoryLock(directory)
    if settings.identity:
        settings = replace(settings, identity=str(Path(settings.identity).expanduser().resolve()))
    cluster = KafkaCluster(directory, settings)
    status = StatusFile(run_dir, "kafka")
    try:
        cluster.start(stopping.is_set)
        if settings.identity and not stopping.is_set():
            from stream_jobs.kafka.client.acls import create_acls

            create_acls(cluster.bootstrap_servers, settings.identity)
        _log.info("Kafka serves clients at %s", cluster.bootstrap_servers)
        while not stopping.is_set():
            if settings.restart:
                cluster.restart_exited_nodes()
            status.write(
                KafkaStatus(
                    host=settings.host,
                    port=cluster.nodes[0].port,
                    bootstrap_servers=cluster.bootstrap_servers,
                    settings=asdict(settings),
                    ports={str(node.number): node.port for node in cluster.nodes},
                    pids={str(number): pid for number, pid in cluster.pids.items()},
                    ends={str(number): count for number, count in cluster.exit_counts.items()},
                )
            )
            if not cluster.pids and not settings.restart:
                _log.error("no Kafka node runs any more; see the logs under %s", directory)
                return 1
            stopping.wait(_STATUS_INTERVAL_S)
        return 0
    finally:
        cluster.stop()
        lock.close()
