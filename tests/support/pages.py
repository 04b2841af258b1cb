"""Execute a documentation page as a reader would: write its files, run its commands and start its servers.

The fenced blocks are handled in order:

    ```python title=boiler.py     written to that file (any language with a title)
    ```python                     run as a script
    ```sh                         lines that begin with `$ ` are run by bash; others are sample output
    ```sh background              each command runs until the page ends; the next block waits for its start
    anything else                 ignored

A command must exit with status 0, or with N if it ends in `# exits N`. `<!-- until: TEXT -->` before a block repeats
the block's last command until it succeeds with TEXT in its output, and `<!-- Ctrl-C -->` first stops all background
commands. `<!-- run: COMMAND -->` is a block that readers do not see, for what they do by hand.

`<!-- compare -->` repeats the block's last command until it prints the sample output below it. In a sample, `...`
stands for any text, and the widths of columns do not matter. With `<!-- compare, ignoring REGEX -->`, whatever REGEX
matches in the sample stands for any text within its line. Without this comment, sample output is not compared.

Well-known ports are replaced by free ones, so pages can run in parallel and next to a real broker. The example of a
join token is replaced by the one that a command has printed last, or else by a new one. The examples' backup disk is
replaced by a folder, and the example of a backup by the newest one there.

Everything that a page starts is stopped by process group. A command times out after COMMAND_TIMEOUT_S. Repeated
commands and server starts time out after DEADLINE_S.
"""

import contextlib
import fcntl
import os
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from edgewater_server.brokers.kafka.jars import cache_dir
from tests.support.ports import free_port
from tests.support.processes import ROOT
from tests.support.typed_commands import typed_commands
from tests.support.wait import DEADLINE_S, until

COMMAND_TIMEOUT_S = 3 * DEADLINE_S
_FENCE = re.compile(r"^(?P<indent> *)```(?P<info>.*)$")
_UNTIL = re.compile(r"^<!-- until: (.*) -->$")
_COMPARE = re.compile(r"^<!-- compare(?:, ignoring (?P<ignored>.+))? -->$")
_RUN = re.compile(r"^<!-- run: (.*) -->$")
_UP_TO_LAST_COMMAND = re.compile(r"\A(?s:.*)^\$ (.*\\\n)*.*\n", re.MULTILINE)
_EXAMPLE_TOKEN = "192.168.1.5:8883#TOKEN"  # noqa: S105 - a placeholder
_EXAMPLE_DISK = "/mnt/backup"
_EXAMPLE_BACKUP = f"{_EXAMPLE_DISK}/edgewater-20260301T020000Z"
_PRINTED_TOKEN = re.compile(r"--join (\S+#\S+)")
_EXITS = re.compile(r"\s+# exits (\d+)$")
_TITLE = re.compile(r"title=(\S+)")
_STARTED = "Ctrl-C ends"
"""The last line of `edgewater up` when everything runs."""


def _normalize(output: str) -> str:
    """Return the output without blank lines, and without the widths of its columns."""
    lines = (" ".join(line.split()) for line in re.sub(r"--+", "-", output).splitlines())
    return "\n".join(line for line in lines if line)


def compile_sample(sample: str, ignored: str | None = None) -> re.Pattern[str]:
    """Return the pattern for the outputs that a sample stands for."""
    placeholder = "\0"
    if ignored:
        sample = re.sub(ignored, placeholder, sample)
    pattern = re.escape(_normalize(sample))
    return re.compile(pattern.replace(re.escape("..."), "(?s:.*)").replace(placeholder, ".+"))


@dataclass(frozen=True, slots=True)
class Block:
    """A fenced code block: its info string, its content, its line number and the output to wait for."""

    info: str
    text: str
    line: int
    until: str = ""
    stops_background: bool = False
    sample: re.Pattern[str] | None = None

    @property
    def title(self) -> str:
        """The name of the file that the block represents, or an empty string."""
        match = _TITLE.search(self.info)
        return match[1] if match else ""

    @property
    def words(self) -> list[str]:
        """The words of the info string after the opening fence."""
        return self.info.split()

    def accepts(self, output: str) -> bool:
        """Return True if the output of the last command has the awaited text, and matches the compared sample."""
        return self.until in output and (self.sample is None or bool(self.sample.fullmatch(_normalize(output))))

    def commands(self) -> list[tuple[str, int]]:
        """Return the commands with their expected exit statuses. A trailing backslash continues a line."""
        commands: list[tuple[str, int]] = []
        lines = iter(self.text.splitlines())
        for line in lines:
            if not line.startswith("$ "):
                continue
            command = line[2:]
            while command.endswith("\\"):
                command += "\n" + next(lines)
            match = _EXITS.search(command)
            commands.append((_EXITS.sub("", command), int(match[1]) if match else 0))
        return commands


def blocks_of(page: str) -> list[Block]:
    """Return the fenced blocks of a page, in order."""
    blocks: list[Block] = []
    lines = page.splitlines()
    awaited_text, stops, comparison = "", False, None
    number = 0
    while number < len(lines):
        if match := _UNTIL.match(lines[number].strip()):
            awaited_text = match[1]
        elif match := _COMPARE.match(lines[number].strip()):
            comparison = match
        elif lines[number].strip() == "<!-- Ctrl-C -->":
            stops = True
        elif match := _RUN.match(lines[number].strip()):
            info = "sh background" if match[1].endswith(" &") else "sh"
            blocks.append(Block(info, f"$ {match[1].removesuffix(' &')}\n", number + 1, awaited_text))
            awaited_text = ""
        elif fence := _FENCE.match(lines[number]):
            end = number + 1
            while end < len(lines) and lines[end].strip() != "```":
                end += 1
            indent = len(fence["indent"])
            text = "".join(f"{line[indent:]}\n" for line in lines[number + 1 : end])
            sample = None
            if comparison:
                sample = compile_sample(_UP_TO_LAST_COMMAND.sub("", text), comparison["ignored"])
            blocks.append(Block(fence["info"].strip(), text, number + 2, awaited_text, stops, sample))
            awaited_text, stops, comparison, number = "", False, None, end
        number += 1
    return blocks


class _Page:
    """The state of one execution of a page."""

    def __init__(self, name: str, directory: Path, programs: Path) -> None:
        self._name = name
        self._programs = programs
        self._directory = directory
        self._ports = {port: free_port() for port in ("1883", "8025", "8080", "8086", "8090", "8443", "8444")}
        self._token = ""
        self._local_port: dict[str, str] = {}
        self._background: list[subprocess.Popen[bytes]] = []

    def _environment(self) -> Mapping[str, str]:
        home = self._directory / ".home"
        home.mkdir(exist_ok=True)
        path = os.pathsep.join((str(self._programs), str(Path(sys.executable).parent), os.environ.get("PATH", "")))
        inherited = {
            name: value for name, value in os.environ.items() if not name.startswith(("EDGEWATER_", "PYTEST_"))
        }
        return {
            **inherited,
            "TZ": "UTC",  # `init` gives a project the zone of the machine, and the pages show UTC.
            **self._local_port,
            "EDGEWATER_MAPPING__HTTP_PORT": str(self._ports["8086"]),
            "EDGEWATER_IGNORED_DISKS": os.environ.get("EDGEWATER_IGNORED_DISKS", ""),
            "EXAMPLES": str(ROOT / "examples"),  # For pages that tell the reader to copy one.
            "PATH": path,
            "HOME": str(home),
            "XDG_STATE_HOME": str(home / "state"),
            "XDG_CONFIG_HOME": str(home / ".config"),
            "PYTHONUNBUFFERED": "1",
            # Kafka is fetched once for all tests, not for each page's home.
            "EDGEWATER_CACHE_DIR": str(cache_dir()),
            "EDGEWATER_AGENT__HTTP_PORT": str(self._ports["8080"]),
            "EDGEWATER_GATEWAY__PORT": str(self._ports["8090"]),
            "EDGEWATER_CA__PORT": str(self._ports["8443"]),
            "EDGEWATER_CONTROLLER__PORT": str(self._ports["8444"]),
        }

    def _substitute(self, text: str) -> str:
        if _EXAMPLE_TOKEN in text:
            if not self._token:
                self._command(Block("sh", "", 0), "edgewater enroll", 0)
            text = text.replace(_EXAMPLE_TOKEN, self._token)
        disk = self._directory / ".backups"
        if _EXAMPLE_BACKUP in text:
            text = text.replace(_EXAMPLE_BACKUP, str(max(disk.glob("edgewater-*"))))
        text = text.replace(_EXAMPLE_DISK, str(disk))
        for port, free in self._ports.items():
            text = re.sub(rf"(127\.0\.0\.1:|localhost:|--port ){port}\b", rf"\g<1>{free}", text)
        if "edgewater up --host" in text and not self._local_port:
            # Such a stack has a second MQTT port, and stacks that start together would all choose 1883 for it.
            self._local_port = {"EDGEWATER_MQTT__LOCAL_PORT": str(free_port())}
        options = f"--mqtt-port {self._ports['1883']} --http-port {self._ports['8080']}"
        return re.sub(r"\bedgewater up\b(?! --help)", f"edgewater up {options}", text)

    def run(self, block: Block) -> None:
        """Execute the block. Raise AssertionError with its position in the page if it does not work as written."""
        if block.stops_background:
            self.end()
        if block.title:
            file = self._directory / block.title
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(self._substitute(block.text), "utf-8")
        elif block.words == ["python"]:
            self._until(block, f"{shlex.quote(sys.executable)} - <<'END_OF_BLOCK'\n{block.text}END_OF_BLOCK", 0)
        elif block.words[:1] == ["sh"]:
            commands = block.commands()
            assert commands, f"{self._name}:{block.line}: a block of commands without a line that begins with `$ `"
            if "background" in block.words:
                for command, _ in commands:
                    self._start(block, command)
                return
            for number, (command, status) in enumerate(commands):
                last = number == len(commands) - 1
                self._until(block if last else Block(block.info, block.text, block.line), command, status)

    def _until(self, block: Block, command: str, status: int) -> None:
        if not block.until and block.sample is None:
            self._command(block, command, status)
            return
        last_output = ""

        def succeeds() -> bool:
            nonlocal last_output
            done = self._execute(command)
            last_output = done.stdout
            return done.returncode == status and block.accepts(done.stdout)

        awaited = "the page's sample" if block.sample else repr(block.until)
        try:
            until(succeeds, what=f"{awaited} in the output of {self._name}:{block.line}: {command}")
        finally:
            print(f"$ {command}\n{last_output}", end="")

    def _execute(self, command: str) -> subprocess.CompletedProcess[str]:
        done = subprocess.run(
            ["bash", "-c", self._substitute(command)],
            cwd=self._directory,
            env=self._environment(),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=COMMAND_TIMEOUT_S,
            check=False,
        )
        if match := _PRINTED_TOKEN.search(done.stdout):
            self._token = match[1]
        return done

    def _command(self, block: Block, command: str, status: int) -> str:
        done = self._execute(command)
        details = f"{self._name}:{block.line}: {command}\n{done.stdout[-4000:]}\n{self._logs()}"
        print(f"$ {command}\n{done.stdout}", end="")
        assert done.returncode == status, f"status {done.returncode} instead of {status}: {details}"
        assert "Traceback (most recent call last)" not in done.stdout or status == 0, details
        return done.stdout

    def _start(self, block: Block, command: str) -> None:
        log = self._directory / f".background-{len(self._background)}.log"
        with log.open("wb") as output:
            process = subprocess.Popen(
                ["bash", "-c", f"exec {self._substitute(command)}"],
                cwd=self._directory,
                env=self._environment(),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        self._background.append(process)

        def has_started() -> bool:
            text = log.read_text("utf-8", "replace")
            assert process.poll() is None, (
                f"{self._name}:{block.line}: {command} ended with {process.returncode}:\n{text[-4000:]}"
            )
            return _STARTED in text or "edgewater up" not in command

        until(has_started, what=f"the start of {self._name}:{block.line}: {command}")
        assert "edgewater.toml is not used" not in log.read_text("utf-8", "replace"), self._logs()

    def _logs(self) -> str:
        logs = sorted(self._directory.glob(".background-*.log"))
        return "\n".join(f"{log.name}: {log.read_text('utf-8', 'replace')[-1500:]}" for log in logs)

    def end(self) -> None:
        """Send SIGINT to the processes that still run, and kill those that do not exit within 20 s."""
        for process in reversed(self._background):
            if process.poll() is None:
                process.send_signal(signal.SIGINT)
            try:
                process.wait(DEADLINE_S)
            except subprocess.TimeoutExpired:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
                process.wait()


@contextlib.contextmanager
def _page(name: str, directory: Path, executed: bool) -> Iterator[_Page]:
    with contextlib.nullcontext(Path(sys.executable).parent) if executed else typed_commands() as programs:
        page = _Page(name, directory, programs)
        try:
            yield page
        finally:
            page.end()


@contextlib.contextmanager
def _reserve_kafka_ports(text: str) -> Iterator[None]:
    """Let pages that start Kafka take turns, because its ports are not replaced."""
    if "$ edgewater kafka up" not in text:
        yield
        return

    with (cache_dir() / "kafka-pages.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def run_page(path: Path, directory: Path, *, executed: bool = False) -> int:
    """Run the page at `path` in `directory`, and return the number of blocks that were executed.

    With `executed`, commands use the installed program. Otherwise they are forked (see `typed_commands.py`).
    """
    text = path.read_text("utf-8")
    blocks = [block for block in blocks_of(text) if block.title or block.words[:1] != ["text"]]
    with _reserve_kafka_ports(text), _page(path.name, directory, executed) as page:
        for block in blocks:
            page.run(block)
    return sum(bool(block.title or block.words[:1] in (["sh"], ["python"])) for block in blocks)
