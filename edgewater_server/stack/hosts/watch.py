"""Follow a cluster's list of hosts while `up` runs, and empty the host's journals when it stops.

Limits: a stopping host waits DRAIN_TIMEOUT_S for its journals. What remains is stored after its next start.
"""

import time
from collections.abc import Callable

from edgewater.errors import StopError
from edgewater.text.plurals import count_of
from edgewater_server.stack.boot_plan import INGESTION
from edgewater_server.stack.event_labels import WARNING
from edgewater_server.stack.stack import Stack
from stream_jobs.cluster.generation import is_replaced
from stream_jobs.cluster.hosts import FIRST_HOST, read_cluster, read_host_name
from stream_jobs.ingest.mappings.stack_journal import JOURNAL_FOLDER, list_journals

DRAIN_TIMEOUT_S = 15.0
_DRAIN_POLL_S = 0.2
_BROKER_CLIENTS = ("bridge", "gateway", "controller", "mapping")
"""The services that read the list of hosts only when they start."""


class ClusterWatch:
    """The hosts that the services of `stack` know. It has none until `load()`, or if the stack is in no cluster."""

    def __init__(self, stack: Stack, report: Callable[[str], None]) -> None:
        self._stack = stack
        self._report = report
        self._own_name = read_host_name(stack.directory)
        self._brokers: dict[str, str] = {}
        self._error = ""

    def load(self) -> None:
        """Read the list before the services start. Raise StopError if it is damaged."""
        self._own_name = read_host_name(self._stack.directory)
        self._brokers = self._read_brokers()

    def _read_brokers(self) -> dict[str, str]:
        cluster = read_cluster(self._stack.directory)
        return {} if cluster is None else {host.name: host.broker for host in cluster.hosts}

    @property
    def host_name(self) -> str | None:
        """This host's name, or None if it is in no cluster."""
        return self._own_name if self._brokers or self._own_name != FIRST_HOST else None

    @property
    def required_services(self) -> tuple[str, ...]:
        """The services that can end a running `up`. In a cluster, sensors are served while a link is cut."""
        return ("mqtt",) if self.host_name else INGESTION

    def describe(self) -> str:
        """Return the banner's words for this host, or ""."""
        others = [name for name in self._brokers if name != self._own_name]
        if not others:
            return self.host_name or ""
        return f"{self._own_name}, in a cluster with {', '.join(others)}"

    def poll(self) -> None:
        """Restart the services that connect to all brokers if a host has joined, left or moved."""
        try:
            brokers = self._read_brokers()
        except (StopError, OSError) as error:
            if self._error != str(error):
                self._error = str(error)
                self._report(f"{WARNING} the services keep their list of hosts: {error}")
            return
        self._error = ""
        if brokers == self._brokers:
            return

        previous, self._brokers = self._brokers, brokers
        for name in {**previous, **brokers}:
            if name != self._own_name and previous.get(name) != brokers.get(name):
                self._report(_describe_change(name, previous.get(name), brokers.get(name)))

        supervisor = self._stack.supervisor
        supervisor.require_only(self.required_services)
        for name in _BROKER_CLIENTS:
            if name in supervisor.services:
                supervisor.restart(name)

    def drain_journals(self) -> None:
        """Store what this host has acknowledged. Unlike a single server, it may never start again."""
        supervisor = self._stack.supervisor
        has_journals = bool(list_journals(self._stack.directory / JOURNAL_FOLDER))
        if not (self._owes_journals() and has_journals and "mapping" in supervisor.services):
            return

        try:
            self._disconnect_devices()
            deadline_s = time.monotonic() + DRAIN_TIMEOUT_S
            while self._count_journaled() and time.monotonic() < deadline_s:
                supervisor.check()
                time.sleep(_DRAIN_POLL_S)
        except (StopError, OSError) as error:
            self._report(f"{WARNING} the journals cannot be emptied: {error}")

    def report_journals(self) -> None:
        """Say what the journals of a stopped host still have."""
        try:
            remaining = self._count_journaled() if self._owes_journals() else {}
        except StopError as error:
            self._report(f"{WARNING} the journals may still have messages: {error}")
            return

        for mapping, count in remaining.items():
            self._report(
                f"{WARNING} the journal of mapping {mapping} still has {count_of(count, 'message')} that no other host "
                "can store; start this host again as a member of the cluster, when it can reach Kafka"
            )

    def _owes_journals(self) -> bool:
        """Return False on a replaced first host too, whose successor may have the same messages from the backup."""
        return bool(self.host_name) and not is_replaced(self._stack.directory)

    def _disconnect_devices(self) -> None:
        """Restart the broker so that only this machine's programs reach it. Otherwise the journals would fill again."""
        broker = self._stack.supervisor.services["mqtt"]
        broker.command = [*broker.command, "--host", "127.0.0.1", "--port", "0", "--plain-text-port", "0"]
        self._stack.supervisor.restart("mqtt")

    def _count_journaled(self) -> dict[str, int]:
        """Return the number of messages by mapping, without the empty journals."""
        from edgewater_server.brokers.mqtt_broker.journal import read_journal  # It loads asyncio.

        paths = list_journals(self._stack.directory / JOURNAL_FOLDER)
        return {path.stem: count for path in paths if (count := len(read_journal(path).records))}


def _describe_change(name: str, previous_broker: str | None, broker: str | None) -> str:
    if broker is None:
        return f"host {name} has left the cluster"
    if previous_broker is None:
        return f"host {name} has joined the cluster, with its broker at {broker}"
    return f"the broker of host {name} has moved to {broker}"
