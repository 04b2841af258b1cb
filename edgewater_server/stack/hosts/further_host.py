"""The role of an `edgewater up` that joins a cluster, or has joined one.

It has no CA, controller, console or agent. Its certificates, the sensors' passwords and the list of hosts come from the
first host (see `edgewater_server/stack/hosts/`).

Guarantees: the line is used only after every other check has passed. Later starts do not need the CA.
"""

import time
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from edgewater.errors import StopError
from edgewater.settings.loading import load_settings
from edgewater.status.services import HostSyncEntry
from edgewater.system.network.listen_addresses import Address, is_loopback
from edgewater_server.brokers.mqtt_broker.settings import MqttSettings
from edgewater_server.serving.child_processes import block_interrupts
from edgewater_server.stack.boot_plan import BootPlan
from edgewater_server.stack.event_labels import WARNING
from edgewater_server.stack.gateway_service import start_gateway
from edgewater_server.stack.migration_check import check_other_workers
from edgewater_server.stack.stack import Stack, StackAddresses
from edgewater_server.stack.up_addresses import ALL_INTERFACES, PortChooser, check_host, get_requested_port
from edgewater_server.stack.up_options import UpOptions
from edgewater_server.stack.up_output import UpOutput
from edgewater_server.stack_files.cluster_mappings import check_cluster_mappings
from edgewater_server.stack_files.data_directory import SavedPorts
from stream_jobs.cluster.hosts import FIRST_HOST, read_cluster, read_host_name

from .checks import (
    check_original_stopped,
    check_shared_lake,
    check_unused_folder,
    list_foreign_settings,
    list_missing_access,
    list_unshared_parts,
)
from .role import BrokerPorts, RoleLines

if TYPE_CHECKING:
    from edgewater_server.stack.hosts.host_sync import HostSync

_FIRST_FETCH_WAIT_S = 3.0


class FurtherHost:
    """A `HostRole`."""

    http_host = ""

    def __init__(
        self, options: UpOptions, stack: Stack, output: UpOutput, plan: BootPlan, port_chooser: PortChooser
    ) -> None:
        self._options = options
        self._stack = stack
        self._output = output
        self._plan = plan
        self._port_chooser = port_chooser
        self._is_joining = False
        self._has_joined = read_host_name(options.directory) != FIRST_HOST
        if not self._has_joined:
            check_unused_folder(options.directory)
        if options.new_lake:
            raise StopError("only the first host of a cluster creates a lake; leave out --new-lake")
        if options.host and is_loopback(options.host):
            raise StopError(f"other hosts cannot reach --host {options.host}; leave it out")
        if options.host:
            check_host("--host", options.host)

        self._requested_host = options.host or stack.configuration.get_value("mqtt", "host")
        self.host = self._requested_host or ALL_INTERFACES
        self._ports = BrokerPorts(0, 0)
        self._sync: HostSync | None = None

    def prepare(self, saved_ports: SavedPorts) -> BrokerPorts:
        from edgewater_server.stack.hosts.host_sync import HostSync
        from edgewater_server.stack.hosts.joining import has_used_line

        directory = self._options.directory
        self._is_joining = bool(self._options.join) and not has_used_line(directory, self._options.join)
        self._check_requirements()
        if self._is_joining:
            check_cluster_mappings(self._options.config, directory)
        if cluster := read_cluster(directory):
            check_original_stopped(cluster)

        self._ports = self._choose_ports(saved_ports)
        if self._is_joining:
            self._join()
        if not self._requested_host and ":" in self._read_own_host():
            self.host = "::"

        self._sync = HostSync(directory, self._ports.port, self._output.log_event)
        with block_interrupts():  # Its thread inherits that, so the supervisor can still delay a Ctrl-C.
            self._sync.start()
        self._wait_for_first_fetch(self._sync)
        return self._ports

    def _wait_for_first_fetch(self, sync: HostSync) -> None:
        """Keep a retired host, which systemd starts again and again, from taking work that it cannot do."""
        deadline_s = time.monotonic() + _FIRST_FETCH_WAIT_S
        while not (sync.status.fetched_s or sync.status.problem) and time.monotonic() < deadline_s:
            time.sleep(0.05)
        self.poll()

    def _check_requirements(self) -> None:
        """Raise StopError with all problems at once, since each may take a trip to the first host."""
        stack = self._stack
        problems = [*list_unshared_parts(stack), *list_foreign_settings(stack.configuration, self._options.host)]
        if self._is_joining:
            problems += list_missing_access(stack)
        if not problems:
            return

        if stack.configuration.file is None:
            problems.append("no edgewater.toml is in use; run `up` in a clone of the first host's project")
        action = "join, and the line has not been used" if self._is_joining else "start as a host of its cluster"
        raise StopError(f"this machine cannot {action}:" + "".join(f"\n  {problem}" for problem in problems))

    def _read_own_broker(self) -> Address | None:
        cluster = read_cluster(self._options.directory)
        return None if cluster is None else cluster.own_broker

    def _read_own_host(self) -> str:
        """Return the name or IP address by which the other hosts know this one, or ""."""
        broker = self._read_own_broker()
        return "" if broker is None else broker.host

    def _choose_ports(self, saved_ports: SavedPorts) -> BrokerPorts:
        stack = self._stack
        known_ports = saved_ports if self._has_joined else SavedPorts()
        if broker := self._read_own_broker():  # ports.json may have been deleted.
            known_ports = replace(known_ports, mqtts=known_ports.mqtts or broker.port)

        settings = load_settings(MqttSettings, "mqtt", file=stack.configuration.file)
        requested = get_requested_port(self._options.mqtt_port, stack.configuration)
        port, local_port = self._port_chooser.choose_tls(self.host, settings, requested, known_ports)
        ports = BrokerPorts(port or stack.ports.reserve_random(self.host), local_port)

        for old_port, new_port in ((known_ports.mqtts, ports.port), (known_ports.mqtt, ports.local_port)):
            if old_port not in (None, new_port):
                self._output.log_event(
                    f"{WARNING} the broker moves from port {old_port} to {new_port}; "
                    "sensors and programs that use the old one must be changed"
                )
        return ports

    def _join(self) -> None:
        from edgewater_server.stack.hosts.joining import join_cluster
        from lake.transaction_log.identity import open_storage, read_identity

        storage = open_storage(self._stack.lake)
        identity = read_identity(storage)
        lake = "" if identity is None else identity.lake_id, storage.location("")
        name = join_cluster(self._options.directory, self._options.join, broker_port=self._ports.port, lake=lake)
        self._output.log_event(f"joined the cluster as host {name}; later starts need no --join")

    def check_lake(self) -> None:
        """Rows in this folder need no migration, because it has never had a log or a lake."""
        if not self._is_joining:  # Otherwise joining has just checked it.
            check_shared_lake(self._stack.lake)
        if not self._plan.tolerates_failures:
            check_other_workers(self._stack)

    def check_generation(self) -> None:
        """Do nothing, because a further host is replaced by retiring it."""

    def start_console(self, saved_ports: SavedPorts) -> None:
        """Do nothing, because the console's users are a file on the first host."""

    def list_broker_options(self) -> Sequence[str]:
        from edgewater_server.stack.hosts.host_sync import list_broker_options

        return list_broker_options(self._options.directory)

    def start_servers(self, addresses: StackAddresses, saved_ports: SavedPorts) -> dict[str, int]:
        ports = {"mqtts": self._ports.port, "mqtt": self._ports.local_port}
        if gateway := start_gateway(self._stack, addresses, saved_ports, is_local=True):
            ports["gateway"] = int(gateway.rpartition(":")[2])
        return ports

    def note_functions(self, functions: Sequence[Path]) -> None:
        """Do nothing, because no agent starts here."""

    def note_first_mapping(self) -> None:
        """Do nothing, because only the CA needs to know."""

    def get_console_url(self) -> str:
        return ""

    def format_lines(self) -> RoleLines:
        host = self._read_own_host() or self.host
        return RoleLines(host, "console on the first host, which also runs the project's function files")

    def get_sync_status(self) -> HostSyncEntry | None:
        if self._sync is None:
            return None
        status = self._sync.status
        return HostSyncEntry(contact_at=status.fetched_s or None, error=status.problem, is_retired=status.is_retired)

    def poll(self) -> None:
        if self._sync is not None and self._sync.status.is_retired:
            raise StopError(
                f"host {read_host_name(self._options.directory)} has been retired, so it stops; disable its service, "
                "or join again with a new line from `edgewater enroll`"
            )

    def close(self) -> None:
        if self._sync is not None:
            self._sync.stop()
