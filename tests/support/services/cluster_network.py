"""Run Kafka, Mosquitto and SeaweedFS in a network namespace, and their clients in others whose links can be cut.

    with cluster_network(tmp_path) as network:
        machine = network.add_machine("a")
        bridge = network.start(machine, "bridge-a", "bridge", "run", "--mqtt", network.mqtt.url)
        network.cut(machine, network.mqtt.port, Direction.BOTH)
        network.heal(machine)

Every machine finds the servers on its own loopback address, from where the kernel forwards each packet. So a cut is
silent for both ends of a connection. No namespace has a route to the outside. This needs root, iproute2 and nftables.
"""

import contextlib
import ctypes
import enum
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

from tests.support.processes import Product, edgewater
from tests.support.required import nft_binary, requires
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.seaweedfs_server import SeaweedFs
from tests.support.services.servers import Kafka
from tests.support.services.two_machines import Machine, open_machine
from tests.support.wait import DEADLINE_S

LAKE = "s3://edgewater/lake"
_HUB_ADDRESS = "10.76.0.1"
_CLONE_NEWNET = 0x40000000


class Direction(enum.Flag):
    TO_SERVER = enum.auto()
    FROM_SERVER = enum.auto()
    BOTH = TO_SERVER | FROM_SERVER


@contextlib.contextmanager
def enter_network(machine: Machine) -> Iterator[None]:
    """Put the sockets, threads and processes that this thread creates on `machine`. Do not use the fork server here."""

    def switch(descriptor: int) -> None:
        if ctypes.CDLL(None, use_errno=True).setns(descriptor, _CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), "setns failed")

    with open("/proc/thread-self/ns/net", "rb") as own, open(f"/proc/{machine.holder}/ns/net", "rb") as other:
        switch(other.fileno())
        try:
            yield
        finally:
            switch(own.fileno())


class HubNetwork:
    """Machines that reach each other through the machine `hub`, which has the object store and any other servers."""

    def __init__(self, directory: Path, exits: contextlib.ExitStack) -> None:
        self.directory = directory
        self._exits = exits
        self._machine_count = 0
        self.hub = self._open_machine("hub", _HUB_ADDRESS)
        self.hub.run("sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward")
        to_loopback = f"ip daddr {_HUB_ADDRESS} ip protocol tcp dnat to 127.0.0.1"
        _add_rule(self.hub, "forwarding", "nat", "prerouting", to_loopback)

        with enter_network(self.hub):
            self.store = exits.enter_context(SeaweedFs(directory))
        self.server_ports = [self.store.port]
        """The hub's ports that each new machine has on its own loopback address."""

    def _open_machine(self, name: str, address: str) -> Machine:
        machine = self._exits.enter_context(open_machine(name, address))
        machine.run("ip", "link", "set", "lo", "up")
        machine.run("sh", "-c", "echo 1 > /proc/sys/net/ipv4/conf/all/route_localnet")
        (self.directory / name).mkdir()
        return machine

    def add_machine(self, name: str) -> Machine:
        """Return a new machine with a cable to the hub, which reaches it at its `address`."""
        self._machine_count += 1
        machine = self._open_machine(name, f"10.76.1.{self._machine_count}")
        cable = f"cable{self._machine_count}"
        self.hub.run("ip", "link", "add", cable, "type", "veth", "peer", "name", cable, "netns", str(machine.holder))
        for end, peer in ((self.hub, machine), (machine, self.hub)):
            end.run("ip", "address", "add", end.address, "peer", peer.address, "dev", cable)
            end.run("ip", "link", "set", cable, "up")
        machine.run("ip", "route", "add", "10.76.1.0/24", "via", _HUB_ADDRESS)

        _add_rule(machine, "forwarding", "nat", "postrouting", f"oifname {cable} masquerade")
        for port in self.server_ports:
            self.forward(machine, port)
        return machine

    def forward(self, machine: Machine, port: int) -> None:
        """Lead a loopback port of `machine` to the same one of the hub."""
        _add_rule(machine, "forwarding", "nat", "output", f"tcp dport {port} dnat to {_HUB_ADDRESS}")

    def cut(self, machine: Machine, port: int, direction: Direction = Direction.BOTH) -> None:
        """Drop the packets between `machine` and a server's port. The receiver drops them, so no sender notices."""
        table = f"cut{machine.holder}"
        if Direction.TO_SERVER in direction:
            _add_rule(self.hub, table, "filter", "input", f"ip saddr {machine.address} tcp dport {port} drop")
        if Direction.FROM_SERVER in direction:
            _add_rule(machine, table, "filter", "input", f"tcp sport {port} drop")

    def cut_cable(self, machine: Machine) -> None:
        """Drop all packets from and to `machine`."""
        table = f"cut{machine.holder}"
        _add_rule(self.hub, table, "filter", "prerouting", f"ip saddr {machine.address} drop")
        _add_rule(machine, table, "filter", "prerouting", "iifname != lo drop")

    def cut_between(self, machine: Machine, other: Machine) -> None:
        """Drop the packets between two machines, until `machine` is healed."""
        pair = f"{{ {machine.address}, {other.address} }}"
        _add_rule(self.hub, f"cut{machine.holder}", "filter", "forward", f"ip saddr {pair} ip daddr {pair} drop")

    def cut_server(self, machine: Machine, port: int) -> None:
        """Drop all packets to a port of the hub, also from the hub itself, until `machine` is healed."""
        _add_rule(self.hub, f"cut{machine.holder}", "filter", "input", f"tcp dport {port} drop")

    def cut_writes(self, machine: Machine) -> None:
        """Drop the packets from `machine` to the store that begin a PUT request."""
        is_put = f"tcp dport {self.store.port} @ih,0,32 0x{b'PUT '.hex()}"
        _add_rule(self.hub, f"cut{machine.holder}", "filter", "input", f"ip saddr {machine.address} {is_put} drop")

    def heal(self, machine: Machine) -> None:
        """End all cuts of `machine`."""
        for end in (self.hub, machine):
            end.run(nft_binary(), f"add table ip cut{machine.holder}; delete table ip cut{machine.holder}")


class ClusterNetwork(HubNetwork):
    """A network whose hub also runs Kafka and Mosquitto. `environment` points a service to the log and the lake."""

    def __init__(self, directory: Path, exits: contextlib.ExitStack) -> None:
        super().__init__(directory, exits)
        self.kafka = Kafka(directory / "kafka", directory / "kafka-run")
        self.kafka.process.forked = False
        exits.callback(self.kafka.kill)
        with enter_network(self.hub):
            self.mqtt = exits.enter_context(Mosquitto(directory / "mosquitto"))
            self.kafka.start()

        self.server_ports += [self.kafka.port, self.mqtt.port]
        self.environment = self.store.environment() | {
            "EDGEWATER_KAFKA_CLIENT__BOOTSTRAP_SERVERS": self.kafka.bootstrap_servers,
            "EDGEWATER_WORKER__LAKE": LAKE,
        }

    def start(self, machine: Machine, name: str, *arguments: str | Path, **variables: str) -> Product:
        """Start `edgewater ARGUMENTS --name NAME --run-dir ...` on `machine`. It is killed at the end."""
        home = self.directory / machine.name
        command = [*machine.inside, *edgewater(*arguments, "--name", name, "--run-dir", home / "run")]
        # Processes that share a temporary folder tell each other of changes to the lake, which machines cannot.
        service = Product(home / "run", name, command, environment=self.environment | {"TMPDIR": str(home)} | variables)
        self._exits.callback(service.kill)
        return service.start()

    def run(self, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
        """Run `edgewater ARGUMENTS` on the hub."""
        return subprocess.run(
            [*self.hub.inside, *edgewater(*arguments)],
            env=os.environ | self.environment,
            cwd=self.directory / "hub",
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
            check=False,
        )


def _add_rule(machine: Machine, table: str, kind: str, hook: str, rule: str) -> None:
    chain = f"add chain ip {table} {hook} {{ type {kind} hook {hook} priority 0; }}"
    machine.run(nft_binary(), f"add table ip {table}; {chain}; add rule ip {table} {hook} {rule}")


@contextlib.contextmanager
def cluster_network(directory: Path) -> Iterator[ClusterNetwork]:
    """Start the servers with their files in `directory`. Skip the test if they cannot run."""
    for part in ("two-machines", "nftables", "kafka", "mosquitto", "seaweedfs"):
        requires(part)
    with contextlib.ExitStack() as exits:
        yield ClusterNetwork(directory, exits)
