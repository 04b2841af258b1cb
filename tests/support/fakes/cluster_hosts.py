"""Hosts of a cluster on a `FakeCluster`, each with the services of an `up` and a reader of its own."""

from pathlib import Path
from typing import Any

from edgewater_server.status.host_view import Membership
from edgewater_server.status.observation import StackObservation
from edgewater_server.status.report import build_status_report
from edgewater_server.status.report_types import StatusReport
from stream_jobs.cluster.hosts import FIRST_HOST, Cluster, Host, qualify_name
from tests.support.fakes.status_topic import FakeCluster, FakeService


class FakeHost:
    """`services` are keyed by their short names. Their `fields` are also this host's status files."""

    def __init__(self, cluster: FakeCluster, name: str, names: tuple[str, ...], shards: str) -> None:
        self.name = name
        self._cluster = cluster
        self._names = names
        self.services: dict[str, FakeService] = {}
        self.start(shards)
        self.reader = cluster.add_reader()
        self.set_hosts(*(Host(other, f"{other}:8883") for other in names))

    def start(self, shards: str) -> None:
        brokers = [{"broker": f"{name}:8883", "state": "connected", "host": name} for name in self._names]
        partitions = {str(self._names.index(self.name)): {"offset": 5, "end": 5, "lag": 0}}
        kinds: dict[str, dict[str, Any]] = {
            "mqtt": {},
            "bridge": {"ready": True, "shard_ranges": shards, "brokers": brokers},
            "mapping": {"ready": True, "mappings": [{"mapping": "doors", "source_ids": [self.name], "outage": ""}]},
            "worker": {"job": "readings", "partitions": partitions},
            "gateway": {},
        }
        if self.name == FIRST_HOST:
            kinds |= {"ca": {}, "controller": {}, "console": {}}
        kinds["up"] = {"services": [{"name": kind, "pid": 1, "restarts": 0, "failure": ""} for kind in kinds]}
        marks = {"stack_id": f"stack-{self.name}", "cluster_host": self.name}
        for kind, fields in kinds.items():
            self.services[kind] = self._cluster.start(qualify_name(kind, self.name), kind=kind, **marks, **fields)

    def set_hosts(self, *hosts: Host) -> None:
        cluster = Cluster(Path(), self.name, hosts)
        self.reader.membership = Membership(cluster, self._cluster.now_s) if cluster.others else None

    def kill(self) -> None:
        for service in self.services.values():
            service.runs = False

    def lose_link(self, host: str) -> None:
        fields = self.services["bridge"].fields
        next(broker for broker in fields["brokers"] if broker["host"] == host)["state"] = "unreachable"
        fields["problem_starts"] = {f"service:broker-{host}:8883": self._cluster.now_s}

    def take_over_all(self) -> None:
        self.services["bridge"].fields["shard_ranges"] = "0-255"
        partition = {"offset": 5, "end": 5, "lag": 0}
        self.services["worker"].fields["partitions"] = {str(number): partition for number in range(len(self._names))}

    def observe(self) -> StackObservation:
        files = {name: service.describe() for name, service in self.services.items()}
        files["up"]["stack_id"] = f"stack-{self.name}"
        return self.reader.observe(files, {name: service.runs for name, service in self.services.items()})

    def report(self) -> StatusReport:
        return build_status_report(self.observe(), None)

    def list_problem_keys(self) -> list[str]:
        return [problem["key"] for problem in self.report()["problem_details"]]


def start_hosts(cluster: FakeCluster) -> list[FakeHost]:
    """Return the hosts `first`, `b` and `c`, which have run for some minutes."""
    shards = {FIRST_HOST: "0-99", "b": "100-199", "c": "200-255"}
    hosts = [FakeHost(cluster, name, tuple(shards), ranges) for name, ranges in shards.items()]
    cluster.run(180, step_s=9)
    cluster.run(2)
    return hosts
