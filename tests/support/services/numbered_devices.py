"""Agents and sensors that send 1, 2, 3 and so on, and record outside the product what it has accepted from them."""

import contextlib
import shlex
import socket
import ssl
import threading
from pathlib import Path

from tests.support.services.cluster_network import enter_network
from tests.support.services.computers import Computer
from tests.support.services.released import released_environment

_FUNCTION = """\
from pathlib import Path

from edgewater import every

FOLDER = Path({folder!r})

@every(0.5)
def count():
    if not (FOLDER / "paused").exists():
        with (FOLDER / "ledger").open("ab") as ledger:
            ledger.write(b".")
            number = ledger.tell()
        yield "number", number
    yield "temperature", 95 if (FOLDER / "hot").exists() else 20
"""
_RELAY = """\
from pathlib import Path

from edgewater import on_topic

@on_topic("relay/set")
def relay(message):
    Path({path!r}).write_text(message.json()["state"])
"""
_INTERVAL_S = 0.5
_ANSWER_TIMEOUT_S = 4.0
_CONNACK, _PUBACK = b"\x20\x02\x00", b"\x40\x02\x00\x01"


class NumberedAgent:
    """An agent on `computer`, which runs the code of `release` if that is given. Each of its numbers must be stored."""

    def __init__(
        self, computer: Computer, name: str, options: str, release: Path | None = None, *, has_relay: bool = False
    ) -> None:
        self.name = name
        self.folder = computer.logs / name
        self.folder.mkdir()
        (self.folder / "ledger").touch()
        (self.folder / "count.py").write_text(_FUNCTION.format(folder=str(self.folder)))

        folder = shlex.quote(str(self.folder))
        files = f"{folder}/count.py"
        if has_relay:
            (self.folder / "relay").touch()
            (self.folder / "relay.py").write_text(_RELAY.format(path=str(self.folder / "relay")))
            files += f" {folder}/relay.py"
        line = f"edgewater agent run {files} --device {name} --dir {folder}/spool --run-dir {folder}/run"
        variables = released_environment(release) if release else {}
        self.program = computer.start(name, f"{line} {options}", **variables)

    def list_sent(self) -> set[int]:
        return set(range(1, (self.folder / "ledger").stat().st_size + 1))

    list_accepted = list_sent

    def _set_flag(self, name: str, is_set: bool) -> None:
        if is_set:
            (self.folder / name).touch()
        else:
            (self.folder / name).unlink(missing_ok=True)

    def set_paused(self, is_paused: bool) -> None:
        self._set_flag("paused", is_paused)

    def set_hot(self, is_hot: bool) -> None:
        self._set_flag("hot", is_hot)

    def read_relay(self) -> str:
        """Return the state that the function `relay` was last given, or ""."""
        return (self.folder / "relay").read_text()


def _encode_text(text: str) -> bytes:
    return len(text).to_bytes(2) + text.encode()


def _encode_packet(header: int, body: bytes) -> bytes:
    assert len(body) < 128
    return bytes([header, len(body)]) + body


class NumberedSensor:
    """A sensor with a password that publishes with QoS 1 to `address`, and expects a certificate for `server_name`.

    It never repeats a number, so none may be stored twice. One without an acknowledgement may be stored or not.
    """

    def __init__(self, computer: Computer, name: str, password: str, authorities: Path, server_name: str) -> None:
        self.name = name
        self.address = server_name
        """Changing this acts like an address that moves to another host."""
        self.is_refused = False
        self._password = password
        self._server_name = server_name
        self._tls = ssl.create_default_context(cafile=authorities)
        self._sent_count = 0
        self._acknowledged: list[int] = []
        self._is_paused = False
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        with enter_network(computer.machine):
            self._thread.start()

    def list_sent(self) -> set[int]:
        return set(range(1, self._sent_count + 1))

    def list_accepted(self) -> set[int]:
        return set(self._acknowledged.copy())

    def set_paused(self, is_paused: bool) -> None:
        self._is_paused = is_paused

    def stop(self) -> None:
        self._stopping.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._stopping.wait(_INTERVAL_S):
            if not self._is_paused:
                with contextlib.suppress(OSError):  # It connects again, as a sensor does.
                    self._publish_until_moved(self.address)

    def _publish_until_moved(self, address: str) -> None:
        with (
            socket.create_connection((address, 8883), _ANSWER_TIMEOUT_S) as plain,
            self._tls.wrap_socket(plain, server_hostname=self._server_name) as connection,
            connection.makefile("rb") as answers,
        ):
            login = b"".join(map(_encode_text, (self.name, self.name, self._password)))
            connection.sendall(_encode_packet(0x10, _encode_text("MQTT") + b"\x04\xc2\x00\x3c" + login))
            answer = answers.read(4)
            self.is_refused = answer.startswith(_CONNACK) and answer[3] != 0
            if answer != _CONNACK + b"\x00":
                return

            header = _encode_text(f"sensors/{self.name}/number") + b"\x00\x01"
            while address == self.address and not self._is_paused:
                self._sent_count += 1
                connection.sendall(_encode_packet(0x32, header + str(self._sent_count).encode()))
                if answers.read(4) != _PUBACK:
                    return
                self._acknowledged.append(self._sent_count)
                if self._stopping.wait(_INTERVAL_S):
                    break
            connection.sendall(_encode_packet(0xE0, b""))
