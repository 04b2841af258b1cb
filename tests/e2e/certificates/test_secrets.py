"""Test that passwords and keys never appear in output, logs, written files or child processes."""

import contextlib
import socket
import threading
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from tests.support.mistakes import mistake
from tests.support.ports import free_port
from tests.support.processes import Product, edgewater
from tests.support.wait import until

SECRET = "Xq7Secret9vLp"  # noqa: S105 - what the test looks for
FUNCTION = """
import os

from edgewater import every


@every(0.5)
def broken():
    print("sees", [name for name, value in os.environ.items() if "mqtt://" in value])
    raise ValueError("as it should")
"""


@contextlib.contextmanager
def _answering(answer: bytes) -> Iterator[int]:
    """Yield the port of a server that replies to every connection with `answer` and closes it."""
    server = socket.create_server(("127.0.0.1", 0))

    def serve() -> None:
        with contextlib.suppress(OSError):
            while True:
                connection, _ = server.accept()
                with connection:
                    connection.recv(4096)
                    connection.sendall(answer)

    threading.Thread(target=serve, daemon=True).start()
    yield int(server.getsockname()[1])
    server.shutdown(socket.SHUT_RDWR)
    server.close()


@pytest.fixture
def refusing() -> Iterator[int]:
    """Yield the port of an MQTT broker that responds to every CONNECT with `not authorized`."""
    with _answering(b"\x20\x02\x00\x05") as port:
        yield port


@pytest.fixture
def forbidding() -> Iterator[int]:
    """Yield the port of an object store that responds to every request with 403."""
    with _answering(b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\nConnection: close\r\n\r\n") as port:
        yield port


def test_rejected_mqtt_password_is_absent_from_output_files_and_child_processes(tmp_path: Path, refusing: int) -> None:
    run = tmp_path / "run"
    url = f"mqtt://me:{SECRET}@127.0.0.1:{refusing}"
    run.mkdir()
    (run / "broken.py").write_text(FUNCTION)
    (run / "edgewater.toml").write_text(
        f'[mapping]\nmqtt = "{url}"\n[[mappings]]\nname = "z"\npreset = "zigbee2mqtt"\n'
    )
    agent = Product(
        run, "agent-a",
        edgewater("agent", "run", "broken.py", "--device", "a", "--dir", "s", "--run-dir", run, "--debug",
                  "--drain-timeout-s", "0.1"),
        environment={"EDGEWATER_AGENT__MQTT": url},
    )  # fmt: skip
    mapping = Product(
        run, "mapping",
        edgewater("mapping", "run", "--config", "edgewater.toml", "--run-dir", run, "--debug",
                  "--bootstrap-servers", f"127.0.0.1:{free_port()}"),
    )  # fmt: skip
    with agent, mapping:
        until(lambda: "as it should" in agent.tail() and "refuses" in agent.tail(), what="the agent's troubles")
        until(lambda: "refuses the connection" in mapping.tail(), what="the mapping's troubles")
        children = [child for one in (agent, mapping) for child in psutil.Process(one.pid).children(recursive=True)]
        assert children
        lines = [" ".join(one.cmdline()) for one in [*children, *map(psutil.Process, (agent.pid, mapping.pid))]]
        assert not [line for line in lines if SECRET in line]
        shown = mistake(tmp_path, "status", "--dir", tmp_path, debug=False)
        assert "a" in shown.out
        agent.terminate()
        mapping.terminate()
    settings = mistake(tmp_path, "settings", environment={"EDGEWATER_AGENT__MQTT": url}, debug=False)
    assert SECRET not in shown.out + shown.err + settings.out + settings.err
    written = [path for path in run.rglob("*") if path.is_file() and path.name != "edgewater.toml"]
    assert len(written) >= 5
    assert [path.name for path in written if SECRET.encode() in path.read_bytes()] == []
    assert "sees []" in agent.stderr_path.read_text("utf-8", "replace")


@pytest.mark.extended
def test_object_store_keys_are_absent_from_errors_and_debug_tracebacks(tmp_path: Path, forbidding: int) -> None:
    keys = {
        "AWS_ACCESS_KEY_ID": "AKIAEXAMPLE", "AWS_SECRET_ACCESS_KEY": SECRET, "AWS_SESSION_TOKEN": SECRET,
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{forbidding}",
    }  # fmt: skip
    for place, extra in (
        ("s3://bucket/lake", keys),
        (f"s3://me:{SECRET}@bucket/lake", {}),
        ("s3://bucket/lake", {**keys, "AWS_ENDPOINT_URL": f"http://me:{SECRET}@127.0.0.1"}),
    ):
        found = mistake(tmp_path, "lake", "tables", "--dir", place, "--debug", environment=extra, debug=False)
        assert found.status == 1
        assert "Traceback" in found.err
        assert SECRET not in found.out + found.err
