"""The grades of `edgewater doctor --security`, from evidence; and how some of the evidence is read."""

from __future__ import annotations

import os
import socket
import threading
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from edgewater.cli.main import main
from edgewater_server.doctor import local_machine
from edgewater_server.doctor.effective_settings import command_of, holds_password, plain_elsewhere, settings_of
from edgewater_server.doctor.evidence import Evidence, Folder, Identity, Process, ServerPort
from edgewater_server.doctor.owasp_grades import CATEGORIES, FAILED, OK, UNCHECKED, WEAK, grade, worst
from edgewater_server.doctor.package_support import within
from edgewater_server.doctor.tls_probe import probe

PORT = ServerPort(
    kind="mqtt", part="mqtt", address="10.0.0.1:8883", elsewhere=True, tls=True, admits=False, overhears=None
)
IDENTITY = Identity(path="id", key_mode=0o600, days_left=90, revocations=True, overhears=False)
FOLDER = Folder(what="lake", path="lake", others=False, encrypted=True)
PROCESS = Process(part="bridge", pid=7, root=False, restrained=True)
GOOD = Evidence(
    processes=(PROCESS,), ports=(PORT,), identities=(IDENTITY,), folders=(FOLDER,), python="3.13",
    python_ends="2029-10", today="2026-12", devices_known=3, retention="readings=1y",
)  # fmt: skip


def grades(evidence: Evidence) -> dict[int, str]:
    """Category -> its worst finding."""
    findings = grade(evidence)
    return {number: worst(one for one in findings if one.check == name) for number, name in enumerate(CATEGORIES, 1)}


def test_a_good_deployment_is_weak_only_where_this_release_is() -> None:
    """Everything is in order but what nobody can have yet: functions are not signed."""
    assert grades(GOOD) == {number: WEAK if number == 4 else OK for number in range(1, 11)}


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
        (2, UNCHECKED, {"ports": (replace(PORT, tls=None),)}),
        (3, FAILED, {"ports": (replace(PORT, overhears=True),)}),
        (3, WEAK, {"ports": (replace(PORT, overhears=True, elsewhere=False),)}),
        (3, FAILED, {"ports": (replace(PORT, kind="http"),)}),
        (3, FAILED, {"identities": (replace(IDENTITY, overhears=True),)}),
        (4, FAILED, {"writable": ("boiler.py",)}),
        (5, FAILED, {"outside": ("msgspec 2.0 (made for <1,>=0.19)",)}),
        (5, FAILED, {"today": "2029-11"}),
        (6, WEAK, {"folders": (replace(FOLDER, others=True),)}),
        (6, WEAK, {"retention": ""}),
        (7, FAILED, {"processes": (replace(PROCESS, plain_urls=("mqtt://a",)),)}),
        (7, FAILED, {"identities": (replace(IDENTITY, key_mode=0o640),)}),
        (7, FAILED, {"identities": (replace(IDENTITY, days_left=-1),)}),
        (7, WEAK, {"identities": (replace(IDENTITY, days_left=3),)}),
        (7, FAILED, {"identities": (replace(IDENTITY, days_left=None),)}),
        (8, WEAK, {"devices_silent": ("pump-7",)}),
        (8, WEAK, {"identities": (replace(IDENTITY, revocations=False),)}),
        (9, WEAK, {"processes": (replace(PROCESS, root=True),)}),
        (9, WEAK, {"processes": (replace(PROCESS, restrained=False),)}),
        (9, WEAK, {"processes": (replace(PROCESS, function_files=("boiler.py",)),)}),
        (10, WEAK, {"folders": (replace(FOLDER, encrypted=False),)}),
        (10, UNCHECKED, {"folders": (replace(FOLDER, encrypted=None),)}),
    ],
)
def test_one_change_gives_its_category_another_grade(category: int, expected: str, change: dict[str, Any]) -> None:
    """What a person would call worse is graded worse, with what fixes it; every category has a line."""
    evidence = replace(GOOD, **change)
    assert grades(evidence)[category] == expected
    bad = [one for one in grade(evidence) if one.check == CATEGORIES[category - 1] and one.status in (WEAK, FAILED)]
    assert all(one.fix for one in bad)


def test_without_evidence_nothing_is_ok() -> None:
    """A category that nobody looked at says so with its reason, and never `ok`."""
    findings = grade(Evidence(python="3.13", python_ends="2029-10", today="2026-12"))
    assert {one.check for one in findings} == set(CATEGORIES)
    assert {one.check for one in findings if one.status == OK} == {"outdated components"}


def test_listeners_of_a_process_are_found() -> None:
    """Address and port as the process gave them, of both families, and nothing of connections."""
    six = socket.create_server(("::1", 0), family=socket.AF_INET6)
    with six, socket.create_server(("127.0.0.3", 0)) as four:
        wanted = {("127.0.0.3", four.getsockname()[1]), ("::1", six.getsockname()[1])}
        with socket.create_connection(four.getsockname()):
            assert wanted <= set(local_machine.listeners(os.getpid()))
    assert not wanted & set(local_machine.listeners(os.getpid()))


def test_a_folder_below_a_closed_one_is_closed(tmp_path: Path) -> None:
    """Others read a file only when they may pass every folder above it."""
    file = tmp_path / "above" / "file"
    file.parent.mkdir(mode=0o700)
    file.touch(0o644)
    assert not local_machine.others_can_read(file)
    assert not local_machine.others_can_write(file)
    file.chmod(0o666)
    assert local_machine.others_can_write(file)


def test_settings_are_seen_as_the_part_takes_them(tmp_path: Path) -> None:
    """File, then environment, then command line; a former name too."""
    (tmp_path / "e.toml").write_text('[agent]\nidentity = "a"\nmqtt_urls = "mqtt://a"\ndir = "x"\n[log]\nport = 1\n')
    arguments = ["python", "edgewater", "agent", "run", "f.py", "--config", "e.toml", "--mqtt", "mqtts://c", "--dir=z"]
    found = settings_of("agent", arguments, {"EDGEWATER_AGENT__IDENTITY": "b", "HOME": "/"}, tmp_path)
    assert command_of(arguments) == "agent"
    assert found == {"identity": "b", "mqtt": "mqtts://c", "dir": "z", "config": str(tmp_path / "e.toml")}


def test_plain_urls_and_passwords_are_seen() -> None:
    """Only those to other machines count, and their passwords are not shown."""
    assert plain_elsewhere("mqtt://u:p@b.example;weight=2, mqtts://c, mqtt://127.0.0.1") == [
        "mqtt://***@b.example;weight=2"
    ]
    assert holds_password('url = "mqtt://u:p@b.example"')
    assert not holds_password('url = "mqtt://u@b.example", other = "mqtt://c:1883"')


@pytest.mark.parametrize(
    ("version", "bounds", "inside"),
    [("2.2.0", "<3,>=2.1", True), ("3.0", "<3,>=2.1", False), ("2.0.9", "<3,>=2.1", False), ("2.9.post0", "<3", True)],
)
def test_versions_are_compared_as_numbers(version: str, bounds: str, inside: bool) -> None:
    """The kinds of bounds that pyproject.toml has."""
    assert within(version, bounds) is inside


def test_without_security_it_says_what_is_wrong_and_where_to_look(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Where nothing runs: status 1, the next step, and the commands that know more; nothing is graded."""
    assert main(["doctor", "--dir", str(tmp_path)]) == 1
    said = capsys.readouterr().out
    assert "start one: edgewater up" in said
    assert "edgewater agent doctor" in said
    assert main(["doctor", "--security", "--dir", str(tmp_path)]) == 1
    said, complaint = capsys.readouterr()
    assert said == ""
    assert "specify what to check with --mqtt or --identity" in complaint


def test_a_log_that_serves_anybody_is_found() -> None:
    """It answers Kafka's first question without TLS."""

    def serve(server: socket.socket) -> None:
        for _ in range(2):  # the first one tries TLS
            client, _ = server.accept()
            with client:
                if client.recv(100)[4:6] == b"\0\x12":
                    client.sendall(b"\0\0\0\x0a\0\0\0\x07")

    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=serve, args=(server,), daemon=True).start()
        found = probe("log", "log", *server.getsockname(), elsewhere=False)
    assert (found.tls, found.admits) == (False, True)
