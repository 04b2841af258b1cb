"""Test WSGI apps that run as functions of a real agent: serving, kills under load, shutdown and errors."""

import os
import signal
import socket
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from edgewater_server.stack_files.data_directory import find_free_ports
from tests.support.ports import free_port
from tests.support.processes import ROOT, Product, edgewater
from tests.support.services.http import HttpCaller, call
from tests.support.wait import DEADLINE_S, until

DEVICE = "pump-7"
HELLO = ROOT / "examples" / "hello_flask.py"
UNGUARDED = """
from flask import Flask

app = Flask(__name__)

@app.get("/")
def hello():
    return "unguarded"

app.run(port=1)
"""
BUGS = """
import os
import sys

from flask import Flask, request

app = Flask(__name__)

@app.get("/bug")
def bug():
    return {}["nothing"]

@app.get("/exit")
def leave():
    sys.exit(3)

@app.get("/crash")
def crash():
    os._exit(4)

@app.get("/pid")
def pid():
    return str(os.getpid())
"""


class Agent(Product):
    """An agent without a broker, with function files."""

    def __init__(self, tmp_path: Path, *arguments: str | Path, port: int = 0) -> None:
        self.port = port
        command = edgewater(
            "agent", "run", *arguments, "--device", DEVICE, "--mqtt", f"mqtt://127.0.0.1:{free_port()}",
            "--dir", tmp_path / "spool", "--run-dir", tmp_path / "run", "--http-port", str(port),
        )  # fmt: skip
        super().__init__(tmp_path / "run", f"agent-{DEVICE}", command)

    def function(self, name: str) -> dict[str, Any]:
        """Wait until the function is running, and return its entry in the status file."""

        def running() -> dict[str, Any] | None:
            states = (self.status() or {}).get("functions", [])
            return next((one for one in states if one["name"] == name and one["state"] == "running"), None)

        return until(running, what=f"function {name}: {self.tail()}")

    def port_of(self, name: str) -> int:
        """The port at which an app is served."""
        return int(self.function(name)["url"].rpartition(":")[2])


def alive(pid: int) -> bool:
    """Return whether the process exists and is not a zombie."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except FileNotFoundError, ProcessLookupError:
        return False


def refuses(port: int) -> bool:
    """Return whether connections to the port are refused."""
    try:
        socket.create_connection(("127.0.0.1", port), 5).close()
    except ConnectionRefusedError:
        return True
    return False


@pytest.fixture
def hello(tmp_path: Path) -> Iterator[Agent]:
    """An agent that serves examples/hello_flask.py."""
    with Agent(tmp_path, HELLO) as agent:
        yield agent


def test_agent_serves_the_flask_example_unmodified_and_counts_requests(hello: Agent) -> None:
    port = hello.port_of("hello_flask")
    assert call(port, "GET", "/").body == b"Hello, World!"
    assert call(port, "POST", "/add", {"a": 1, "b": 2}).json == {"result": 3}
    assert call(port, "GET", "/nothing").status == 404
    assert f"http://127.0.0.1:{port} serves hello_flask" in hello.tail()

    def counted() -> bool:
        state = hello.function("hello_flask")
        return (state["requests"], state["errors_4xx"], state["errors_5xx"]) == (3, 1, 0)

    until(counted, what="counters")
    assert "Traceback" not in hello.tail()


def test_request_body_over_the_limit_gets_413(hello: Agent) -> None:
    answer = call(hello.port_of("hello_flask"), "POST", "/add", body=bytes((1 << 20) + 1))
    assert answer.status == 413
    assert "http_body_bytes_max of 1048576" in answer.json["error"]


def test_killing_the_app_under_load_cuts_only_requests_in_flight(hello: Agent) -> None:
    port = hello.port_of("hello_flask")
    stop = threading.Event()
    answered, cut, refused = [0] * 4, [0] * 4, [0] * 4

    def load(number: int) -> None:
        while not stop.is_set():
            try:
                with HttpCaller(port, 30) as caller:
                    for _ in range(20):
                        assert caller.request("POST", "/add", {"a": 1, "b": number}).json == {"result": 1 + number}
                        answered[number] += 1
            except EOFError, ConnectionResetError, BrokenPipeError:
                cut[number] += 1
            except ConnectionRefusedError:
                refused[number] += 1

    threads = [threading.Thread(target=load, args=(number,)) for number in range(4)]
    for thread in threads:
        thread.start()
    try:
        for kills in range(1, 4):
            before = sum(answered)
            until(lambda before=before: sum(answered) > before + 50, what="answers")
            os.kill(hello.function("hello_flask")["pid"], signal.SIGKILL)
            until(lambda kills=kills: hello.function("hello_flask")["starts"] == kills + 1, what="the next process")
        before = sum(answered)
        until(lambda: sum(answered) > before + 50, what="answers of the last process")
    finally:
        stop.set()
        for thread in threads:
            thread.join(DEADLINE_S)
    assert sum(refused) == 0
    assert all(each <= 3 for each in cut), cut


@pytest.mark.extended
def test_connection_waits_and_is_answered_while_the_app_restarts(hello: Agent) -> None:
    port = hello.port_of("hello_flask")
    pid = hello.function("hello_flask")["pid"]
    os.kill(pid, signal.SIGKILL)
    until(lambda: not alive(pid), what="the end of the process")
    with HttpCaller(port, 30) as caller:
        assert caller.request("GET", "/").body == b"Hello, World!"


@pytest.mark.extended
def test_app_is_served_again_after_its_fork_parent_is_killed(hello: Agent) -> None:
    port = hello.port_of("hello_flask")
    before = hello.function("hello_flask")["pid"]
    parent = int(Path(f"/proc/{before}/stat").read_text().rpartition(")")[2].split()[1])
    assert parent != hello.pid
    os.kill(parent, signal.SIGKILL)
    until(lambda: not alive(before), what="the end of its child")
    with HttpCaller(port, 30) as caller:
        assert caller.request("POST", "/add", {"a": 1, "b": 2}).json == {"result": 3}
    until(lambda: hello.function("hello_flask")["pid"] != before, what="the next process")
    assert hello.alive


@pytest.mark.extended
def test_hanging_app_ends_and_frees_its_port_when_the_agent_is_killed(tmp_path: Path) -> None:
    (tmp_path / "hang.py").write_text(
        "import time\ndef app(environ, start_response):\n    print('hangs')\n    time.sleep(3600)\n"
    )
    with Agent(tmp_path, tmp_path / "hang.py") as agent:
        port = agent.port_of("hang")
        pid = agent.function("hang")["pid"]
        with HttpCaller(port) as caller:
            caller.send(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
            until(lambda: "hangs" in agent.tail())
            agent.kill()
            assert caller.closed()
        until(lambda: not alive(pid), what="the end of the app's process")
    until(lambda: refuses(port), what="the port to be free again")


@pytest.mark.extended
def test_agent_exits_0_on_sigterm_with_an_idle_http_connection_open(hello: Agent, record_property) -> None:
    port = hello.port_of("hello_flask")
    with HttpCaller(port) as idle:
        assert idle.request("GET", "/").status == 200
        began_s = time.monotonic()
        assert hello.terminate() == 0
        record_property("agent with an idle caller, SIGTERM to exit, s", time.monotonic() - began_s)
        assert idle.closed()


@pytest.mark.extended
def test_agent_serves_an_app_that_calls_run_without_a_main_guard(tmp_path: Path) -> None:
    (tmp_path / "unguarded.py").write_text(UNGUARDED)
    with Agent(tmp_path, tmp_path / "unguarded.py") as agent:
        assert call(agent.port_of("unguarded"), "GET", "/").body == b"unguarded"


def test_app_error_returns_500_with_a_logged_id_and_a_crashed_app_restarts(tmp_path: Path) -> None:
    (tmp_path / "bugs.py").write_text(BUGS)
    with Agent(tmp_path, tmp_path / "bugs.py") as agent:
        port = agent.port_of("bugs")
        answer = call(port, "GET", "/bug")
        assert answer.status == 500
        assert answer.json["error"] == "internal error"
        assert b"Traceback" not in answer.body
        until(lambda: f"(id {answer.json['id']})" in agent.tail(), what="the id in the log")
        assert "KeyError: 'nothing'" in agent.tail()
        until(lambda: "bugs.py:11" in agent.function("bugs")["last_error"], what="the error in the status file")
        assert call(port, "GET", "/pid").status == 200
        until(lambda: not agent.function("bugs")["last_error"], what="the error to go when a request went well")
        assert call(port, "GET", "/exit").status == 500
        before = call(port, "GET", "/pid").body
        with pytest.raises((EOFError, ConnectionResetError)):
            call(port, "GET", "/crash")
        assert call(port, "GET", "/pid").body != before


@pytest.mark.extended
def test_agent_serves_two_apps_on_consecutive_ports_alongside_a_timer_function(tmp_path: Path) -> None:
    (tmp_path / "both.py").write_text(
        "from edgewater import every\n@every(0.1)\ndef tank():\n    return 1\n"
        "def application(environ, start_response):\n    start_response('200 OK', [])\n    return [b'both']\n"
    )
    port = find_free_ports("127.0.0.1", 2)
    with Agent(tmp_path, HELLO, tmp_path / "both.py", port=port) as agent:
        assert call(agent.port_of("hello_flask"), "GET", "/").body == b"Hello, World!"
        assert call(agent.port_of("both"), "GET", "/").body == b"both"
        assert (agent.port_of("hello_flask"), agent.port_of("both")) == (port, port + 1)
        until(lambda: agent.function("tank")["rows"] > 3, what="rows of the other function")


@pytest.mark.extended
def test_agent_exits_1_and_names_the_http_port_that_is_in_use(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        with Agent(tmp_path, HELLO, port=port) as agent:
            assert agent.wait() == 1
        assert f"cannot serve HTTP at 127.0.0.1 port {port}" in agent.tail()
        assert "http_port" in agent.tail()
        assert "Traceback" not in agent.tail()


@pytest.mark.extended
@pytest.mark.parametrize("module", ["flask", "waitress"])
def test_agent_exits_1_and_names_a_missing_http_library(tmp_path: Path, module: str) -> None:
    hidden = f"import sys; sys.modules[{module!r}] = None\n"
    text = HELLO.read_text() if module == "flask" else "app = lambda environ, start_response: []\n"
    (tmp_path / "shop.py").write_text(hidden + text)
    with Agent(tmp_path, tmp_path / "shop.py") as agent:
        assert agent.wait() == 1
    if module == "flask":
        assert "shop.py:4" in agent.tail()
        assert "flask" in agent.tail()
    else:
        assert "pip install '.[http]'" in agent.tail()
