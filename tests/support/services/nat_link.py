"""Put a simulated device behind a router of its own, whose NAT is Linux's connection tracking.

This needs root, iproute2 and iptables. Everything is configured in namespaces that end with the `with` block.
"""

import contextlib
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from tests.support.services.two_machines import Machine, open_machine

_ETHERNET_HEADER_BYTES = 14
_MAC = "02:00:00:00:00:0{}"
_SCALED_ENTRY = """\
import sys
from edge_agent.uplink import idle_keepalive
from edgewater.cli.main import main
from edgewater.tls import paho_adapter
idle_keepalive.INTERVALS_S = {intervals_s}
idle_keepalive.JITTER_S = paho_adapter._PROBE_RETRY_S = 1
sys.exit(main())
"""


@dataclass(frozen=True, slots=True)
class Nat:
    """A NAT that forgets a connection after `timeout_s` of silence. It then resets or drops the device's packets."""

    timeout_s: int
    resets: bool


def edgewater_with_keepalive_intervals(intervals_s: tuple[int, ...], *arguments: str | Path) -> list[str]:
    """Return the command line of an agent with shorter steps, for a NAT with a shorter timeout than any real one."""
    return [sys.executable, "-c", _SCALED_ENTRY.format(intervals_s=intervals_s), *map(str, arguments)]


@contextlib.contextmanager
def device_behind_router(server: Machine, number: int, nat: Nat | None) -> Iterator[Machine]:
    """Yield a device that reaches `server`. Each device of one server needs another `number`, up to 255."""
    outside, inside = f"10.78.{number}", f"10.79.{number}"
    with open_machine("router", f"{inside}.1") as router, open_machine("device", f"{inside}.2") as device:
        _connect(f"wan{number}", (server, f"{outside}.1"), (router, f"{outside}.2"))
        _connect("cable", (router, router.address), (device, device.address))
        server.run("ip", "route", "add", f"{inside}.0/24", "via", f"{outside}.2")
        router.run("ip", "route", "add", "default", "via", f"{outside}.1")
        device.run("ip", "route", "add", "default", "via", router.address)
        device.run("ip", "link", "set", "lo", "up")

        _set_sysctl(router, "ipv4/ip_forward", 1)
        if nat is not None:
            _enable_nat(router, f"wan{number}", nat)
        yield device


def count_ip_bytes(device: Machine) -> int:
    """Return the IP bytes that the device has sent and received so far, including those that its router dropped."""
    lines = Path(f"/proc/{device.holder}/net/dev").read_text().splitlines()
    (counters,) = [line.partition(":")[2].split() for line in lines if "cable:" in line]
    frame_bytes = int(counters[0]) + int(counters[8])
    packets = int(counters[1]) + int(counters[9])
    return frame_bytes - packets * _ETHERNET_HEADER_BYTES


def _connect(link: str, *ends: tuple[Machine, str]) -> None:
    """Join two machines with a link that carries neither IPv6 nor ARP."""
    (first, _), (second, _) = ends
    first.run("ip", "link", "add", link, "type", "veth", "peer", "name", link, "netns", str(second.holder))
    for side, (machine, address) in enumerate(ends):
        _, peer_address = ends[1 - side]
        if Path("/proc/sys/net/ipv6").is_dir():
            _set_sysctl(machine, f"ipv6/conf/{link}/disable_ipv6", 1)
        # With offloading, several segments would be counted as one packet with one header.
        machine.run("ip", "link", "set", link, "address", _MAC.format(side), "gso_max_segs", "1", "up")
        machine.run("ip", "address", "add", f"{address}/24", "dev", link)
        machine.run("ip", "neigh", "replace", peer_address, "lladdr", _MAC.format(1 - side), "dev", link)


def _enable_nat(router: Machine, outside_link: str, nat: Nat) -> None:
    verdict = ("REJECT", "--reject-with", "tcp-reset") if nat.resets else ("DROP",)
    router.run("iptables", "-t", "nat", "-A", "POSTROUTING", "-o", outside_link, "-j", "MASQUERADE")
    router.run("iptables", "-A", "FORWARD", "-p", "tcp", "-m", "conntrack", "--ctstate", "INVALID", "-j", *verdict)
    router.run("iptables", "-A", "INPUT", "-p", "tcp", "-j", *verdict)

    # By default, Linux would pick a forgotten connection up again.
    _set_sysctl(router, "netfilter/nf_conntrack_tcp_loose", 0)
    _set_sysctl(router, "netfilter/nf_conntrack_tcp_timeout_established", nat.timeout_s)


def _set_sysctl(machine: Machine, name: str, value: int) -> None:
    machine.run("sh", "-c", f"echo {value} > /proc/sys/net/{name}")
