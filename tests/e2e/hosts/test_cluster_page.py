"""Follow docs/operator/cluster.md from a project that has lived on one machine. No device is touched on the way."""

import re
import shutil
from pathlib import Path

import pytest

from tests.support.pages import blocks_of
from tests.support.processes import ROOT
from tests.support.services.host_checks import check_each_row_once, check_resumption, read_numbers, wait_for_new_rows
from tests.support.services.host_cluster import BUCKET, JOB_FILE, HostCluster, host_cluster
from tests.support.services.released import released_program
from tests.support.wait import DEADLINE_S, until

pytestmark = [pytest.mark.extended, pytest.mark.timeout(1500)]

PAGE = (ROOT / "docs" / "operator" / "cluster.md").read_text("utf-8")
RELEASE_WITHOUT_STANDBYS = "51d716c7"


class Operator:
    """Types the page's commands in their order, each on the host that its prompt names."""

    def __init__(self, cluster: HostCluster) -> None:
        self.commands = re.findall(r"^    (\w+)\$ +(.*)$", PAGE, re.MULTILINE)
        self._cluster = cluster
        self._backups = cluster.network.directory / "backups"
        self._values = {"REPOSITORY": str(cluster.repository), "BACKUPS": str(self._backups)}

    def type_through(self, last: str) -> str:
        """Run the next commands, up to the one that contains `last`, and return the output of that one."""
        while True:
            host, line = self.commands.pop(0)
            output = self._type(host, re.sub(r"\b[A-Z]{4,}\b", lambda word: self._values[word[0]], line))
            if last in line:
                return output

    def _type(self, host: str, line: str) -> str:
        if line.startswith("edgewater up"):
            self._cluster.start(host, line)
            return ""
        if line == "edgewater status":
            self._cluster.wait_for_problems(host)

        output = self._cluster.hosts[host].run(line)
        if "enroll" in line:
            self._values["LINE"] = self._cluster.parse_line(output)
        if "backup " in line:
            self._values["BACKUP"] = str(max(self._backups.glob("edgewater-*")))
        return output


def move_to_three_hosts(cluster: HostCluster, operator: Operator) -> None:
    cluster.stop("first")
    (block,) = (block for block in blocks_of(PAGE) if block.words == ["toml"])
    cluster.add_settings(block.text.replace("kafka.example.com:9092", cluster.kafka.bootstrap_servers))
    cluster.lake = BUCKET

    status = operator.type_through("edgewater status")
    assert all(re.search(rf"\b{host}\b", status) for host in cluster.hosts), status
    check_each_row_once(cluster)


def edit_and_upgrade(cluster: HostCluster, operator: Operator) -> None:
    cluster.add_column("highest")
    cluster.first.run(f"git commit -m edit {JOB_FILE}")
    operator.type_through("git pull")
    operator.type_through("git pull")
    until(lambda: "highest" in cluster.query("totals", "FROM totals")[0], what="the new column")

    cluster.stop("b")
    operator.type_through("edgewater up")
    cluster.stop("first")
    cluster.start("first")

    # An agent that has lost its broker asks the CA within a minute, so this test need not wait for a day.
    standbys = cluster.devices["pump-1"].folder / "spool" / "identity" / "standby-brokers.txt"
    until(lambda: standbys.exists() and "c.example" in standbys.read_text(), 3 * DEADLINE_S, "the agent's standbys")


def erase_while_a_host_is_away(cluster: HostCluster) -> None:
    tenant = cluster.add_sensor("tenant")
    tenant.address = cluster.hosts["c"].machine.address
    wait_for_new_rows(cluster, "tenant")
    cluster.cut_from_kafka("c")
    accepted_count = len(tenant.list_accepted())
    until(lambda: len(tenant.list_accepted()) > accepted_count + 3, what="messages that only the journal has")
    cluster.kill("c")
    cluster.erase_sensor("tenant")
    cluster.recover("c")

    # The journal is read in order, so the erased messages have passed when this sensor's arrive.
    cluster.devices["meter"].address = cluster.hosts["c"].machine.address
    wait_for_new_rows(cluster, "meter")
    check_each_row_once(cluster)


def revoke_a_sensor_and_retire_a_host(cluster: HostCluster, operator: Operator) -> None:
    meter = cluster.devices["meter"]
    cluster.first.run("edgewater ca revoke meter")
    until(lambda: meter.is_refused, what="a further host to refuse the sensor")

    cluster.stop("c")
    operator.type_through("ca revoke")
    cluster.wait_for_problems("b")


def lose_and_restore_the_first_host(cluster: HostCluster, operator: Operator) -> None:
    operator.type_through("edgewater backup")
    wait_for_new_rows(cluster, "pump-1", "old")
    door = cluster.devices["door"]
    door.address = cluster.hosts["b"].machine.address
    check_each_row_once(cluster)  # What is in the journal of the first host would be lost with its disk.

    cluster.kill("first")
    shutil.rmtree(cluster.first.disk)
    spooled_number = len(cluster.devices["old"].list_sent()) + 1
    check_resumption(cluster, cluster.devices["pump-1"], "door")
    assert max(read_numbers(cluster)["old"]) < spooled_number < len(cluster.devices["old"].list_sent())

    cluster.reconnect("first")
    operator.type_through("edgewater up")
    assert not (cluster.first.project / "edgewater-data" / "lake").exists()
    wait_for_new_rows(cluster, "pump-1", "old", "door")


def read_agent_version(cluster: HostCluster, device: str) -> str:
    entries = cluster.read_status("b")["devices"]["devices"]
    return next(entry["agent_version"] for entry in entries if entry["device"] == device)


def test_lived_project_grows_to_three_hosts_and_survives_their_losses(tmp_path: Path) -> None:
    release = released_program(RELEASE_WITHOUT_STANDBYS)
    with host_cluster(tmp_path) as cluster:
        cluster.commit_often()
        cluster.start("first")
        agents = cluster.add_agent("pump-1"), cluster.add_agent("old", release)
        cluster.add_sensor("meter")
        cluster.add_sensor("door")
        wait_for_new_rows(cluster)

        operator = Operator(cluster)
        move_to_three_hosts(cluster, operator)
        edit_and_upgrade(cluster, operator)
        erase_while_a_host_is_away(cluster)
        revoke_a_sensor_and_retire_a_host(cluster, operator)
        lose_and_restore_the_first_host(cluster, operator)

        assert operator.commands == []
        check_each_row_once(cluster)
        assert cluster.devices["meter"].is_refused
        assert all(agent.program.process.poll() is None for agent in agents)
        # A bridge that has just taken over the device learns its version from the next report.
        version = until(lambda: read_agent_version(cluster, "old"), what="the old agent's report", poll_s=2)
        assert version.startswith("0.7.")
        cluster.wait_for_problems("b")
