"""Run a real Mosquitto on a free port with the configuration that the product generates.

Startup is tried five times, because another process may take the port before Mosquitto binds it.
"""

import os
import subprocess
from pathlib import Path
from types import TracebackType
from typing import Self

from edgewater_server.brokers.mqtt_broker.mosquitto_config import (
    MosquittoSettings,
    create_empty_password_file,
    render_mosquitto_config,
)
from tests.support.ports import free_port, listens
from tests.support.required import mosquitto_binary
from tests.support.wait import DEADLINE_S, until


class Mosquitto:
    """A broker with its files in `directory`. `lines` are added to its configuration.

    After `kill` or `stop`, `start` brings it back on the same port without its previous state, unless
    it `has_mappings`.
    """

    def __init__(self, directory: Path, *, lines: str = "", has_mappings: bool = False, **settings: object) -> None:
        self.directory = directory
        self.port = 0
        self._settings = {"persistence_dir": str(directory), **settings}
        self._has_mappings = has_mappings
        self._lines = lines
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def host(self) -> str:
        """The address that the broker listens on."""
        return "127.0.0.1"

    @property
    def url(self) -> str:
        """The broker's URL, in the format of the `mqtt` setting."""
        return f"{'mqtts' if {'cert_file', 'identity'} & self._settings.keys() else 'mqtt'}://{self.host}:{self.port}"

    @property
    def pid(self) -> int:
        """The id of the process last started."""
        assert self._process is not None, "mosquitto was not started"
        return self._process.pid

    def start(self) -> Self:
        """Start the broker, and wait until it accepts connections."""
        for _ in range(5):
            if self._try_start(self.port or free_port()):
                return self
        raise AssertionError(f"mosquitto did not start:\n{self.tail()}")

    def _try_start(self, port: int) -> bool:
        binary = mosquitto_binary()
        assert binary is not None, "mosquitto is missing; call requires('mosquitto') first"
        self.directory.mkdir(parents=True, exist_ok=True)
        # Started as root it would become user `mosquitto`, who may not read a test's temporary folder.
        user = "root" if os.geteuid() == 0 else ""
        settings = MosquittoSettings(port=port, user=user, **self._settings)  # type: ignore[arg-type]
        path = self.directory / "mosquitto.conf"
        empty_file = create_empty_password_file(settings)
        text = render_mosquitto_config(settings, has_mappings=self._has_mappings, empty_file=empty_file)
        path.write_text(text + self._lines, "utf-8")
        with (self.directory / "mosquitto.log").open("ab") as log:
            process = subprocess.Popen([binary, "-c", str(path)], stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        until(lambda: process.poll() is not None or listens(self.host, port), what="mosquitto's port")
        if process.poll() is not None:
            return False
        self._process, self.port = process, port
        return True

    def kill(self) -> None:
        """Send SIGKILL and wait for the process to exit."""
        if self._process is not None and self._process.poll() is None:
            self._process.kill()
            self._process.wait(DEADLINE_S)

    def stop(self) -> None:
        """Send SIGTERM and wait for the process to exit."""
        if self._process is not None and self._process.poll() is None:
            self._process.terminate()
            self._process.wait(DEADLINE_S)

    def tail(self) -> str:
        """Return the end of the broker's log output."""
        path = self.directory / "mosquitto.log"
        return path.read_text("utf-8", "replace")[-4000:] if path.exists() else ""

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()
