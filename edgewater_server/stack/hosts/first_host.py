"""The role of an `edgewater up` that runs alone or as the first host of a cluster.

It has the console and the agent and, if other machines can connect, the CA and the controller.
"""

import sqlite3
from collections.abc import Sequence
from pathlib import Path

from edgewater.errors import EdgewaterError, StopError
from edgewater.settings.loading import load_settings
from edgewater.system.network.listen_addresses import is_loopback
from edgewater.system.processes.container import is_container
from edgewater_server.brokers.mqtt_broker.settings import MqttSettings
from edgewater_server.stack import console_service
from edgewater_server.stack.boot_plan import BootPlan, is_systemd_service
from edgewater_server.stack.controller_service import start_controller
from edgewater_server.stack.event_labels import WARNING
from edgewater_server.stack.gateway_service import start_gateway
from edgewater_server.stack.last_run import LastRun
from edgewater_server.stack.migration_check import check_migrated, check_other_workers
from edgewater_server.stack.remote_devices import RemoteDeviceAccess
from edgewater_server.stack.settings_check import check_bucket
from edgewater_server.stack.stack import Stack, StackAddresses
from edgewater_server.stack.up_addresses import PortChooser, choose_host, choose_http_host, get_requested_port
from edgewater_server.stack.up_options import UpOptions
from edgewater_server.stack.up_output import UpOutput
from edgewater_server.stack_files.data_directory import SavedPorts
from lake.stores.location import find_lake_of
from lake.stores.object_store_url import is_url
from stream_jobs.cluster.hosts import read_cluster
from stream_jobs.worker.stack_start import EXISTING_LAKE_VARIABLE

from .checks import list_unshared_parts
from .replacement import check_generation, check_still_first
from .role import BrokerPorts, RoleLines


class FirstHost:
    """A `HostRole`. `options.device` must be the name of the stack's own agent."""

    def __init__(
        self,
        options: UpOptions,
        stack: Stack,
        output: UpOutput,
        plan: BootPlan,
        last_run: LastRun,
        port_chooser: PortChooser,
    ) -> None:
        self._options = options
        self._stack = stack
        self._output = output
        self._plan = plan
        self._last_run = last_run
        self._port_chooser = port_chooser
        configuration = stack.configuration
        self._mqtt = load_settings(MqttSettings, "mqtt", file=configuration.file)
        self.host = choose_host(options.host, configuration, self._mqtt.host)
        self.http_host = choose_http_host(configuration)
        self._remote_access: RemoteDeviceAccess | None = None
        """Set if other machines can connect and the settings name no certificate for the broker."""
        self._local_port = 0
        self._console_port = 0
        self._gateway = ""
        self._address_error = ""

    def prepare(self, saved_ports: SavedPorts) -> BrokerPorts:
        options = self._options
        stack = self._stack
        check_still_first(stack)
        has_ca = not is_loopback(self.host) and not self._mqtt.identity
        self._check_cluster(has_ca=has_ca)
        if not is_loopback(self.http_host):
            self._output.log_event(
                f"{WARNING} [agent] http_host is {self.http_host}: HTTP functions have no authentication, so any "
                "machine that can reach this one can call them"
            )

        requested = get_requested_port(options.mqtt_port, stack.configuration)
        if has_ca:
            own_device = options.device if options.functions else ""
            function_file = options.functions[0].name if options.functions else ""
            self._remote_access = RemoteDeviceAccess(
                options.directory, self.host, stack.configuration, own_device, function_file
            )
            port, self._local_port = self._port_chooser.choose_tls(self.host, self._mqtt, requested, saved_ports)
        else:
            port = self._port_chooser.choose("mqtt", self.host, requested, saved_ports.mqtt)
            if self._mqtt.identity:
                self._local_port = stack.ports.reserve_configured("127.0.0.1", self._mqtt.local_port or 0)
        return BrokerPorts(port, self._local_port)

    def _check_cluster(self, *, has_ca: bool) -> None:
        """Raise StopError if further hosts have joined, and could not work with this start."""
        cluster = read_cluster(self._options.directory)
        if cluster is None:
            return

        problems = list_unshared_parts(self._stack)
        if not has_ca:
            problems.append("the other hosts need this one's CA and broker; use --host 0.0.0.0, and no [mqtt] identity")
        if problems:
            commands = " and ".join(f"`edgewater ca revoke host:{host.name}`" for host in cluster.others)
            raise StopError(
                f"this is the first host of a cluster, but {'; '.join(problems)}. "
                f"To run alone instead, stop the other hosts and retire them with {commands}"
            )

    def check_lake(self) -> None:
        stack = self._stack
        exists = check_bucket(stack.lake) if is_url(stack.lake) else find_lake_of(Path(stack.lake)) is not None
        check_migrated(stack)
        if not exists and not self._options.new_lake:
            self._last_run.refuse_new_lake(stack.lake)
        if not exists:
            stack.supervisor.environment.pop(EXISTING_LAKE_VARIABLE, None)
        # A server that restarts must accept its sensors' messages even so. Its worker is refused, and says why.
        # A restored copy is always checked, because its original may still run.
        is_restart = exists and self._plan.tolerates_failures and bool(self._last_run.lake)
        if stack.configuration.external_log and not is_restart:
            check_other_workers(stack)

    def check_generation(self) -> None:
        check_generation(self._stack, self._output.log_event)

    def start_console(self, saved_ports: SavedPorts) -> None:
        self._console_port = console_service.start_console(
            self._stack, saved_ports, self.host, self._output.print, checks_ports=not self._plan.tolerates_failures
        )

    def list_broker_options(self) -> Sequence[str]:
        return () if self._remote_access is None else self._remote_access.prepare_broker()

    def start_servers(self, addresses: StackAddresses, saved_ports: SavedPorts) -> dict[str, int]:
        stack = self._stack
        access = self._remote_access
        ports = {"mqtt": addresses.mqtt_port}
        if access is not None:
            ports = {"mqtt": self._local_port, **access.start_ca(stack, addresses.mqtt_port, saved_ports)}
        if self._console_port:
            ports["console"] = self._console_port

        self._gateway = start_gateway(stack, addresses, saved_ports)
        if self._gateway:
            ports["gateway"] = int(self._gateway.rpartition(":")[2])
        if access is not None:
            ports |= start_controller(stack, addresses, access, self._gateway, saved_ports, self._output.log_event)
        return ports

    def note_functions(self, functions: Sequence[Path]) -> None:
        if self._remote_access is not None and functions:
            self._remote_access.set_own_device(self._options.device, functions[0].name)

    def note_first_mapping(self) -> None:
        if self._remote_access is not None:
            self._remote_access.note_first_mapping()

    def get_console_url(self) -> str:
        options = self._options
        return console_service.get_console_url(self._console_port, options.directory, self.host, options.config)

    def format_lines(self) -> RoleLines:
        options = self._options
        console = console_service.format_console_line(self._console_port, options.directory, self.host, options.config)
        return RoleLines(self.host, console, self._gateway, self._format_join_command())

    def _format_join_command(self) -> str:
        if self._remote_access is None:
            return ""
        try:
            self._remote_access.record_addresses()
            # Whoever reads a token can join and receive the deployed secrets, so none may reach a log.
            if self._plan.is_unattended or is_container() or is_systemd_service():
                return self._remote_access.format_enroll_hint()
            return self._remote_access.create_join_command()
        except sqlite3.OperationalError as error:  # A full disk prevents storing the addresses and the token.
            return f"  join    unavailable ({error}); run `edgewater enroll` when that is fixed"

    def get_sync_status(self) -> None:
        return None

    def poll(self) -> None:
        """Keep the broker's certificate valid for this machine's addresses. A damaged CA must not end `up`."""
        check_still_first(self._stack)
        try:
            if self._remote_access is not None and self._remote_access.poll_address_change():
                self._remote_access.record_addresses()
                self._output.log_event(
                    "this machine's address has changed; "
                    f"`{self._remote_access.enroll_command}` prints the new line for other machines"
                )
        except (EdgewaterError, OSError, sqlite3.Error) as error:
            if self._address_error != str(error):
                self._address_error = str(error)
                self._output.log_event(f"{WARNING} the broker's certificate cannot be updated (will retry): {error}")

    def close(self) -> None:
        """Do nothing, because the stack stops all that this role has started."""
