"""Simulate two connected machines with Linux namespaces. Each has its own network, address and host name.

    with two_machines() as (server, device):
        subprocess.run([*server.inside, "hostname"])        # server, reached by the other one at server.address

This needs root and iproute2. The namespaces and the link disappear with the two processes that hold them.
"""

import contextlib
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass

from tests.support.wait import DEADLINE_S, until

HOSTS = {"server": "10.77.0.1", "device": "10.77.0.2"}


@dataclass(frozen=True, slots=True)
class Machine:
    """A simulated machine with its own namespaces."""

    name: str
    address: str
    holder: int

    @property
    def inside(self) -> list[str]:
        """The command prefix that runs a command on this machine."""
        return ["nsenter", "--target", str(self.holder), "--net", "--uts"]

    def run(self, *command: str) -> None:
        """Run a command on this machine. It must succeed."""
        subprocess.run([*self.inside, *command], check=True, capture_output=True, timeout=DEADLINE_S)


@contextlib.contextmanager
def open_machine(name: str, address: str) -> Iterator[Machine]:
    """Yield a machine without any link. Raise CalledProcessError if the kernel forbids namespaces."""
    script = f"hostname {name} && echo there && exec sleep infinity"
    holder = subprocess.Popen(
        ["unshare", "--net", "--uts", "sh", "-c", script], stdout=subprocess.PIPE, stderr=subprocess.PIPE
    )
    try:
        assert holder.stdout is not None
        if holder.stdout.readline() != b"there\n":
            raise subprocess.CalledProcessError(holder.wait(), "unshare --net --uts", stderr=holder.communicate()[1])
        yield Machine(name, address, holder.pid)
    finally:
        holder.kill()
        holder.communicate()


@contextlib.contextmanager
def two_machines() -> Iterator[tuple[Machine, Machine]]:
    """Yield the server and the device. Raise CalledProcessError if the kernel forbids namespaces."""
    with contextlib.ExitStack() as cleanup:
        machines = [cleanup.enter_context(open_machine(name, address)) for name, address in HOSTS.items()]
        server, device = machines
        server.run("ip", "link", "add", "cable", "type", "veth", "peer", "name", "cable", "netns", str(device.holder))
        for machine in machines:
            machine.run("ip", "address", "add", f"{machine.address}/24", "dev", "cable")
            machine.run("ip", "link", "set", "lo", "up")
            machine.run("ip", "link", "set", "cable", "up")
        until(lambda: _reaches(device, server), what="the cable")
        yield server, device


def _reaches(source: Machine, other: Machine) -> bool:
    """Return True if `source` can reach `other`. A refused connection proves that it can."""
    script = f"import socket; print(socket.socket().connect_ex(('{other.address}', 9)))"
    done = subprocess.run(
        [*source.inside, "python3", "-c", script], capture_output=True, timeout=DEADLINE_S, check=False
    )
    return done.stdout == b"111\n"


def missing_machines() -> str:
    """Return why the machines cannot be simulated, or an empty string if they can."""
    try:
        with two_machines():
            return ""
    except FileNotFoundError as error:
        return f"{error.filename} is missing (apt-get install iproute2 util-linux)"
    except subprocess.CalledProcessError as error:
        return f"network namespaces with a veth pair are not permitted here: {(error.stderr or b'').decode().strip()}"
