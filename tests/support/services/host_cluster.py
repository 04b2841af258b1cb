"""Run one project with `edgewater up` on several computers, around Apache Kafka and SeaweedFS, and break them.

    with host_cluster(tmp_path) as cluster:
        cluster.use_kafka_and_bucket()
        cluster.start("first")
        cluster.clone("b")
        cluster.join("b")
        cluster.add_agent("pump")
        cluster.kill("first")

The hosts share only a git repository. Kafka and the bucket run on the hub of a `HubNetwork`. With three nodes, each
host takes one with it when it is killed or loses its cable. A failure prints each host's status and logs.
"""

import contextlib
import json
import os
import re
import shlex
import signal
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from edgewater_server.brokers.kafka.nodes import KafkaCluster, KafkaSettings
from tests.support.required import requires
from tests.support.services.cluster_network import HubNetwork, enter_network
from tests.support.services.computers import Computer, Program
from tests.support.services.lake_reader import LakeReader
from tests.support.services.numbered_devices import NumberedAgent, NumberedSensor
from tests.support.services.receivers import web_server
from tests.support.wait import DEADLINE_S, until

BUCKET = "s3://plant/lake"
JOB_FILE = "tally.py"
_HOSTS = ("first", "b", "c")
_KAFKA_PORT = 9092
_JOB = """\
from edgewater import Job

job = Job("tally")
job.sql(
    "totals",
    "SELECT device, time_bucket(INTERVAL '1 day', ts) AS day, count(*) AS n "
    "FROM readings WHERE name = 'number' GROUP BY ALL",
    stored=True,
)

@job.step(stream="readings", table="counted", key="device", state={"count": 0})
def count(row, state):
    if row["name"] == "number":
        state["count"] += 1
        return {"number": row["value"], "position": state["count"]}
"""
_FUNCTION = """\
from edgewater import every

@every(2)
def server():
    return {"heartbeat": 1}
"""
_SETTINGS = """\
[project]
files = ["server.py", "tally.py"]

[[mappings]]
name = "sensors"
preset = "number"

[[alarms]]
name = "too hot"
reading = "temperature"
above = 80
to = "hook"

[[alarms]]
name = "silent"
silent = "10s"
device = "door"
to = "hook"

[to.hook]
http = "http://{webhook}/"
"""


class HostCluster:
    """The hosts, of which only the first has the project yet, and the computer of the devices."""

    def __init__(self, directory: Path, node_count: int, exits: contextlib.ExitStack) -> None:
        self._exits = exits
        self._started_s = time.monotonic()
        self.network = HubNetwork(directory, exits)
        self.kafka = KafkaCluster(directory / "kafka", KafkaSettings(nodes=node_count, port=_KAFKA_PORT, heap_mib=256))
        self.network.server_ports += [node.port for node in self.kafka.nodes]
        exits.callback(self._kill_kafka)
        with enter_network(self.network.hub):
            self.kafka.start()
            self.network.store.make_bucket("plant")
            self._webhook = exits.enter_context(web_server())
        self._reader = exits.enter_context(contextlib.closing(LakeReader(self.network)))

        self.hosts = {name: Computer(self.network, name, exits) for name in _HOSTS}
        self.first = self.hosts["first"]
        self.field = Computer(self.network, "field", exits)
        self.ups: dict[str, Program] = {}
        self.devices: dict[str, NumberedAgent | NumberedSensor] = {}
        self.erased: list[str] = []
        self.lake = str(self.first.project / "edgewater-data" / "lake")
        self.repository = directory / "plant.git"
        self._create_project()

    def _kill_kafka(self) -> None:
        for pid in self.kafka.pids.values():
            os.kill(pid, signal.SIGKILL)
        self.kafka.stop()

    def note(self, text: str) -> None:
        print(f"{time.strftime('%H:%M:%S')} {time.monotonic() - self._started_s:4.0f} s  {text}", flush=True)

    # The project

    def _create_project(self) -> None:
        self.first.run("git config --global user.name operator && git config --global user.email operator@example.com")
        self.first.run(f"git init -q --bare -b main {self.repository} && git clone -q {self.repository} plant")
        settings = _SETTINGS.format(webhook=f"{self.network.hub.address}:{self._webhook.server_port}")
        for name, text in {"edgewater.toml": settings, JOB_FILE: _JOB, "server.py": _FUNCTION}.items():
            (self.first.project / name).write_text(text)
        (self.first.project / ".gitignore").write_text("__pycache__\n")
        self.push()

    def push(self) -> None:
        self.first.run("git add . && git commit -q -m edit && git push -q -u origin HEAD:main")

    def add_settings(self, text: str) -> None:
        with (self.first.project / "edgewater.toml").open("a") as file:
            file.write(f"\n{text}\n")

    def use_kafka_and_bucket(self) -> None:
        self.add_settings(f'[kafka_client]\nbootstrap_servers = "{self.kafka.bootstrap_servers}"')
        self.add_settings(f'[worker]\nlake = "{BUCKET}"')
        self.lake = BUCKET
        self.push()

    def commit_often(self) -> None:
        """Save the 30 s for which a worker collects few rows by default before it writes to a bucket."""
        for host in self.hosts.values():
            host.environment["EDGEWATER_WORKER__COMMIT_INTERVAL_S"] = "1"

    def add_column(self, column: str) -> None:
        """Give the job's table `totals` another column, on the first host only."""
        job = self.first.project / JOB_FILE
        job.write_text(job.read_text().replace("count(*) AS n", f"max(value) AS {column}, count(*) AS n"))

    # Hosts

    def start(self, name: str, line: str = "") -> None:
        """Start `up` on a host, and wait until it is ready."""
        usual_line = "edgewater up --host 0.0.0.0" if name == "first" else "edgewater up"
        self.ups[name] = self.hosts[name].start("up", line or usual_line)
        self.ups[name].wait_for_output("Ctrl-C ends")
        self.note(f"{name} is up")

    def stop(self, name: str) -> None:
        self.ups.pop(name).interrupt()
        self.note(f"{name} has stopped")

    def clone(self, name: str) -> None:
        self.hosts[name].run(f"git clone -q {self.repository}")

    def join(self, name: str) -> None:
        """Make a host that has cloned the project a member."""
        output = self.first.run(f"edgewater enroll host:{name} --host {name}.example")
        self.start(name, f"edgewater up --join {self.parse_line(output)}")

    @staticmethod
    def parse_line(output: str) -> str:
        """Return the argument of `--join` in the output of `enroll`, quoted for the shell."""
        return shlex.quote(shlex.split(output.partition("--join")[2])[0])

    def read_status(self, name: str) -> dict[str, Any]:
        result = self.hosts[name].attempt("edgewater status --json")
        assert result.stdout, result.stderr
        return json.loads(result.stdout)

    def wait_for_problems(self, name: str, *patterns: str) -> None:
        """Wait until a host's `status` has one problem for each pattern, and no other apart from those of devices."""
        problems: list[str] = []

        def is_as_expected() -> bool:
            details = self.read_status(name)["problem_details"]
            problems[:] = [problem["text"] for problem in details if problem["kind"] != "device"]
            is_found = all(any(re.search(pattern, text) for text in problems) for pattern in patterns)
            return is_found and len(problems) == len(patterns)

        try:
            until(is_as_expected, 2 * DEADLINE_S, f"the problems {patterns} on {name}", poll_s=2)
        finally:
            self.note(f"problems on {name}: {problems}")

    # Faults

    def _list_own_nodes(self, name: str) -> list[Any]:
        return [self.kafka.nodes[_HOSTS.index(name)]] if len(self.kafka.nodes) > 1 else []

    def cut_cable(self, name: str) -> None:
        machine = self.hosts[name].machine
        self.network.cut_cable(machine)
        for node in self._list_own_nodes(name):
            os.kill(self.kafka.pids[node.number], signal.SIGSTOP)
            for port in (node.port, node.controller_port):
                self.network.cut_server(machine, port)

    def cut_from_kafka(self, name: str) -> None:
        for node in self.kafka.nodes:
            self.network.cut(self.hosts[name].machine, node.port)

    def cut_from_bucket(self, name: str) -> None:
        self.network.cut(self.hosts[name].machine, self.network.store.port)

    def cut_between(self, name: str, other: str) -> None:
        self.network.cut_between(self.hosts[name].machine, self.hosts[other].machine)

    def kill(self, name: str) -> None:
        """End all processes of a host. As after a power cut, nobody sees their connections close."""
        self.cut_cable(name)
        self.hosts[name].switch_off()
        del self.ups[name]
        for node in self._list_own_nodes(name):
            os.kill(self.kafka.pids[node.number], signal.SIGKILL)
            until(lambda number=node.number: number not in self.kafka.pids, what="the killed node to exit")
        self.note(f"{name} is killed")

    def reconnect(self, name: str) -> None:
        """End a host's cuts, and switch it on if it is off. This does not start `up`."""
        host = self.hosts[name]
        if not host.is_on:
            host.drop_connections()
        self.network.heal(host.machine)
        for node in self._list_own_nodes(name):
            if host.is_on:
                os.kill(self.kafka.pids[node.number], signal.SIGCONT)
            else:
                with enter_network(self.network.hub):
                    self.kafka.start_node(node.number)
        if not host.is_on:
            host.switch_on()

    def recover(self, name: str) -> None:
        self.reconnect(name)
        if name not in self.ups:
            self.start(name)

    # Devices

    def add_agent(self, name: str, release: Path | None = None) -> NumberedAgent:
        """Start an agent that joins by a line."""
        line = self.parse_line(self.first.run("edgewater enroll"))
        agent = self.devices[name] = NumberedAgent(self.field, name, f"--join {line}", release)
        return agent

    def add_fixed_agent(self, name: str, host: str, *, has_relay: bool = False) -> NumberedAgent:
        """Start an agent that knows only the broker of one host."""
        token = self.first.run(f"edgewater enroll {name}").splitlines()[0]
        self.field.run(f"edgewater agent enroll {shlex.quote(token)} --identity {name}")
        options = f"--identity {name} --mqtt mqtts://{host}.example:8883"
        agent = self.devices[name] = NumberedAgent(self.field, name, options, has_relay=has_relay)
        return agent

    def add_sensor(self, name: str) -> NumberedSensor:
        """Start a sensor that publishes to the first host."""
        password = re.search(r"^password +(\S+)", self.first.run(f"edgewater enroll {name} --password"), re.MULTILINE)
        authorities = self.first.project / "edgewater-data" / "broker" / "authorities.pem"
        sensor = NumberedSensor(self.field, name, password[1], authorities, self.first.machine.address)
        self._exits.callback(sensor.stop)
        self.devices[name] = sensor
        return sensor

    def erase_sensor(self, name: str) -> None:
        self.devices.pop(name).stop()
        self.first.run(f"edgewater devices erase {name} --yes")
        self.erased.append(name)

    # What arrives

    def query(self, table: str, sql: str) -> list[dict[str, Any]]:
        return self._reader.query(self.lake, table, sql)

    def list_alarm_events(self) -> list[dict[str, str]]:
        """Return the webhook's messages, without the repetitions that its contract allows."""
        messages = [json.loads(request.body) for request in self._webhook.requests.copy()]
        return list({message["id"]: message for message in messages}.values())

    def print_diagnosis(self) -> None:
        for name, up in self.ups.items():
            status = self.hosts[name].attempt("edgewater status")
            print(f"===== {name}$ edgewater status (up: {up.process.poll()})\n{status.stdout}{status.stderr}")
        for computer in (*self.hosts.values(), self.field):
            for log in sorted([*computer.logs.glob("*.log"), *computer.project.glob("edgewater-data/*/*.log")]):
                print(f"----- {computer.name}: {log.name}\n{log.read_text('utf-8', 'replace')[-1500:]}")
        for message in self.list_alarm_events():
            print("webhook:", message["time"], message["event"], message["text"])


@contextlib.contextmanager
def host_cluster(directory: Path, node_count: int = 1) -> Iterator[HostCluster]:
    """Start Kafka and the bucket, with their files in `directory`. Skip the test if they cannot run."""
    for part in ("two-machines", "nftables", "kafka", "seaweedfs", "openssl", "git"):
        requires(part)
    with contextlib.ExitStack() as exits:
        cluster = HostCluster(directory, node_count, exits)
        try:
            yield cluster
        except BaseException:
            cluster.print_diagnosis()
            raise
