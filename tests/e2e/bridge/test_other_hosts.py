"""A bridge, a gateway and a controller use the brokers of a cluster's other hosts, and wait for none that is away."""

import asyncio
import contextlib
import signal
import socket
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import msgspec
import pytest

import lake
from edgewater.limits import SHARDS
from edgewater.protocol.deployments import NONCE_BYTES, Report, encode, reported_topic
from edgewater.protocol.mqtt_url import parse_mqtt_url
from edgewater.protocol.releases import Platform
from edgewater.protocol.sharding import shard_of
from edgewater_server.fleet.gateway.device_client import FRESH_S
from stream_jobs.cluster.hosts import DIRECTORY_VARIABLE, FIRST_HOST, HOST_NAME_FILE, HOSTS_FILE, Host
from stream_jobs.shard_sets import parse_shards
from tests.support.data.certificates import Authority
from tests.support.fakes.bridge_device import ScriptedDevice
from tests.support.fakes.called_fleet import Caller, fleet, port_of
from tests.support.ports import free_port
from tests.support.processes import Product, edgewater
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.servers import EmbeddedLog, EmbeddedMqtt
from tests.support.wait import until


@dataclass
class Hosts:
    """The brokers of the hosts `first` and `b`. The broker of a third host, `away`, accepts TCP and never answers."""

    folder: Path
    authority: Authority
    brokers: dict[str, EmbeddedMqtt]
    local_urls: dict[str, str]

    def issue(self, host: str, role: str, *, expired: bool = False) -> None:
        self.authority.identity(self.folder / host / "cluster" / role, f"service:{role}", expired=expired)

    def create_service(self, host: str, role: str, *arguments: str | Path) -> Product:
        directory = self.folder / host
        command = edgewater(*arguments, "--mqtt", self.local_urls[host], "--run-dir", directory / "run")
        return Product(directory / "run", role, command, environment={DIRECTORY_VARIABLE: str(directory)})


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[Hosts]:
    hosts = Hosts(tmp_path, Authority(), {}, {})
    with contextlib.ExitStack() as stack:
        for name in (FIRST_HOST, "b"):
            identity = hosts.authority.identity(tmp_path / name / "broker", "service:mqtt")
            port = free_port()
            broker = EmbeddedMqtt(tmp_path / name / "run", "--identity", str(identity), "--local-port", str(port))
            hosts.brokers[name] = stack.enter_context(broker)
            hosts.local_urls[name] = f"mqtt://127.0.0.1:{port}"

        silent = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        ports = {name: broker.port for name, broker in hosts.brokers.items()} | {"away": silent.getsockname()[1]}
        for name in hosts.brokers:
            (tmp_path / name / HOSTS_FILE).parent.mkdir()
            listed = [Host(host, f"127.0.0.1:{port}") for host, port in ports.items()]
            (tmp_path / name / HOSTS_FILE).write_bytes(msgspec.json.encode(listed))
        (tmp_path / "b" / HOST_NAME_FILE).write_text("b")
        yield hosts


def read(service: Product, field: str) -> Any:
    return (service.status() or {}).get(field)


def share_shards(*bridges: Product) -> bool:
    counts = [read(bridge, "shards") for bridge in bridges]
    return all(counts) and sum(counts) == SHARDS


def list_connected_hosts(bridge: Product) -> set[str]:
    return {broker["host"] for broker in read(bridge, "brokers") or () if broker["state"] == "connected"}


@contextlib.contextmanager
def run_bridges(hosts: Hosts) -> Iterator[tuple[Product, Product]]:
    with contextlib.ExitStack() as stack:
        log = stack.enter_context(EmbeddedLog(hosts.folder / "log", hosts.folder / "run"))
        bridges = []
        for host, url in hosts.local_urls.items():
            hosts.issue(host, "bridge")
            options = "--bootstrap-servers", log.bootstrap_servers, "--embedded-mqtt", url, "--session-timeout-s", "2"
            bridges.append(stack.enter_context(hosts.create_service(host, "bridge", "bridge", "run", *options)))

        until(lambda: share_shards(*bridges), what="a share of the shards for each")
        until(lambda: all(list_connected_hosts(bridge) == {FIRST_HOST, "b"} for bridge in bridges), what="the links")
        yield bridges[0], bridges[1]


def read_shards(bridge: Product) -> frozenset[int]:
    return parse_shards(read(bridge, "shard_ranges"))


def deliver(url: str, shards: frozenset[int]) -> None:
    """Send batches to the broker at `url` from a device in one of `shards`, and wait for their acknowledgement."""
    names = (f"pump-{time.monotonic_ns()}-{number}" for number in range(1000))
    with ScriptedDevice(url, next(name for name in names if shard_of(name) in shards)) as device:
        device.accept(5)
        until(lambda: device.trimmed == 5, what="the acknowledgements")


def test_bridges_of_one_name_share_the_shards_and_serve_each_others_brokers(hosts: Hosts) -> None:
    with run_bridges(hosts) as (first, second):
        deliver(hosts.local_urls["b"], read_shards(first))
        deliver(hosts.local_urls[FIRST_HOST], read_shards(second))


@pytest.mark.extended
def test_bridge_that_alone_cannot_reach_a_host_yields_until_its_certificate_is_renewed(hosts: Hosts) -> None:
    """Both bridges lack the host `away`. That must not keep one from yielding, nor from getting its shards back."""
    with run_bridges(hosts) as (first, second):
        hosts.issue(FIRST_HOST, "bridge", expired=True)
        hosts.brokers["b"].kill()
        hosts.brokers["b"].start()
        until(lambda: (read(first, "shards"), read(second, "shards")) == (0, SHARDS), what="the takeover")
        deliver(hosts.local_urls["b"], read_shards(second))

        hosts.issue(FIRST_HOST, "bridge")
        until(lambda: share_shards(first, second), what="the shards to return")
        deliver(hosts.local_urls["b"], read_shards(first))


@pytest.mark.extended
def test_bridges_keep_their_shares_while_a_hosts_broker_is_silent(hosts: Hosts) -> None:
    with run_bridges(hosts) as (first, second):
        first_shards = read_shards(first)
        hosts.brokers["b"].process.signal(signal.SIGSTOP)
        try:
            report = "MQTT broker of host b does not answer"
            until(lambda: all(report in bridge.stderr_path.read_text() for bridge in (first, second)), what=report)
            deliver(hosts.local_urls[FIRST_HOST], first_shards)
            assert share_shards(first, second)
        finally:
            hosts.brokers["b"].process.signal(signal.SIGCONT)

        deliver(hosts.local_urls["b"], first_shards)
        assert "check that `edgewater up` runs on host away" in first.stderr_path.read_text()


@pytest.mark.extended
def test_gateway_without_tls_for_its_callers_calls_a_device_that_moves_between_hosts(hosts: Hosts) -> None:
    async def call_at(host: str, gateway_port: int) -> int:
        async with fleet(1, parse_mqtt_url(hosts.local_urls[host]).port, ["valve"]), Caller(gateway_port) as caller:
            return (await caller.get("/d/d0/f/valve")).status

    hosts.issue(FIRST_HOST, "gateway")
    with hosts.create_service(FIRST_HOST, "gateway", "gateway", "--port", "0") as gateway:
        port = port_of(gateway)
        assert asyncio.run(call_at("b", port)) == 200
        called_s = time.monotonic()
        until(lambda: time.monotonic() - called_s > FRESH_S, what="the offer to expire")
        assert asyncio.run(call_at(FIRST_HOST, port)) == 200


@pytest.mark.extended
def test_controller_is_ready_and_hears_a_device_of_another_host(hosts: Hosts) -> None:
    hosts.issue(FIRST_HOST, "controller")
    identity = hosts.authority.identity(hosts.folder / "signer", "service:controller")
    lake.open(hosts.folder / "lake", create=True).close()
    options = "--port", "0", "--identity", identity, "--dir", hosts.folder / "store", "--lake", hosts.folder / "lake"
    report = encode(Report(bytes(NONCE_BYTES), Platform("x86_64", "3.11")))

    with (
        hosts.create_service(FIRST_HOST, "controller", "controller", "run", *options) as controller,
        MqttClient("127.0.0.1", parse_mqtt_url(hosts.local_urls["b"]).port, "rover") as device,
    ):

        def is_heard() -> bool:
            device.publish(reported_topic("rover"), report)
            return read(controller, "online_devices") == 1

        until(is_heard, what="the report", poll_s=0.1)
        until(lambda: read(controller, "ready"), what="the controller")
