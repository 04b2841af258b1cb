"""The health endpoints, the probe command and their environment variables."""

import contextlib
import os
import socket

import pytest

from edgewater import probe as probe_command
from edgewater.cli.main import main
from edgewater.errors import StopError
from edgewater.status.health_server import CONNECTIONS_MAX, HealthServer
from tests.support.ports import free_port, listens
from tests.support.services.http import HttpCaller
from tests.support.services.probes import probe
from tests.support.wait import DEADLINE_S


@pytest.fixture(scope="module")
def port() -> int:
    routes = {
        "/livez": lambda: "",
        "/readyz": lambda: "waiting for mqtts://bridge:hunter2@broker\x1b[2J",
        "/broken": lambda: str(1 / 0),
    }
    HealthServer("127.0.0.1", port := free_port(), routes)
    return port


def test_a_problem_is_a_503_without_passwords_or_control_characters(port: int) -> None:
    status, text = probe(port, "/readyz?verbose")
    assert (status, text[:12]) == (503, "waiting for ")
    assert "hunter2" not in text
    assert text.isprintable()


def test_other_paths_and_a_failing_check_do_not_stop_the_server(port: int) -> None:
    assert probe(port, "/")[0] == 404
    assert probe(port, "/broken") == (503, "the check failed: ZeroDivisionError")
    with HttpCaller(port) as caller:
        assert caller.request("HEAD", "/livez").status == 200


def test_idle_and_malformed_clients_do_not_block_a_probe(port: int) -> None:
    with contextlib.ExitStack() as stack:
        clients = [
            stack.enter_context(socket.create_connection(("127.0.0.1", port), DEADLINE_S))
            for _ in range(CONNECTIONS_MAX + 1)
        ]
        assert clients[0].recv(1) == b"", "the oldest is closed"
        clients[-1].sendall(b"\xff" * 8192)
        assert clients[-1].recv(1) == b""
        clients[-2].sendall(b"GET /liv")
        assert probe(port, "/livez") == (200, "ok")
        clients[-2].sendall(b"ez HTTP/1.0\r\n\r\n")
        assert clients[-2].recv(100).startswith(b"HTTP/1.1 200 ")


def test_a_port_in_use_names_the_variable(port: int) -> None:
    with pytest.raises(StopError, match=r"already in use.*EDGEWATER_HEALTH_ADDRESS"):
        HealthServer("127.0.0.1", port, {})


def test_the_probe_command_prints_the_answer_and_exits_with_0_or_1(
    port: int, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("EDGEWATER_HEALTH_ADDRESS", f"0.0.0.0:{port}")
    assert [probe_command.main([word]) for word in ("live", "ready", "well")] == [0, 1, 1]
    assert capsys.readouterr().out.startswith("ok\nwaiting for ")
    monkeypatch.setenv("EDGEWATER_HEALTH_ADDRESS", f"127.0.0.1:{free_port()}")
    assert probe_command.main(["live"]) == 1
    assert "Connection refused" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("variable", "value"),
    [
        ("EDGEWATER_HEALTH_ADDRESS", "9090"),
        ("EDGEWATER_HEALTH_ADDRESS", "tcp://127.0.0.1:9090"),
        ("EDGEWATER_HEALTH_ADDRESS", "127.0.0.1:65536"),
        ("EDGEWATER_HEALTH_TIMEOUT_S", "4"),
        ("EDGEWATER_LOG_FORMAT", "xml"),
    ],
)
def test_a_service_refuses_an_invalid_variable(
    variable: str, value: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("EDGEWATER_HEALTH_ADDRESS", f"127.0.0.1:{free_port()}")
    monkeypatch.setenv(variable, value)
    assert main(["console", "--dir", os.devnull]) == 1
    assert capsys.readouterr().err.startswith(f"edgewater: {variable} is '{value}'; use ")


@pytest.mark.parametrize("words", [["settings", "agent"], ["console", "revoke"]])
def test_other_commands_ignore_the_variables(
    words: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("EDGEWATER_HEALTH_ADDRESS", f"127.0.0.1:{(port := free_port())}")
    monkeypatch.setenv("EDGEWATER_LOG_FORMAT", "json")
    main(words)
    assert "".join(capsys.readouterr()).startswith(("[agent]", "edgewater: "))
    assert not listens("127.0.0.1", port)
