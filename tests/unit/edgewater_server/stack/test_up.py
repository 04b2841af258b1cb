"""Tests for `edgewater up` without running services: options, settings, startup checks and alerts."""

import argparse
import contextlib
import errno
import io
import os
import re
import sqlite3
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from edgewater.cli.main import main
from edgewater.errors import RejectError, SettingsError, StopError
from edgewater.status.agent import AgentStatus
from edgewater.status.base import Status
from edgewater.status.decoding import parse_status
from edgewater.status.ingest import BridgeStatus
from edgewater.status.status_file import StatusFile, read_status
from edgewater.system.network.listen_addresses import client_host
from edgewater.system.processes.allocators import get_allocator_variables
from edgewater_server.cli.up import add_up_command
from edgewater_server.fleet.ca.database import DATABASE
from edgewater_server.serving.supervisor import Service
from edgewater_server.stack.live_alerts import LiveAlerts
from edgewater_server.stack.loaded_items import check_functions_loaded
from edgewater_server.stack.remote_devices import RemoteDeviceAccess
from edgewater_server.stack.settings_check import check_bucket
from edgewater_server.stack.stack import Stack, StackAddresses, StackConfig, is_loopback
from edgewater_server.stack.up import UpCommand, UpOptions, name_job_workers
from stream_jobs.service_alerts import DataLoss, ServiceAlertLog


def _parsed(*words: str) -> argparse.Namespace:
    parser = argparse.ArgumentParser()
    add_up_command(parser)
    return parser.parse_args(words)


def test_file_options_accept_several_values_and_can_be_repeated() -> None:
    found = _parsed("--functions", "a.py", "b.py", "--jobs", "j.py", "--functions", "c.py")
    assert found.functions == [Path("a.py"), Path("b.py"), Path("c.py")]
    assert found.jobs == [Path("j.py")]
    assert found.dir == Path("edgewater-data")


@pytest.mark.parametrize("port", ["-1", "65536", "x", "", "1.5", "٣"])
def test_invalid_port_is_rejected(port: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        _parsed(f"--mqtt-port={port}")
    assert "is not a valid port" in capsys.readouterr().err


def test_each_job_file_gets_a_unique_valid_worker_name() -> None:
    files = (Path("a/alarms.py"), Path("b/alarms.py"), Path("my job.py"))
    assert name_job_workers(files) == ["worker-alarms", "worker-alarms-2", "worker-my-job"]


@pytest.mark.parametrize(
    ("options", "error", "words"),
    [
        ({"functions": (Path("nix.py"),)}, StopError, "function file nix.py does not exist"),
        ({"jobs": (Path("nix.py"),)}, StopError, "job file nix.py does not exist"),
        ({"config": Path("nix.toml")}, SettingsError, "nix.toml"),
        ({"device": "a b"}, RejectError, "a b"),
        ({"host": "192.0.2.1"}, StopError, "192.0.2.1"),
    ],
)
def test_up_rejects_invalid_options_before_starting_services(
    tmp_path: Path, options: dict[str, Any], error: type[Exception], words: str
) -> None:
    with pytest.raises(error, match=words):
        UpCommand(UpOptions(directory=tmp_path, **options))


def test_up_rejects_invalid_retention_before_starting_services(tmp_path: Path) -> None:
    """Otherwise the error would surface only after the worker had been restarted five times."""
    config = tmp_path / "c.toml"
    config.write_text("[worker]\nretention = 'readings=30 months'\n")
    with pytest.raises(SettingsError, match="'readings=30 months' is not TABLE=AGE"):
        UpCommand(UpOptions(directory=tmp_path, config=config))


@pytest.mark.parametrize("section", ["mqtt", "log", "bridge", "worker", "agent"])
def test_up_rejects_an_unknown_setting_before_starting_services(tmp_path: Path, section: str) -> None:
    config = tmp_path / "c.toml"
    config.write_text(f"[{section}]\nnix = 1\n")
    with pytest.raises(SettingsError, match="nix"):
        UpCommand(UpOptions(directory=tmp_path, config=config))


def test_function_error_is_a_load_failure_only_before_it_has_a_version() -> None:
    running = {"name": "a", "version": "00ff", "last_error": ""}
    broken = {"name": "b.py", "version": "", "last_error": "SyntaxError (b.py:3)"}
    assert check_functions_loaded(AgentStatus()) == (False, "")
    assert check_functions_loaded(AgentStatus(functions=[running])) == (True, "")
    assert check_functions_loaded(AgentStatus(functions=[{**running, "last_error": "raised"}])) == (True, "")
    assert check_functions_loaded(
        AgentStatus(functions=[running, {"name": "c.py", "version": "", "last_error": ""}])
    ) == (
        False,
        "",
    )
    assert check_functions_loaded(AgentStatus(functions=[running, broken])) == (False, "b.py: SyntaxError (b.py:3)")


def test_settings_file_and_environment_override_the_stacks_defaults(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "c.toml"
    file.write_text("[worker]\nsession_timeout_s = 7\n[[mappings]]\nstream = 's'\n")
    found = StackConfig(file)
    preferred = {"session_timeout_s": 3, "commit_interval_s": 0.5}
    assert found.build_arguments("worker", preferred) == ["--config", str(file), "--commit-interval-s", "0.5"]
    monkeypatch.setenv("EDGEWATER_WORKER__COMMIT_INTERVAL_S", "1")
    assert found.build_arguments("worker", preferred) == ["--config", str(file)]
    assert found.has_mappings
    assert StackConfig().build_arguments("worker", {"a": 1}) == ["--a", "1"]
    assert not StackConfig().has_mappings
    assert not found.has_mapping_broker
    assert not found.has_external_mapping_source
    file.write_text("[mapping]\nmqtt = 'mqtt://house'\n")
    assert StackConfig(file).has_mapping_broker
    assert StackConfig(file).has_external_mapping_source
    file.write_text("[[mappings]]\nmqtt = 'mqtt://house'\n")
    assert not StackConfig(file).has_mapping_broker
    assert StackConfig(file).has_external_mapping_source


@pytest.mark.parametrize("content", [b"[worker", b"\xff"])
def test_invalid_toml_is_reported_with_file_and_line(tmp_path: Path, content: bytes) -> None:
    file = tmp_path / "c.toml"
    file.write_bytes(content)
    with pytest.raises(SettingsError, match=r"c\.toml:1: "):
        StackConfig(file)


@pytest.mark.parametrize(
    ("host", "loopback", "shown"),
    [
        ("127.0.0.1", True, "127.0.0.1"),
        ("localhost", True, "localhost"),
        ("::1", True, "::1"),
        ("0.0.0.0", False, "127.0.0.1"),
        ("::", False, "::1"),
        ("192.0.2.7", False, "192.0.2.7"),
        ("gateway.local", False, "gateway.local"),
    ],
)
def test_local_clients_reach_a_wildcard_address_by_loopback(host: str, loopback: bool, shown: str) -> None:
    assert is_loopback(host) is loopback
    assert client_host(host) == shown


def test_service_alerts_are_printed_once_and_escaped(tmp_path: Path) -> None:
    out = io.StringIO()
    up = UpCommand(UpOptions(directory=tmp_path), out)
    supervisor = up._stack.supervisor
    with subprocess.Popen(["true"]) as process:
        process.wait()
    process.pid = os.getpid()
    supervisor.services["bridge"] = Service("bridge", [], process=process)
    StatusFile(supervisor.run_dir, "bridge").write(
        BridgeStatus(alarms=[{"at": 1.0, "text": "lost \x1b[2J"}], alarm_count=1)
    )
    for _ in range(2):
        up._status_at_s = 0.0
        up._on_check()
    assert re.fullmatch(r"\d\d:\d\d:\d\d  ALERT bridge: lost \\x1b\[2J\n", out.getvalue())


def test_second_stack_in_a_directory_is_rejected(tmp_path: Path) -> None:
    with Stack(tmp_path), pytest.raises(StopError, match="in use"), Stack(tmp_path):
        pass
    with Stack(tmp_path):
        pass


def test_alerts_are_parsed_with_or_without_time_and_malformed_ones_skipped() -> None:
    document = {"alarms": ["plain", {"at": 5, "text": "timed"}, {"at": "x", "text": "odd"}, {"text": 3}, 7, None]}
    assert parse_status("p", document).list_alerts() == [(None, "plain"), (5.0, "timed"), (None, "odd")]
    assert parse_status("p", {}).list_alerts() == []
    assert parse_status("p", {"alarms": "text"}).list_alerts() == []


def test_each_alert_is_printed_once_whether_it_is_an_event_a_loss_or_lasting(tmp_path: Path) -> None:
    watch, alerts, file = LiveAlerts(tmp_path), ServiceAlertLog(), StatusFile(tmp_path / "run", "p")

    def poll(*texts: str, is_running: bool = True) -> list[str]:
        for text in texts:
            alerts.record(text, 1.0 + alerts.count)
        file.write(BridgeStatus(**alerts.get_status_fields(["lasting"])))
        return [line.removeprefix("ALERT p: ") for line in watch.poll(0, troubles=is_running)]

    assert poll("a", is_running=False) == ["a", "lasting"]
    assert poll() == []
    assert poll("a", DataLoss("b"), DataLoss("c")) == ["a", "b", "c"]
    assert poll(DataLoss("d")) == ["d"]


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("[worker]\nbootstrap_servers = 'kafka:9092'\n", r"c\.toml:2 \[worker\] bootstrap_servers: .* log of its own"),
        ("[agent]\naccept_deployments = true\n", r"c\.toml:2 \[agent\] accept_deployments: .*the CA's key"),
        ("[bridge]\nname = 'x'\nbootstrap_servers = 'k:1'\n", r"c\.toml:3 \[bridge\] bootstrap_servers: .*Kafka"),
        ("[worker]\njob = 'hot.py'\n", r"c\.toml:2 \[worker\] job: .* edgewater up hot\.py"),
        ("[mapping]\nmqtt = 'mqtt://house'\n", r"c\.toml:1 \[mapping\]: there is no \[\[mappings\]\] table"),
    ],
)
def test_unsupported_setting_is_rejected_with_its_line(tmp_path: Path, text: str, words: str) -> None:
    config = tmp_path / "c.toml"
    config.write_text(text)
    with pytest.raises(SettingsError, match=words):
        UpCommand(UpOptions(directory=tmp_path, config=config))


def test_ignored_settings_give_warnings_instead_of_errors(tmp_path: Path) -> None:
    """A file that several machines share may name their services and have sections for other servers."""
    config = tmp_path / "c.toml"
    config.write_text("[bridge]\nname = 'b'\n[kafka]\n")
    assert StackConfig(config).check() == [
        f"{config}:2 [bridge] name is ignored: `edgewater up` decides this itself",
        f"{config}:3 [kafka]: `edgewater up` does not run this server and ignores the section",
    ]


def test_services_start_with_the_locations_and_brokers_of_the_settings_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = tmp_path / "c.toml"
    config.write_text(
        "[bridge]\nmqtt = 'mqtt://house'\n[agent]\nmqtt_urls = 'mqtt://house'\ndir = 'spool'\n"
        "[worker]\nlake = 's3://bucket/lake'\n[log]\ndir = 'here'\n"
    )  # fmt: skip
    stack = Stack(tmp_path, configuration=StackConfig(config))
    started: dict[str, list[str]] = {}

    def start(service: Service) -> None:
        started[service.name] = list(service.command)
        stack.supervisor.services[service.name] = service

    monkeypatch.setattr(stack.supervisor, "start", start)
    monkeypatch.setattr(
        stack.supervisor, "wait_ready", lambda name, *_, **__: parse_status(name, {"host": "127.0.0.1", "port": 1})
    )
    addresses = stack.start()
    stack.start_agent("pi")
    stack.start_job("worker-a", tmp_path / "a.py")
    assert ["--maintenance" in started[name] for name in ("worker", "worker-a")] == [False, True]
    assert addresses.lake == "s3://bucket/lake"
    assert "--dir" not in started["log"]
    assert stack.supervisor.services["bridge"].environment == {
        "EDGEWATER_BRIDGE__EMBEDDED_MQTT": "mqtt://127.0.0.1:1",
        **get_allocator_variables(),
        "EDGEWATER_BRIDGE__MQTT": "mqtt://127.0.0.1:1,mqtt://house",
    }
    assert started["worker"][started["worker"].index("--lake") + 1] == "s3://bucket/lake"
    assert not {"--mqtt", "--dir"} & set(started["agent-pi"])


def test_leaving_the_stack_stops_its_processes(tmp_path: Path) -> None:
    with Stack(tmp_path) as stack:
        process = stack.supervisor.start(Service("part", ["sleep", "60"])).process
        assert process is not None
        assert process.poll() is None
    assert process.returncode is not None


def test_status_file_says_running_once_the_banner_is_printed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """`edgewater import` relies on that state."""
    up = UpCommand(UpOptions(directory=tmp_path), io.StringIO())
    states: list[object] = []
    monkeypatch.setattr("edgewater_server.stack.up.interrupt_on_stop_signals", lambda: None)
    monkeypatch.setattr(up, "_start", lambda: StackAddresses("mqtt://h", 1, "h:9", "lake"))
    monkeypatch.setattr(up, "_watch", lambda: states.append((read_status(tmp_path / "run", "up") or {}).get("state")))
    assert up.run() == 0
    assert states == ["running"]


def test_up_waits_until_the_agent_is_connected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the query that the banner suggests would find no rows."""
    monkeypatch.setenv("EDGEWATER_AGENT__FUNCTIONS", "host")
    up = UpCommand(UpOptions(directory=tmp_path, http_port=0), io.StringIO())
    waited: list[tuple[object, object]] = []

    def wait_ready(_name: str, _timeout_s: float, ready: Callable[[Status], object]) -> None:
        waited.append((ready(AgentStatus(connected="")), ready(AgentStatus(connected="mqtt://h"))))

    monkeypatch.setattr(up._stack, "start_agent", lambda *_, **__: "agent-pi")
    monkeypatch.setattr(up._stack.supervisor, "status", lambda *_: None)
    monkeypatch.setattr(up._stack.supervisor, "wait_ready", wait_ready)
    monkeypatch.setattr("edgewater_server.stack.loaded_items.check_functions_loaded", lambda _: (True, ""))
    with up._stack:
        up._programs.start_functions()
    assert waited == [("", "mqtt://h")]


def test_problems_are_printed_only_while_the_stack_is_running(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    up = UpCommand(UpOptions(directory=tmp_path), io.StringIO())
    told: list[bool] = []

    def poll(_self: object, _now_s: float, *, troubles: bool) -> list[str]:
        told.append(troubles)
        return []

    monkeypatch.setattr(up, "_write_status", lambda: None)
    monkeypatch.setattr("edgewater_server.stack.live_alerts.LiveAlerts.poll", poll)
    for state in ("starting", "running", "stopping"):
        up._state, up._output._alerts_at_s = state, 0.0
        up._on_check()
    assert told == [False, True, False]


def test_damaged_ca_database_is_reported_once_and_does_not_end_up(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("edgewater_server.stack.remote_devices.ADDRESS_POLL_INTERVAL_S", 0.0)
    out = io.StringIO()
    up = UpCommand(UpOptions(directory=tmp_path), out)
    up._role._remote_access = RemoteDeviceAccess(tmp_path, "127.0.0.1", StackConfig(), "")
    with contextlib.closing(up._role._remote_access._authority):
        with contextlib.closing(sqlite3.connect(tmp_path / "ca" / DATABASE)) as database:
            database.execute("DROP TABLE folders")
        up._role.poll()
        up._role.poll()
    assert out.getvalue().count("warning: the broker's certificate cannot be updated") == 1


def test_bucket_check_that_crashes_stops_the_start(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.executable", "false")
    with pytest.raises(StopError, match="ended with status 1"):
        check_bucket("s3://plant/lake")


def test_start_on_a_full_disk_says_how_much_to_free(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(UpCommand, "run", Mock(side_effect=OSError(errno.ENOSPC, "No space left on device")))

    assert main(["up", "--dir", str(tmp_path)]) == 1
    assert f"{tmp_path}: no space is left on its disk; free at least 100 MB" in capsys.readouterr().err
