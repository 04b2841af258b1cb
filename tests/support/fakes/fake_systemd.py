"""Run the agent's systemd unit on a machine without systemd.

    with FakeSystemd(unit_file, folder) as service:
        service.start()                     # ExecStartPre, then ExecStart, with a socket for notifications
        service.wait_for_notification("READY=1")

None of the unit's hardening is applied, and the test restarts the service itself. This is enough for per-user
installations. `systemd_machine.py` has real systemd.
"""

import shlex
import signal
import socket
import subprocess
from pathlib import Path
from types import TracebackType
from typing import Self

from tests.support.wait import DEADLINE_S, until


class FakeSystemd:
    """One systemd service."""

    def __init__(self, unit: Path, folder: Path, user: int | None = None) -> None:
        self._user = user
        lines = [line.partition("=") for line in unit.read_text().splitlines() if line and line[0] not in "#["]
        self._unit = {name: value for name, _, value in lines}
        self.log = folder / "journal"
        self._address = folder / "notify"
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.bind(str(self._address))
        self._address.chmod(0o666)
        self._socket.setblocking(False)
        self._messages: list[str] = []
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Run ExecStartPre, which must succeed, and start ExecStart."""
        environment = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/", "NOTIFY_SOCKET": str(self._address)}
        self._listen()  # Discard the unread notifications of the previous process.
        self._messages = []
        with self.log.open("ab") as log:
            before = shlex.split(self._unit["ExecStartPre"])
            subprocess.run(
                before, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log, user=self._user, check=True
            )
            self.process = subprocess.Popen(
                shlex.split(self._unit["ExecStart"]),
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                user=self._user,
                cwd="/",  # In the checkout, `python -m` would run the checkout's code.
            )

    def restart_if_ended(self) -> None:
        """Do what `Restart=always` does. Call this while waiting."""
        if self.process is not None and self.process.poll() is not None:
            self.start()

    def wait_for_notification(self, text: str, timeout_s: float = 2 * DEADLINE_S) -> None:
        """Wait until the service has sent the notification `text`."""

        def has_arrived() -> bool:
            self._listen()
            assert self.process is not None, "started"
            assert self.process.poll() is None or text in self._messages, (
                f"ended with {self.process.returncode}: {self}"
            )
            return any(message.startswith(text) for message in self._messages)

        until(has_arrived, timeout_s, f"{text} from the service, which said {self._messages}")

    def _listen(self) -> None:
        while True:
            try:
                self._messages += self._socket.recv(4096).decode().splitlines()
            except BlockingIOError:
                return

    def wait_for_exit(self, timeout_s: float = 2 * DEADLINE_S) -> int:
        """Wait for the service to exit and return its exit status."""
        assert self.process is not None, "started"
        return self.process.wait(timeout_s)

    def stop(self) -> int:
        """Stop the service as `systemctl stop` does, and return its exit status."""
        assert self.process is not None, "started"
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGTERM)
        return self.wait_for_exit()

    def kill(self) -> None:
        """Send SIGKILL and wait for the process to exit."""
        assert self.process is not None, "started"
        self.process.kill()
        self.process.wait()

    def __str__(self) -> str:
        return self.log.read_text("utf-8", "replace")[-4000:]

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self.process is not None and self.process.poll() is None:
            self.kill()
        self._socket.close()
        self._address.unlink(missing_ok=True)
