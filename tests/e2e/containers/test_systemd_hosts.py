"""Follow "Run `up` as a service on each host" in docs/operator/cluster.md, with real systemd on two hosts."""

import json
import shlex
from pathlib import Path

import pytest

from tests.support.pages import blocks_of
from tests.support.processes import ROOT
from tests.support.services.container_images import server_environment_mounts
from tests.support.services.containers import Podman
from tests.support.services.host_cluster import HostCluster, host_cluster
from tests.support.services.systemd_machine import SystemdMachine
from tests.support.wait import DEADLINE_S, until

pytestmark = [pytest.mark.extended, pytest.mark.timeout(1800)]

PAGE = (ROOT / "docs" / "operator" / "cluster.md").read_text("utf-8")
VARIABLES, COMMANDS = blocks_of(PAGE.partition("## Run `up` as a service on each host")[2].partition("\n## ")[0])
SCRIPT = next(block for block in blocks_of((ROOT / "docs" / "operate.md").read_text("utf-8")) if block.title)


def install_environment(podman: Podman, cluster: HostCluster, name: str) -> SystemdMachine:
    """Boot a machine in the network of a host. Its Python environment is that of the server's image."""
    options = [
        *server_environment_mounts(podman),
        f"--volume={ROOT / 'deploy'}:/deploy:ro",
        f"--volume={cluster.repository}:/plant.git:ro",
        f"--hostname={name}",
        *(f"--add-host={host.name}.example:{host.machine.address}" for host in cluster.hosts.values()),
    ]
    network = f"ns:/proc/{cluster.hosts[name].machine.holder}/ns/net"
    machine = SystemdMachine(podman, options, packages=("sudo", "git"), network=network)

    machine.exec("useradd", "--system", "--home-dir", "/srv/edgewater", "edgewater")
    machine.exec("install", "-d", "-o", "edgewater", "-g", "edgewater", "/srv/edgewater")
    machine.exec("ln", "--symbolic", "/opt/edgewater", "/srv/edgewater/.venv")
    machine.exec("git", "config", "--system", "safe.directory", "*")  # The repository belongs to root.
    machine.write(SCRIPT.title, SCRIPT.text, "755")
    return machine


def start_service(machine: SystemdMachine, cluster: HostCluster, variables: str = "") -> None:
    logins = "".join(f"{name}={value}\n" for name, value in cluster.network.store.environment().items())
    machine.write(VARIABLES.title, logins + variables, "600")

    *commands, status = COMMANDS.text.replace("REPOSITORY", "/plant.git").splitlines()
    for command in commands:
        machine.exec("sh", "-c", f"cd / && {command}")
    until(lambda: machine.attempt("sh", "-c", status).returncode == 0, 3 * DEADLINE_S, "a good status", poll_s=2)


def wait_for_both_hosts(machine: SystemdMachine) -> None:
    def are_both_well() -> bool:
        result = machine.attempt("edgewater", "status", "--json")
        return result.returncode == 0 and len(json.loads(result.stdout).get("hosts") or ()) == 2

    until(are_both_well, 3 * DEADLINE_S, "two hosts without a problem", poll_s=2)


def test_further_host_joins_as_a_service_and_returns_after_a_reboot(podman: Podman, tmp_path: Path) -> None:
    with host_cluster(tmp_path) as cluster:
        cluster.add_settings('[mqtt]\nhost = "0.0.0.0"')
        cluster.use_kafka_and_bucket()
        with install_environment(podman, cluster, "first") as first:
            start_service(first, cluster)
            output = first.exec("edgewater", "enroll", "host:b", "--host", "b.example")
            (line,) = shlex.split(cluster.parse_line(output))

            with install_environment(podman, cluster, "b") as further:
                start_service(further, cluster, VARIABLES.text.replace("LINE", line))
                wait_for_both_hosts(further)

                further.reboot()
                wait_for_both_hosts(further)
                assert further.show("edgewater")["NRestarts"] == "0"
                assert "b, in a cluster with first" in further.journal("edgewater")
