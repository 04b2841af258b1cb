"""Test what `up` starts and refuses on the hosts of a cluster. The services, Kafka, the bucket and the CA are fakes."""

import io
import json
import os
import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from edgewater.cli.main import main
from edgewater.errors import StopError
from edgewater.status.decoding import parse_status
from edgewater.tls.identity import server_context
from edgewater_server.fleet.ca.authority import CertificateAuthority
from edgewater_server.fleet.ca.local_certificates import CertificateFolders
from edgewater_server.stack.boot_plan import BootPlan
from edgewater_server.stack.hosts import checks, first_host, further_host, host_sync, joining, watch
from edgewater_server.stack.last_run import LastRun
from edgewater_server.stack.up import UpCommand, UpOptions
from edgewater_server.stack.up_options import apply_project
from stream_jobs.cluster.generation import mark_replaced
from stream_jobs.worker.stack_start import EXISTING_LAKE_VARIABLE
from tests.support.wait import DEADLINE_S

DATA = Path("data")
FILE = Path("plant.toml")
LAKE = "s3://plant/lake"
KAFKA = "[kafka_client]\nbootstrap_servers = '127.0.0.1:1'\n"
BUCKET = f"[worker]\nlake = '{LAKE}'\n"
MAPPING = "[[mappings]]\nname = 'house'\npreset = 'number'\n"
PROJECT = f"{KAFKA}{BUCKET}{MAPPING}[project]\nfiles = ['boiler.py']\n"
AWAY = StopError("it does not answer")


def write_hosts(*names: str, own_port: int = 2) -> None:
    hosts = [{"name": name, "broker": f"127.0.0.1:{own_port if name == 'b' else 1}"} for name in ("first", *names)]
    (DATA / "cluster").mkdir(parents=True, exist_ok=True)
    (DATA / "cluster" / "hosts.json").write_text(json.dumps(hosts))


def join(_directory: Path, _line: str, *, broker_port: int, lake: tuple[str, str]) -> str:
    assert lake == ("lake-id", LAKE)
    write_hosts("b", own_port=broker_port)
    (DATA / "cluster" / "host-name").write_text("b\n")
    return "b"


@pytest.fixture(autouse=True)
def outside(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    monkeypatch.chdir(tmp_path)
    FILE.write_text(PROJECT)
    Path("boiler.py").write_text("from edgewater import every\nevery(1)\n")
    fakes = SimpleNamespace(kafka=Mock(), bucket=Mock(return_value=True), join=Mock(side_effect=join))
    fakes.sync = host_sync.SyncStatus(problem="the CA does not answer")
    monkeypatch.setattr("edgewater_server.stack.stack.check_external_log", fakes.kafka)
    monkeypatch.setattr(checks, "check_external_log", fakes.kafka)
    monkeypatch.setattr(checks, "check_bucket", fakes.bucket)
    monkeypatch.setattr(first_host, "check_bucket", fakes.bucket)
    monkeypatch.setattr(further_host, "check_other_workers", Mock())
    monkeypatch.setattr(joining, "join_cluster", fakes.join)
    monkeypatch.setattr(joining, "has_used_line", lambda *_: fakes.join.called)
    monkeypatch.setattr(host_sync.HostSync, "start", lambda sync: setattr(sync, "status", fakes.sync))
    monkeypatch.setattr("lake.transaction_log.identity.open_storage", lambda url: Mock(location=lambda _: url))
    monkeypatch.setattr("lake.transaction_log.identity.read_identity", lambda _: Mock(lake_id="lake-id"))
    monkeypatch.setattr("edgewater_server.stack.up_addresses.MQTTS_PORT", 0)
    return fakes


@contextmanager
def start(plan: BootPlan | None = None, **options: object) -> Iterator[SimpleNamespace]:
    out = io.StringIO()
    up = UpCommand(apply_project(replace(UpOptions(directory=DATA, config=FILE), **options)), out, plan=plan)
    supervisor = up._stack.supervisor
    spawned: list[str] = []
    supervisor._spawn = lambda service: spawned.append(service.name)
    supervisor.wait_ready = lambda name, *_, **__: parse_status(name, {"host": "127.0.0.1", "port": 1})
    with up._stack:
        up._start()
        yield SimpleNamespace(up=up, out=out, spawned=spawned, supervisor=supervisor)


def join_once() -> int:
    with start(join="line") as host:
        return host.up._stack.lock.load_ports()["mqtts"]


def test_further_host_runs_no_ca_console_or_agent_and_needs_the_line_only_once(outside: SimpleNamespace) -> None:
    for options in ({"join": "line"}, {"join": "line"}, {}):
        with start(**options) as host:
            assert host.spawned == ["mqtt", "bridge", "worker", "gateway", "mapping"]
            assert " --host 0.0.0.0 " in " ".join(host.supervisor.services["mqtt"].command)
            assert EXISTING_LAKE_VARIABLE in host.supervisor.environment
    assert outside.join.call_count == 1


def test_function_file_that_is_added_to_the_project_starts_no_agent() -> None:
    with start(join="line") as host:
        Path("pump.py").write_text(Path("boiler.py").read_text())
        FILE.write_text(PROJECT.replace("'boiler.py'", "'boiler.py', 'pump.py'"))
        saved = host.up._programs.read_list()
        assert (len(saved.programs), saved.added) == (2, {})
        assert host.up._programs.apply(saved) == []
        assert "pump.py" not in host.out.getvalue()


def test_line_from_the_environment_is_used_and_hidden_from_the_services(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("EDGEWATER_JOIN", "line")
    seen = []
    monkeypatch.setattr(UpCommand, "run", lambda up: seen.append((up.options.join, os.environ.get("EDGEWATER_JOIN"))))
    main(["up", "--dir", str(DATA), "--config", str(FILE)])
    assert seen == [("line", None)]


def test_joining_names_all_that_is_missing_before_it_uses_the_line(outside: SimpleNamespace) -> None:
    FILE.write_text(f"{PROJECT}[to.chat]\nwebhook = 'env:UNSET_CHAT_URL'\n")
    outside.kafka.side_effect = AWAY
    outside.bucket.return_value = False
    words = r"(?s)not been used.*Kafka: it does not answer.*only the first host creates one.*:11: .*UNSET_CHAT_URL"
    with pytest.raises(StopError, match=words):
        join_once()
    assert not outside.join.called


@pytest.mark.parametrize(
    ("settings", "words"),
    [
        (BUCKET, "name no Kafka"),
        (KAFKA, "is a folder"),
        (f"{PROJECT}[status]\nshare = false\n", r":11 \[status\] share is false"),
        (f"{PROJECT}[mqtt]\nhost = '192.0.2.1'\n", "not an address of this machine.* EDGEWATER_MQTT__HOST"),
        (f"{PROJECT}[mqtt]\nhost = '127.0.0.1'\n", "other hosts cannot reach 127.0.0.1"),
        (f"{PROJECT}[gateway]\nidentity = 'first'\n", "has no first.* EDGEWATER_GATEWAY__IDENTITY"),
        (f"{PROJECT}[bridge]\nmqtt = 'mqtt://localhost:1'\n", "every host's bridge must read this broker"),
    ],
)
def test_joining_refuses_settings_that_fit_only_one_host(outside: SimpleNamespace, settings: str, words: str) -> None:
    FILE.write_text(settings)
    with pytest.raises(StopError, match=words):
        join_once()
    assert not outside.join.called


@pytest.mark.parametrize("folder", ["ca", "lake", "log", "mqtt-journal"])
def test_joining_refuses_a_used_data_folder(folder: str) -> None:
    (DATA / folder).mkdir(parents=True)
    (DATA / folder / "file").touch()
    with pytest.raises(StopError, match="another stack or is a copy"):
        join_once()


def test_taken_broker_port_is_refused_even_without_the_saved_ports() -> None:
    port = join_once()
    (DATA / "ports.json").unlink()
    with socket.create_server(("127.0.0.1", port)):
        with pytest.raises(StopError, match=f"port {port} for mqtt, kept"), start():
            pass
        with start(mqtt_port=0) as host:
            assert f"the broker moves from port {port} to" in host.out.getvalue()


def test_only_an_unattended_host_starts_without_kafka_and_the_bucket(outside: SimpleNamespace) -> None:
    join_once()
    LastRun(DATA).update(LAKE, ())
    outside.kafka.side_effect = outside.bucket.side_effect = AWAY

    with pytest.raises(StopError, match="does not answer"), start():
        pass
    with start(BootPlan(tolerates_failures=True)) as host:
        assert [name for name, service in host.supervisor.services.items() if service.needed] == ["mqtt"]


@pytest.mark.parametrize(
    ("settings", "host", "words"),
    [(BUCKET, "0.0.0.0", "name no Kafka"), (KAFKA, "0.0.0.0", "is a folder"), (KAFKA + BUCKET, "", "use --host")],
)
def test_first_host_refuses_a_start_that_leaves_its_cluster(settings: str, host: str, words: str) -> None:
    FILE.write_text(settings)
    write_hosts("b")
    with pytest.raises(StopError, match=f"{words}.*`edgewater ca revoke host:b`"), start(host=host):
        pass


def test_change_of_the_hosts_restarts_the_clients_of_the_brokers() -> None:
    port = join_once()
    with start() as host:
        for names, line in ((("b", "c"), "host c has joined"), (("b",), "host c has left")):
            host.spawned.clear()
            write_hosts(*names, own_port=port)
            host.up._poll_cluster()
            host.up._poll_cluster()
            assert host.spawned == ["bridge", "gateway", "mapping"]
            assert host.out.getvalue().count(line) == 1


def test_retired_host_stops_and_says_what_its_journal_still_has(
    outside: SimpleNamespace, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("edgewater_server.stack.up.interrupt_on_stop_signals", Mock())
    monkeypatch.setattr(watch, "DRAIN_TIMEOUT_S", 0.0)
    monkeypatch.setattr(
        "edgewater_server.brokers.mqtt_broker.journal.read_journal", lambda _: Mock(records=[b"1", b"2"])
    )
    with start(join="line") as host:
        (DATA / "mqtt-journal").mkdir()
        (DATA / "mqtt-journal" / "house.journal").touch()
        host.up._role._sync.status = host_sync.SyncStatus(is_retired=True)
        with pytest.raises(StopError, match="host b has been retired"):
            host.up._poll_cluster()
        assert host.supervisor.services["mqtt"].command[-6:-4] == ["--host", "127.0.0.1"]

    outside.sync = host_sync.SyncStatus(problem="retired", is_retired=True)
    out = io.StringIO()
    up = UpCommand(UpOptions(directory=DATA, config=FILE), out)
    up._stack.supervisor._spawn = Mock(side_effect=AssertionError)
    with pytest.raises(StopError, match="host b has been retired"):
        up.run()
    assert "the journal of mapping house still has 2 messages" in out.getvalue()


def test_replaced_first_host_stops_with_its_journals_and_starts_no_service_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("edgewater_server.stack.up.interrupt_on_stop_signals", Mock())
    monkeypatch.setattr(first_host, "check_other_workers", Mock())
    FILE.write_text(f"{KAFKA}{BUCKET}{MAPPING}")
    with start() as host:
        write_hosts("b")
        host.up._poll_cluster()
        (DATA / "mqtt-journal").mkdir()
        (DATA / "mqtt-journal" / "house.journal").touch()
        mark_replaced(DATA)
        host.spawned.clear()
        with pytest.raises(StopError, match="has been replaced"):
            host.up._poll_cluster()
        assert host.spawned == []  # Emptying the journals would begin with a restart of the broker.

    up = UpCommand(UpOptions(directory=DATA, config=FILE), io.StringIO(), plan=BootPlan(tolerates_failures=True))
    up._stack.supervisor._spawn = Mock(side_effect=AssertionError)
    with pytest.raises(StopError, match="has been replaced"):
        up.run()


def test_copy_of_a_host_is_refused_only_while_a_broker_of_the_cluster_answers(tmp_path: Path) -> None:
    authority = CertificateAuthority.create(tmp_path / "ca", 3600, int(time.time()))
    with closing(authority):
        folders = CertificateFolders(authority)
        join_once()
        folders.issue("service:mqtt", ["127.0.0.1"], tmp_path / "broker", "", int(time.time()))
        folders.issue("service:bridge", (), DATA / "cluster" / "bridge", "", int(time.time()))

    def hang_up(listener: socket.socket) -> None:
        listener.accept()[0].close()

    def greet(listener: socket.socket) -> None:
        with listener.accept()[0] as connection, suppress(OSError):
            server_context(tmp_path / "broker").wrap_socket(connection, server_side=True).close()

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as pool:
        listener.settimeout(DEADLINE_S)
        write_hosts("b", own_port=listener.getsockname()[1])
        pool.submit(greet, listener)
        with pytest.raises(StopError, match="host b already runs at"), start():
            pass

        pool.submit(hang_up, listener)  # This is a forwarded port without a broker.
        with start() as host:
            assert "mqtt" in host.spawned
