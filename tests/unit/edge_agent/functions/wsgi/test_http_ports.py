"""The agent's listening sockets: port assignment, errors and warnings."""

import logging
import socket
from pathlib import Path
from types import SimpleNamespace

import pytest

from edge_agent.functions.wsgi.http_ports import (
    HttpPorts,
    HttpSettings,
    get_socket_url,
    may_have_app,
    open_listening_socket,
)
from edgewater.errors import SettingsError, StopError
from edgewater_server.stack_files.data_directory import find_free_ports


class TestListening:
    def test_busy_port_error_names_host_port_and_setting(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as other:
            port = other.getsockname()[1]
            with pytest.raises(StopError, match=f"127.0.0.1 port {port}.*http_port"):
                open_listening_socket("127.0.0.1", port)

    @pytest.mark.parametrize("host", ["no.such.host.invalid", "192.0.2.1"])
    def test_host_that_is_not_local_is_rejected_by_name(self, host: str) -> None:
        with pytest.raises(StopError, match=host):
            open_listening_socket(host, 0)

    def test_socket_url_has_host_and_port_with_brackets_for_ipv6(self) -> None:
        in_brackets = SimpleNamespace(getsockname=lambda: ("::1", 8080, 0, 0))  # not every machine has IPv6
        assert get_socket_url(in_brackets) == "http://[::1]:8080"  # type: ignore[arg-type]  # all that it asks for
        with open_listening_socket("127.0.0.1", 0) as listening:
            assert get_socket_url(listening) == f"http://127.0.0.1:{listening.getsockname()[1]}"


class TestPorts:
    def test_ports_follow_the_file_order_regardless_of_load_order(self, tmp_path: Path) -> None:
        for name, text in (("one", "app = Flask(__name__)"), ("two", "x = 1"), ("three", "application = make()")):
            (tmp_path / f"{name}.py").write_text(text)
        paths = [str(tmp_path / f"{name}.py") for name in ("one", "two", "three")]
        port = find_free_ports("127.0.0.1", 3)
        ports = HttpPorts(HttpSettings(port=port), paths)
        try:
            third = ports.open("three", paths[2])
            assert ports.open("three", paths[2]) is third
            assert ports.url("three") == f"http://127.0.0.1:{port + 1}"
            ports.open("one", paths[0])
            assert ports.url("one") == f"http://127.0.0.1:{port}"
            ports.open("two", paths[1])
            assert ports.url("two") == f"http://127.0.0.1:{port + 2}"
            assert ports.url("none") == ""
        finally:
            ports.close()
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", port))

    def test_port_above_65535_is_rejected(self) -> None:
        ports = HttpPorts(HttpSettings(port=65_535), [])
        ports._app_paths.append("first.py")
        with pytest.raises(SettingsError, match="65535"):
            ports.open("second", "second.py")

    def test_non_loopback_host_logs_a_warning_about_authentication(self, caplog: pytest.LogCaptureFixture) -> None:
        with caplog.at_level(logging.INFO):
            ports = HttpPorts(HttpSettings("127.0.0.1", 0), [])
            ports.open("app", "app.py")
            ports.close()
            assert "has no authentication" not in caplog.text
            assert "serves app" in caplog.text
            ports = HttpPorts(HttpSettings("0.0.0.0", 0), [])
            ports.open("app", "app.py")
            ports.close()
        assert "has no authentication" in caplog.text

    @pytest.mark.parametrize(
        ("text", "may"),
        [
            ("app = Flask(__name__)", True),
            ("application: Flask = make()", True),
            ("def app(environ, start_response):\n    pass", True),
            ("from web import app", True),
            ("apple = 1\n    app = 2", False),
            ("", False),
        ],
    )
    def test_may_have_app_detects_top_level_names_app_and_application(
        self, tmp_path: Path, text: str, may: bool
    ) -> None:
        (tmp_path / "file.py").write_text(text)
        assert may_have_app(str(tmp_path / "file.py")) is may
        assert not may_have_app(str(tmp_path / "nothing.py"))
