"""Test how `edgewater doctor --security` collects and grades its evidence."""

import os
import socket
import threading
import time
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from edgewater.cli.main import main
from edgewater_server.console.postgres.channel import Channel, DisconnectedError
from edgewater_server.console.postgres.errors import PostgresError
from edgewater_server.console.postgres.startup import read_request
from edgewater_server.operations.doctor import local_machine
from edgewater_server.operations.doctor.effective_settings import (
    contains_password,
    find_unencrypted_remote_urls,
    identify_service,
    read_effective_settings,
)
from edgewater_server.operations.doctor.evidence import (
    CertificateEvidence,
    ConsoleEvidence,
    DataFolderEvidence,
    ProcessEvidence,
    SecurityEvidence,
    ServerPort,
)
from edgewater_server.operations.doctor.owasp_grades import (
    CATEGORIES,
    FAILED,
    OK,
    UNCHECKED,
    WEAK,
    grade_deployment,
    worst_grade,
)
from edgewater_server.operations.doctor.package_support import is_within_bounds
from edgewater_server.operations.doctor.tls_probe import probe_server
from tests.support.services.receivers import server_tls
from tests.support.wait import DEADLINE_S

PORT = ServerPort(
    kind="mqtt", part="mqtt", address="10.0.0.1:8883", elsewhere=True, tls=True, admits=False, overhears=None
)
IDENTITY = CertificateEvidence(path="id", key_mode=0o600, days_left=90, revocations=True, overhears=False)
FOLDER = DataFolderEvidence(what="lake", path="lake", others=False, encrypted=True)
PROCESS = ProcessEvidence(part="controller", pid=7, root=False, restrained=True, handles_deployments=True)
GOOD = SecurityEvidence(
    processes=(PROCESS,), ports=(PORT,), identities=(IDENTITY,), folders=(FOLDER,), python="3.13",
    python_ends="2029-10", today="2026-12", devices_known=3, retention="readings=1y",
)  # fmt: skip


def grades(evidence: SecurityEvidence) -> dict[int, str]:
    """Return the worst grade of each category, by category number."""
    findings = grade_deployment(evidence)
    return {
        number: worst_grade(one for one in findings if one.check == name) for number, name in enumerate(CATEGORIES, 1)
    }


def test_secure_deployment_is_ok_in_every_category() -> None:
    assert grades(GOOD) == dict.fromkeys(range(1, 11), OK)


@pytest.mark.parametrize("lake", ["/data/lake", "s3://plant/lake"])
def test_landlock_is_reported_not_to_apply_only_to_an_object_store(lake: str) -> None:
    findings = grade_deployment(replace(GOOD, consoles=(ConsoleEvidence(landlock_problem="", lake=lake),)))

    assert (f"Landlock does not apply to {lake}" in str(findings)) == lake.startswith("s3:")


@pytest.mark.parametrize(
    ("category", "expected", "change"),
    [
        (1, FAILED, {"ports": (replace(PORT, admits=True),)}),
        (1, OK, {"ports": (replace(PORT, admits=True, elsewhere=False),)}),
        (1, WEAK, {"processes": (replace(PROCESS, password_shown=True),)}),
        (1, FAILED, {"secrets_shown": ("edgewater.toml",)}),
        (1, UNCHECKED, {"ports": ()}),
        (2, FAILED, {"ports": (replace(PORT, tls=False),)}),
        (2, OK, {"ports": (replace(PORT, tls=False, elsewhere=False),)}),
        (2, WEAK, {"ports": (replace(PORT, tls=False, proxies="10.0.0.9"),)}),
        (2, UNCHECKED, {"ports": (replace(PORT, tls=None),)}),
        (3, FAILED, {"ports": (replace(PORT, overhears=True),)}),
        (3, WEAK, {"ports": (replace(PORT, overhears=True, elsewhere=False),)}),
        (3, FAILED, {"ports": (replace(PORT, kind="http"),)}),
        (3, FAILED, {"identities": (replace(IDENTITY, overhears=True),)}),
        (3, OK, {"consoles": (ConsoleEvidence(landlock_problem="", lake="lake"),)}),
        (3, WEAK, {"consoles": (ConsoleEvidence(landlock_problem="only Linux has Landlock", lake="lake"),)}),
        (3, WEAK, {"consoles": (ConsoleEvidence(landlock_problem=None, lake="lake"),)}),
        (4, FAILED, {"writable": ("boiler.py",)}),
        (4, UNCHECKED, {"processes": (replace(PROCESS, handles_deployments=False, function_files=("a.py",)),)}),
        (5, FAILED, {"outside": ("msgspec 2.0 (made for <1,>=0.19)",)}),
        (5, FAILED, {"today": "2029-11"}),
        (6, WEAK, {"folders": (replace(FOLDER, others=True),)}),
        (6, OK, {"retention": ""}),
        (6, UNCHECKED, {"retention": "", "folders": ()}),
        (7, FAILED, {"processes": (replace(PROCESS, plain_urls=("mqtt://a",)),)}),
        (7, FAILED, {"identities": (replace(IDENTITY, key_mode=0o640),)}),
        (7, FAILED, {"identities": (replace(IDENTITY, days_left=-1),)}),
        (7, WEAK, {"identities": (replace(IDENTITY, days_left=3),)}),
        (7, FAILED, {"identities": (replace(IDENTITY, days_left=None),)}),
        (8, WEAK, {"devices_silent": ("pump-7",)}),
        (8, WEAK, {"identities": (replace(IDENTITY, revocations=False),)}),
        (8, WEAK, {"identities": ()}),
        (8, OK, {"identities": (), "ports": (replace(PORT, elsewhere=False),)}),
        (9, WEAK, {"processes": (replace(PROCESS, root=True),)}),
        (9, WEAK, {"processes": (replace(PROCESS, restrained=False),)}),
        (9, WEAK, {"processes": (replace(PROCESS, function_files=("boiler.py",)),)}),
        (10, WEAK, {"folders": (replace(FOLDER, encrypted=False),)}),
        (10, UNCHECKED, {"folders": (replace(FOLDER, encrypted=None),)}),
    ],
)
def test_each_weakness_changes_its_categorys_grade_and_has_a_fix(
    category: int, expected: str, change: dict[str, Any]
) -> None:
    evidence = replace(GOOD, **change)
    assert grades(evidence)[category] == expected
    bad = [
        one
        for one in grade_deployment(evidence)
        if one.check == CATEGORIES[category - 1] and one.status in (WEAK, FAILED)
    ]
    assert all(one.fix for one in bad)


def test_categories_without_evidence_are_never_ok() -> None:
    findings = grade_deployment(SecurityEvidence(python="3.13", python_ends="2029-10", today="2026-12"))
    assert {one.check for one in findings} == set(CATEGORIES)
    assert {one.check for one in findings if one.status == OK} == {"outdated components"}


def test_listening_ipv4_and_ipv6_sockets_of_a_process_are_found() -> None:
    six = socket.create_server(("::1", 0), family=socket.AF_INET6)
    with six, socket.create_server(("127.0.0.3", 0)) as four:
        wanted = {("127.0.0.3", four.getsockname()[1]), ("::1", six.getsockname()[1])}
        with socket.create_connection(four.getsockname()):
            assert wanted <= set(local_machine.listening_addresses(os.getpid()))
    assert not wanted & set(local_machine.listening_addresses(os.getpid()))


def test_file_below_a_private_folder_is_not_world_readable(tmp_path: Path) -> None:
    file = tmp_path / "above" / "file"
    file.parent.mkdir(mode=0o700)
    file.touch(0o644)
    assert not local_machine.others_can_read(file)
    assert not local_machine.others_can_write(file)
    file.chmod(0o666)
    assert local_machine.others_can_write(file)


def test_effective_settings_apply_file_then_environment_then_command_line(tmp_path: Path) -> None:
    (tmp_path / "e.toml").write_text('[agent]\nidentity = "a"\nmqtt_urls = "mqtt://a"\ndir = "x"\n[log]\nport = 1\n')
    arguments = ["python", "edgewater", "agent", "run", "f.py", "--config", "e.toml", "--mqtt", "mqtts://c", "--dir=z"]
    found = read_effective_settings("agent", arguments, {"EDGEWATER_AGENT__IDENTITY": "b", "HOME": "/"}, tmp_path)
    assert identify_service(arguments) == "agent"
    assert found == {"identity": "b", "mqtt": "mqtts://c", "dir": "z", "config": str(tmp_path / "e.toml")}


def test_service_without_config_has_the_settings_of_its_project(tmp_path: Path) -> None:
    (tmp_path / "edgewater.toml").write_text("[project]\n[console]\npostgres_port = 5432\n")
    (tmp_path / "edgewater.toml").chmod(0o644)

    assert read_effective_settings("console", ["console"], {}, tmp_path)["postgres_port"] == "5432"
    assert read_effective_settings("console", ["console"], {"EDGEWATER_PROJECT": ""}, tmp_path) == {}
    assert read_effective_settings("console", ["console", "--dir", "b"], {}, tmp_path) == {"dir": "b"}


def test_unencrypted_remote_urls_and_passwords_in_urls_are_detected() -> None:
    assert find_unencrypted_remote_urls("mqtt://u:p@b.example;weight=2, mqtts://c, mqtt://127.0.0.1") == [
        "mqtt://***@b.example;weight=2"
    ]
    assert contains_password('url = "mqtt://u:p@b.example"')
    assert not contains_password('url = "mqtt://u@b.example", other = "mqtt://c:1883"')


@pytest.mark.parametrize(
    ("version", "bounds", "inside"),
    [("2.2.0", "<3,>=2.1", True), ("3.0", "<3,>=2.1", False), ("2.0.9", "<3,>=2.1", False), ("2.9.post0", "<3", True)],
)
def test_version_bounds_are_compared_numerically(version: str, bounds: str, inside: bool) -> None:
    assert is_within_bounds(version, bounds) is inside


def test_plain_doctor_without_a_stack_fails_and_suggests_next_commands(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["doctor", "--dir", str(tmp_path)]) == 1
    output = capsys.readouterr().out
    assert "start one: edgewater up" in output
    assert "sudo edgewater doctor (on a device)" in output
    assert main(["doctor", "--security", "--dir", str(tmp_path)]) == 1
    output, complaint = capsys.readouterr()
    assert output == ""
    assert "specify what to check with --mqtt or --identity" in complaint


def test_probe_detects_a_log_that_serves_anonymous_clients_without_tls() -> None:

    def serve(server: socket.socket) -> None:
        for _ in range(2):  # the first one tries TLS
            client, _ = server.accept()
            with client:
                if client.recv(100)[4:6] == b"\0\x12":
                    client.sendall(b"\0\0\0\x0a\0\0\0\x07")

    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=serve, args=(server,), daemon=True).start()
        found = probe_server("log", "log", *server.getsockname(), elsewhere=False)
    assert (found.tls, found.admits) == (False, True)


def test_probe_does_not_take_a_stalled_log_for_one_that_refuses_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("edgewater_server.operations.doctor.tls_probe.RESPONSE_TIMEOUT_S", 0.05)

    # The kernel accepts the connections, as it does for a suspended process.
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = probe_server("log", "log", *server.getsockname(), elsewhere=True)
    assert (port.tls, port.admits, port.words) == (None, None, "does not answer")


@pytest.mark.parametrize("requires_tls", [True, False])
def test_probe_asks_a_postgresql_port_for_tls_and_tries_plain_text(tmp_path: Path, requires_tls: bool) -> None:
    context = server_tls(tmp_path)

    def serve(server: socket.socket) -> None:
        for _ in range(2):
            client, _ = server.accept()
            with closing(Channel(client, time.monotonic() + DEADLINE_S)) as channel, suppress(DisconnectedError):
                try:
                    read_request(channel, context)
                except PostgresError as error:
                    refusals.append(str(error))
                    client.sendall(b"E" if requires_tls else b"R")

    refusals: list[str] = []
    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=serve, args=(server,), daemon=True).start()
        port = probe_server("postgres", "console", *server.getsockname(), elsewhere=True)

    assert port.tls is requires_tls
    assert "requires TLS" in refusals[0]
