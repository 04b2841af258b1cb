"""Run commands on a machine of a `HubNetwork` that has its own files and processes, and can lose its power.

Each computer sees its own `disk` at the same path, and none of the others'. It finds every machine as NAME.example.
"""

import contextlib
import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from tests.support.services.cluster_network import HubNetwork
from tests.support.wait import DEADLINE_S, until

_BOOT = 'mount --bind "$1" "$2" && mount --bind "$3" /etc/hosts && echo booted && while :; do sleep 1000 & wait; done'
_ORPHAN_RETRIES = "/proc/sys/net/ipv4/tcp_orphan_retries"
_SENDING_STATES = ("04", "09", "0B")
"""FIN_WAIT1, LAST_ACK and CLOSING."""


def _find_child(pid: int) -> int:
    children = Path(f"/proc/{pid}/task/{pid}/children")
    return int(until(children.read_text, what=f"the child of {pid}").split()[0])


class Program:
    """A command that runs in the background. Its output is appended to `log`."""

    def __init__(self, command: list[str], environment: Mapping[str, str], log: Path) -> None:
        self._log = log
        with log.open("ab") as file:
            self._output_start = file.tell()
            self.process = subprocess.Popen(
                command, env=environment, stdin=subprocess.DEVNULL, stdout=file, stderr=file
            )

    @property
    def output(self) -> str:
        return self._log.read_bytes()[self._output_start :].decode(errors="replace")

    def wait_for_output(self, text: str) -> None:
        until(lambda: text in self.output or self.process.poll() is not None, 3 * DEADLINE_S, f"the output {text!r}")
        assert text in self.output, self.output

    def interrupt(self) -> None:
        """Press Ctrl-C, and wait for a successful end."""
        os.kill(_find_child(self.process.pid), signal.SIGINT)
        assert self.process.wait(2 * DEADLINE_S) == 0, self.output


class Computer:
    """A machine that is switched on. Commands run in `folder`, which is `project` as the test sees it."""

    def __init__(self, network: HubNetwork, name: str, exits: contextlib.ExitStack) -> None:
        self.name = name
        self.machine = network.add_machine(name)
        self.logs = network.directory / name
        self._home = network.directory / "disks"
        self.disk = self._home / name
        self.project = self.disk / "plant"
        self.folder = self._home / "plant"
        self._programs: list[Program] = []
        self._init: subprocess.Popen[bytes] | None = None

        self._names = network.directory / "etc-hosts"
        with self._names.open("a") as names:
            names.write("" if names.tell() else "127.0.0.1 localhost\n")
            names.write(f"{self.machine.address} {name}.example {name}\n")

        inherited = {key: value for key, value in os.environ.items() if not key.startswith("XDG_")}
        self.environment = inherited | network.store.environment()
        self.environment |= {"HOME": str(self._home), "TMPDIR": str(self._home / "tmp"), "PYTHONUNBUFFERED": "1"}
        self.environment["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"

        exits.callback(self.switch_off)
        self.switch_on()

    @property
    def is_on(self) -> bool:
        return self._init is not None

    def switch_on(self) -> None:
        (self.disk / "tmp").mkdir(parents=True, exist_ok=True)
        namespaces = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        boot = ["bash", "-c", _BOOT, "init", self.disk, self._home, self._names]
        self._init = subprocess.Popen(
            [*self.machine.inside, *namespaces, *boot], stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        )
        with self._init.stdout as output:
            assert output.readline() == b"booted\n"
        self._init_pid = _find_child(self._init.pid)

    def switch_off(self) -> None:
        """Kill all processes at once. The kernel does that when the first one of their namespace dies."""
        if self._init is None:
            return
        self.machine.run("sh", "-c", f"echo 1 > {_ORPHAN_RETRIES}")
        os.kill(self._init_pid, signal.SIGKILL)
        for process in (*(program.process for program in self._programs), self._init):
            process.wait(DEADLINE_S)
        self._programs.clear()
        self._init = None

    def drop_connections(self) -> None:
        """Wait until the kernel forgets what killed processes have left to send. Call this while the cable is cut."""
        sockets = Path(f"/proc/{self.machine.holder}/net/tcp")
        until(
            lambda: not any(line.split()[3] in _SENDING_STATES for line in sockets.read_text().splitlines()),
            what="the end of the orphaned connections",
        )
        self.machine.run("sh", "-c", f"echo 0 > {_ORPHAN_RETRIES}")

    def _build_command(self, line: str) -> list[str]:
        folder = self.folder if self.project.exists() else self._home
        inside = ["nsenter", "--target", str(self._init_pid), "--net", "--uts", "--mount", "--pid"]
        return [*inside, "sh", "-c", f"cd {shlex.quote(str(folder))} && {line}"]

    def attempt(self, line: str) -> subprocess.CompletedProcess[str]:
        """Run a line of the shell, which may fail."""
        return subprocess.run(
            self._build_command(line),
            env=self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=3 * DEADLINE_S,
            check=False,
        )

    def run(self, line: str) -> str:
        """Run a line of the shell, which must succeed, and return its standard output."""
        result = self.attempt(line)
        assert result.returncode == 0, f"{self.name}$ {line}\n{result.stdout}{result.stderr}"
        return result.stdout

    def start(self, name: str, line: str, **variables: str) -> Program:
        """Start one command in the background."""
        program = Program(self._build_command(f"exec {line}"), self.environment | variables, self.logs / f"{name}.log")
        self._programs.append(program)
        return program
