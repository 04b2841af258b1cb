"""Test that a user's mistake fails with one message that gives the value, its location and the next step."""

import contextlib
import os
import pty
import re
import select
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import lake
from tests.support.data.certificates import Authority
from tests.support.forked import ForkedProcess, run
from tests.support.mistakes import environment_for, mistake
from tests.support.ports import free_port
from tests.support.processes import Product, edgewater
from tests.support.services.servers import EmbeddedLog
from tests.support.wait import DEADLINE_S, until

CALM = """
from edgewater import every

@every(0.05)
def calm():
    return {"calm": 1.0}
"""


class TestCommandLine:
    @pytest.mark.parametrize(
        ("line", "words"),
        [
            ("agnet run", ["there is no command 'agnet'; did you mean agent?", "`edgewater help --all`"]),
            ("agent rnu", ["there is no subcommand 'rnu'; did you mean run?", "`edgewater agent --help`"]),
            ("agent run --devcie pump-7", ["there is no option --devcie; did you mean --device?"]),
            ("agent run --device", ["option --device needs a value", "`edgewater agent run --help`"]),
            ("agent run --dev pump-7", ["there is no option --dev; did you mean --device?"]),
            ("--verbose agent run", ["there is no option --verbose"]),
            ("log", ["a subcommand is missing; use one of run"]),
            ("demo --seconds soon", ["--seconds", "'soon' is not a duration from 5s to 1h"]),
            ("demo 30", ["'30' is one argument too many"]),
            ("lake query --dir x --format xml y", ["--format is 'xml'; use one of table, csv, json"]),
            ("kafka run", ["--dir is missing", "`edgewater kafka run --help`"]),
            ("completion powershell", ["'powershell'; use one of bash, zsh, fish"]),
            ("help agnet", ["there is no command 'agnet'; did you mean agent?"]),
        ],
    )
    def test_invalid_command_line_exits_2_with_a_hint_and_creates_nothing(
        self, tmp_path: Path, line: str, words: list[str]
    ) -> None:
        found = mistake(tmp_path, *line.split(), debug=False)
        found.says(2, *words)
        assert found.err.count("\n") == 1
        assert list(tmp_path.iterdir()) == []


class TestSettings:
    def test_invalid_option_value_is_reported_with_what_is_allowed(self, tmp_path: Path) -> None:
        mistake(tmp_path, "agent", "run", "--spool-bytes-max", "1kB").says(
            1, "option --spool-bytes-max is 1000; the least allowed is 8388608"
        )
        mistake(tmp_path, "log", "run", "--port", "http").says(1, "option --port is 'http'; use a whole number")
        mistake(tmp_path, "console", "--port", "70000", debug=False).says(2, "is 70000; use a number from 0 to 65535")
        mistake(tmp_path, "agent", "run", "--spool-policy", "drop").says(
            1, "option --spool-policy is 'drop'; use one of reject, drop-oldest, drop-lowest-priority"
        )

    @pytest.mark.extended
    @pytest.mark.parametrize(
        ("name", "words"),
        [
            ("EDGEWATER_AGENT__DEVCIE", "there is no setting 'devcie'; did you mean device?"),
            ("EDGEWATER_AGNET__DEVICE", "there is no section 'agnet'; did you mean agent?"),
            ("EDGEWATER_AGENT__STALL_S", "environment variable EDGEWATER_AGENT__STALL_S is 'pump-7'; use a number"),
            ("EDGEWATER_AGENT_DEVICE", "sets nothing; did you mean EDGEWATER_AGENT__DEVICE?"),
        ],
    )
    def test_invalid_environment_variable_is_named_with_a_correction(
        self, tmp_path: Path, name: str, words: str
    ) -> None:
        mistake(tmp_path, "agent", "run", environment={name: "pump-7"}).says(1, name, words)

    @pytest.mark.parametrize("part", ["agent", "mqtt", "log", "bridge", "worker"])
    def test_unknown_setting_in_a_file_is_reported_with_its_line(self, tmp_path: Path, part: str) -> None:
        (tmp_path / "edgewater.toml").write_text(f"# ours\n[{part}]\n\nrun_drr = 'x'\n")
        mistake(tmp_path, part, "run", "--config", "edgewater.toml").says(
            1, f"edgewater.toml:4 [{part}]: there is no setting 'run_drr'"
        )

    @pytest.mark.parametrize(
        ("content", "words"),
        [
            ("[agnet]\ndevice = 'x'\n", "edgewater.toml:1: there is no section 'agnet'; did you mean agent?"),
            ("[agent]\ndevice = pump-7\n", "edgewater.toml:2: this is not TOML"),
            ("[agent]\nspool_bytes_max = true\n", "edgewater.toml:2 [agent] spool_bytes_max is True; use a number"),
        ],
    )
    def test_invalid_settings_file_is_reported_with_its_line(self, tmp_path: Path, content: str, words: str) -> None:
        (tmp_path / "edgewater.toml").write_text(content)
        mistake(tmp_path, "agent", "run", "--config", "edgewater.toml").says(1, words)

    def test_config_path_that_is_missing_or_a_directory_is_reported(self, tmp_path: Path) -> None:
        mistake(tmp_path, "agent", "run", "--config", "edge.toml").says(1, "edge.toml does not exist; check the path")
        mistake(tmp_path, "agent", "run", "--config", ".").says(1, "is a directory; give the file in it")

    @pytest.mark.extended
    @pytest.mark.parametrize(
        ("command", "url"),
        [
            (["agent", "run", "--mqtt"], "http://me:secret@10.0.0.5"),
            (["agent", "run", "--mqtt"], "mqtt://me:secret@10.0.0.5:port"),
            (["agent", "run", "--mqtt"], "mqtt://me:se/secret@10.0.0.5"),
            (["agent", "run", "--mqtt"], "mqtt://me:12#secret@10.0.0.5"),
            (["agent", "run", "--mqtt"], "mqtt://me:secret,secret@10.0.0.5"),
            (["agent", "run", "--mqtt"], "me:secret@10.0.0.5"),
            (["agent", "run", "--stall-s"], "mqtt://me:secret@10.0.0.5"),
            (["bridge", "run", "--mqtt"], "http://me:secret@10.0.0.5"),
            (["bridge", "run", "--mqtt"], "mqtt://me:secret@10.0.0.5:port"),
            (["bridge", "run", "--mqtt"], "mqtt://me:12#secret@10.0.0.5"),
        ],
    )
    def test_error_about_a_url_hides_its_password(self, tmp_path: Path, command: list[str], url: str) -> None:
        found = mistake(tmp_path, *command, url)
        found.says(1, "***")
        assert "secret" not in found.err


class TestLake:
    @pytest.fixture
    def folder(self, tmp_path: Path) -> Path:
        """A directory with an empty lake in it."""
        lake.open(tmp_path / "lake", create=True)
        return tmp_path

    def test_query_with_invalid_sql_names_the_wrong_word(self, folder: Path) -> None:
        mistake(folder, "lake", "query", "--dir", "lake", "SELEKT 1").says(1, "SELEKT", "syntax error")
        mistake(folder, "lake", "query", "--dir", "lake", "SELECT * FROM raedings").says(1, "raedings")

    def test_query_without_a_lake_names_the_directory_and_creates_nothing(self, tmp_path: Path) -> None:
        mistake(tmp_path, "lake", "query", "--dir", "none", "SELECT 1").says(1, "there is no lake in none")
        assert list(tmp_path.iterdir()) == []

    def test_command_fails_when_stdout_is_on_a_full_disk(self, folder: Path) -> None:
        done = mistake(folder, "settings", before="exec > /dev/full", debug=False)
        done.says(1, "standard output: no space is left on its disk; free some")

    def test_command_exits_0_silently_when_its_stdout_pipe_is_closed(self, folder: Path) -> None:
        with subprocess.Popen(
            [sys.executable, "-m", "edgewater.cli.main", "settings"],
            cwd=folder, env=environment_for(), stdout=subprocess.PIPE, stderr=subprocess.PIPE,
        ) as process:  # fmt: skip
            assert process.stdout is not None
            assert process.stderr is not None
            process.stdout.close()
            assert process.stderr.read() == b""
            assert process.wait(DEADLINE_S) == 0


class TestDevice:
    def test_invalid_device_name_is_reported_with_the_naming_rule(self, tmp_path: Path) -> None:
        mistake(tmp_path, "agent", "run", "--device", "pump 7").says(
            1, "device name 'pump 7' is not allowed; use 1 to 128"
        )

    def test_missing_function_file_is_reported_with_its_path(self, tmp_path: Path) -> None:
        mistake(tmp_path, "agent", "run", "boilr.py").says(1, "boilr.py does not exist; check the path")

    def test_second_agent_on_a_spool_fails_and_the_first_keeps_running(self, tmp_path: Path) -> None:
        url = f"mqtt://127.0.0.1:{free_port()}"
        command = edgewater("agent", "run", "--device", "a", "--dir", tmp_path / "s", "--mqtt", url,
                            "--run-dir", tmp_path / "run")  # fmt: skip
        with Product(tmp_path / "run", "agent-a", command) as first:
            first.ready()
            mistake(tmp_path, "agent", "run", "--device", "a", "--dir", "s", "--mqtt", url).says(
                1, "spool s is in use by another process; stop that one, or give this agent a --dir of its own"
            )
            assert first.alive

    def test_agent_rejects_the_spool_of_another_device_and_names_its_owner(self, tmp_path: Path) -> None:
        url = f"mqtt://127.0.0.1:{free_port()}"
        command = edgewater("agent", "run", "--device", "a", "--dir", tmp_path / "s", "--mqtt", url,
                            "--run-dir", tmp_path / "run")  # fmt: skip
        with Product(tmp_path / "run", "agent-a", command) as first:
            first.ready()
        mistake(tmp_path, "agent", "run", "--device", "b", "--dir", "s").says(
            1, "belongs to device 'a', not 'b'; give --device a, or another --dir"
        )

    def test_agent_reports_a_full_disk_and_keeps_running(self, tmp_path: Path) -> None:
        (tmp_path / "calm.py").write_text(CALM)
        command = edgewater("agent", "run", "calm.py", "--device", "a", "--dir", "s", "--mqtt",
                            f"mqtt://127.0.0.1:{free_port()}", "--run-dir", tmp_path / "run")  # fmt: skip
        limited = ["bash", "-c", 'ulimit -f 120; exec "$@"', "bash", *command]
        (tmp_path / "run").mkdir()
        with Product(tmp_path / "run", "agent-a", limited) as agent:
            (tmp_path / "run" / "calm.py").write_text(CALM)
            until(lambda: "free space on its disk" in agent.tail(), what="a message")
            assert agent.terminate() == 0
        assert "s/spool.sqlite" in agent.tail()
        assert "Traceback" not in agent.tail()


class Refusing:
    """A broker that answers every CONNECT with `not authorized`."""

    def __init__(self) -> None:
        self.attempts = 0
        self._server = socket.create_server(("127.0.0.1", 0))
        self.port = int(self._server.getsockname()[1])
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                connection, _ = self._server.accept()
                self.attempts += 1
                with connection:
                    connection.recv(4096)
                    connection.sendall(b"\x20\x02\x00\x05")

    def close(self) -> None:
        """Stop the broker. Closing the socket without a shutdown would leave the thread blocked in `accept()`."""
        self._server.shutdown(socket.SHUT_RDWR)
        self._server.close()


@pytest.fixture
def refusing() -> Iterator[Refusing]:
    """A broker that refuses everybody."""
    found = Refusing()
    yield found
    found.close()


class TestBroker:
    def said_once(self, tmp_path: Path, url: str, words: str, tried: Callable[[], bool] = lambda: True) -> None:
        """Assert that the agent logs `words` once over several connection attempts and keeps its rows in the spool."""
        command = edgewater("agent", "run", "--device", "a", "--dir", "s", "--mqtt", url, "--run-dir", tmp_path / "run",
                            "--drain-timeout-s", "0.1")  # fmt: skip
        with Product(tmp_path / "run", "agent-a", command) as agent:
            until(lambda: words in agent.tail(), what=words)
            until(tried, what="several attempts")
            until(lambda: (agent.status() or {}).get("rows_accepted", 0) > 0, what="rows in the spool")
            assert agent.terminate() == 3
            output = agent.tail()
        assert output.count(words) == 1
        assert "rows wait in the spool" in output
        assert "left in the spool s for the next start" in output
        assert "secret" not in output
        assert "Traceback" not in output

    def test_agent_reports_an_unreachable_broker_once(self, tmp_path: Path) -> None:
        port = free_port()
        words = f"mqtt://127.0.0.1:{port}: Connection refused; check the broker's address, and that it runs"
        self.said_once(tmp_path, f"mqtt://me:secret@127.0.0.1:{port}", words)

    def test_agent_reports_a_refused_login_once(self, tmp_path: Path, refusing: Refusing) -> None:
        words = f"mqtt://127.0.0.1:{refusing.port}: the broker refuses the connection: Not authorized; check user"
        self.said_once(tmp_path, f"mqtt://me:secret@127.0.0.1:{refusing.port}", words, lambda: refusing.attempts >= 3)


class TestBridge:
    def said_once(self, tmp_path: Path, port: int, words: str, tried: Callable[[], bool] = lambda: True) -> None:
        """Assert that the bridge logs `words` once over several connection attempts and keeps running."""
        with EmbeddedLog(tmp_path / "log", tmp_path / "run") as log:
            command = edgewater("bridge", "run", "--bootstrap-servers", log.bootstrap_servers, "--run-dir",
                                tmp_path / "run", "--mqtt", f"mqtt://me:secret@127.0.0.1:{port}")  # fmt: skip
            with Product(tmp_path / "run", "bridge", command) as bridge:
                until(lambda: words in bridge.tail(), what=words)
                until(tried, what="several attempts")
                assert bridge.terminate() == 0
                output = bridge.tail()
        assert output.count(words) == 1
        assert "secret" not in output
        assert "Traceback" not in output

    def test_bridge_reports_an_unreachable_broker_once(self, tmp_path: Path) -> None:
        port = free_port()
        words = f"MQTT broker 127.0.0.1:{port} cannot be reached: Connection refused; check the setting mqtt"
        self.said_once(tmp_path, port, words)

    def test_bridge_reports_a_refused_login_once(self, tmp_path: Path, refusing: Refusing) -> None:
        words = f"MQTT broker 127.0.0.1:{refusing.port} refuses the connection: Not authorized; check user and password"
        self.said_once(tmp_path, refusing.port, words, lambda: refusing.attempts >= 3)


class TestServers:
    def test_broker_and_log_report_a_port_that_is_in_use(self, tmp_path: Path) -> None:
        with socket.create_server(("127.0.0.1", 0)) as other:
            port = str(other.getsockname()[1])
            words = f"cannot listen on 127.0.0.1:{port}: Address already in use; another process listens there"
            mistake(tmp_path, "mqtt", "run", "--port", port).says(1, words)
            mistake(tmp_path, "log", "run", "--dir", "log", "--port", port).says(1, words)

    def test_broker_and_log_report_a_host_that_is_not_a_local_address(self, tmp_path: Path) -> None:
        """The identity is needed because the servers refuse to listen for other machines without one."""
        Authority().identity(tmp_path / "identity", "service:log", hosts=("192.0.2.1",))
        for command in ("mqtt", "log"):
            mistake(tmp_path, command, "run", "--host", "192.0.2.1", "--port", "0", "--identity", "identity").says(
                1, "cannot listen on 192.0.2.1:0", "this machine has no such address; give another --host"
            )

    def test_second_log_on_a_directory_fails_and_the_first_keeps_running(self, tmp_path: Path) -> None:
        command = edgewater("log", "run", "--dir", tmp_path / "log", "--port", "0", "--run-dir", tmp_path / "run")
        with Product(tmp_path / "run", "log", command) as first:
            first.ready()
            mistake(tmp_path, "log", "run", "--dir", "log", "--port", "0").says(
                1, f"log directory log is in use by process {first.pid}; stop that process, or use another --dir"
            )
            assert first.alive

    def test_log_on_a_full_disk_fails_and_names_the_file(self, tmp_path: Path) -> None:
        mistake(tmp_path, "log", "run", "--dir", "log", "--port", "0", before="ulimit -f 0").says(
            1, "log/catalog.sqlite cannot be opened: disk I/O error; free some space or check the disk"
        )

    def test_worker_rejects_bootstrap_servers_without_a_port(self, tmp_path: Path) -> None:
        mistake(tmp_path, "worker", "run", "--bootstrap-servers", "nowhere").says(
            1, "bootstrap_servers is 'nowhere'; write host:port"
        )


BLOCKED = """
import sys
class Blocked:
    def find_spec(self, name, path=None, target=None):
        if name.partition(".")[0] in {names!r}:
            raise ModuleNotFoundError(f"No module named {{name!r}}", name=name)
sys.meta_path.insert(0, Blocked())
"""


@pytest.mark.parametrize(
    ("missing", "command", "extra"),
    [
        (["pyarrow", "deltalake", "duckdb"], ["lake", "query", "--dir", ".", "SELECT 1"], "lake"),
        (["kafka"], ["log", "run", "--port", "0"], "stream"),
        (["kafka"], ["bridge", "run"], "stream"),
        (["faust"], ["worker", "run"], "stream"),
    ],
)
def test_command_with_a_missing_library_names_the_extra_to_install(
    tmp_path: Path, missing: list[str], command: list[str], extra: str
) -> None:
    found = mistake(tmp_path, *command, code=BLOCKED.format(names=missing))
    found.says(1, f"which is not installed: pip install '.[{extra}]'")


ON_A_TERMINAL = [
    ["--help"],
    ["lake", "query", "--dir", "lake", "SELECT chr(27) || '[31mred' AS c"],
    ["agent", "run", "--devcie"],
    ["agent", "run", "--device", "\x1b[31m"],
]
QUIET = [
    ["--version"],
    ["help", "agent", "run"],
    ["lake", "--help"],
    ["demo", "--help"],
    ["settings", "agent"],
    ["completion", "bash"],
    ["mqtt", "config"],
    ["lake", "tables", "--dir", "lake"],
]
"""Commands that end by themselves, within a second or so."""


@pytest.mark.parametrize(
    ("where", "command"),
    [
        *(("pipe", command) for command in ON_A_TERMINAL),
        *(pytest.param("pipe", command, marks=pytest.mark.extended) for command in QUIET),
        *(("NO_COLOR", command) for command in ON_A_TERMINAL),
        *(pytest.param("dumb", command, marks=pytest.mark.extended) for command in ON_A_TERMINAL),
    ],
)
def test_commands_print_no_escape_codes_to_a_pipe_or_a_terminal_without_color(
    tmp_path: Path, where: str, command: list[str]
) -> None:
    lake.open(tmp_path / "lake", create=True)
    variables = {"pipe": {"TERM": "xterm"}, "NO_COLOR": {"TERM": "xterm", "NO_COLOR": "1"}, "dumb": {"TERM": "dumb"}}
    shown = seen_by(tmp_path, command, variables[where], terminal=where != "pipe")
    assert shown.strip()
    assert "\x1b" not in shown


def seen_by(folder: Path, command: list[str], variables: dict[str, str], *, terminal: bool) -> str:
    """Return everything that the command writes to a pipe or a terminal."""
    environment = environment_for(variables)
    words = [sys.executable, "-m", "edgewater.cli.main", *command]
    if not terminal:
        done = run(words, cwd=folder, env=environment)
        return done.stdout + done.stderr
    master, slave = pty.openpty()
    process = ForkedProcess(words, environment=environment, directory=folder, output=slave, read=slave)
    os.close(slave)
    shown = b""
    with contextlib.suppress(OSError):
        while select.select([master], [], [], DEADLINE_S)[0] and (more := os.read(master, 65536)):
            shown += more
    process.wait(DEADLINE_S)
    os.close(master)
    return shown.decode("utf-8", "replace")


def test_agent_on_a_terminal_logs_only_time_level_and_message(tmp_path: Path) -> None:
    master, slave = pty.openpty()
    words = [sys.executable, "-m", "edgewater.cli.main", "agent", "run", "--device", "a", "--dir", "s", "--mqtt",
             f"mqtt://127.0.0.1:{free_port()}"]  # fmt: skip
    shown = ""
    with subprocess.Popen(words, cwd=tmp_path, env=environment_for(), stdin=slave, stdout=slave, stderr=slave) as agent:
        os.close(slave)
        while not ("rows wait" in shown and "agent a runs" in shown) and select.select([master], [], [], DEADLINE_S)[0]:
            shown += os.read(master, 65536).decode()
        agent.send_signal(signal.SIGINT)
        assert agent.wait() == 0
    os.close(master)
    assert re.search(r"^\d\d:\d\d:\d\d INFO    agent a runs, spool in s\r$", shown, re.MULTILINE)
    assert re.search(r"^\d\d:\d\d:\d\d WARNING mqtt://127.0.0.1:\d+: Connection refused; ", shown, re.MULTILINE)
