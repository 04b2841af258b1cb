"""Test enrollment, renewal, revocation and CA rotation with real processes while rows are being sent."""

import contextlib
import socket
import ssl
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from edge_agent.enrollment.client import enroll, renew
from edgewater.cli.main import main
from edgewater.errors import StopError
from edgewater.tls.identity import client_context, read_certificate_info
from edgewater_server.brokers.mqtt_broker.mosquitto_config import MosquittoSettings, render_mosquitto_config
from tests.support.fakes.acknowledger import Acknowledger
from tests.support.ports import free_port, listens
from tests.support.processes import Product, edgewater
from tests.support.required import mosquitto_binary, requires
from tests.support.wait import DEADLINE_S, until

LIFE_S = 20
"""The certificate lifetime. Renewal starts after 13 s, which leaves 7 s for a slow machine."""
CONNECT = b"\x10\x10\x00\x04MQTT\x04\x02\x00\x3c\x00\x04test"
ACCEPTED = b"\x20\x02\x00\x00"


class Place:
    """Runs commands on a CA in `directory/ca`."""

    def __init__(self, directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
        self.directory = directory
        self._capsys = capsys

    def run(self, *words: str) -> tuple[int, str, str]:
        """Run `edgewater WORDS` in this process and return its exit status, stdout and stderr."""
        self._capsys.readouterr()
        option = "--ca" if words[0] == "enroll" else "--dir"
        status = main([*words, option, str(self.directory / "ca")])
        found = self._capsys.readouterr()
        return status, found.out, found.err

    def did(self, *words: str) -> str:
        """Run a command that must succeed and return its stdout."""
        status, out, err = self.run(*words)
        assert status == 0, err
        return out.strip()


@contextlib.contextmanager
def broker(directory: Path, identity: Path) -> Iterator[int]:
    """Run Mosquitto with required client certificates. The script `directory/reload` makes it reload its files."""
    port = free_port()
    settings = MosquittoSettings(
        port=port, user="root", allow_anonymous=False, require_certificate=True,
        cert_file=str(identity / "certificate.pem"), key_file=str(identity / "key.pem"),
        ca_file=str(identity / "authorities.pem"),
    )  # fmt: skip
    file = directory / "mosquitto.conf"
    file.write_text(f"{render_mosquitto_config(settings)}crlfile {identity / 'revoked.pem'}\n")
    binary = mosquitto_binary()
    assert binary is not None
    with (directory / "mosquitto.log").open("wb") as log:
        process = subprocess.Popen([binary, "-c", str(file)], stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    try:
        (directory / "reload").write_text(f"kill -HUP {process.pid}\n")
        until(lambda: listens("127.0.0.1", port), what="mosquitto's port")
        yield port
    finally:
        process.terminate()
        process.wait(DEADLINE_S)


def let_in(identity: Path, port: int) -> bool:
    """Return whether the broker accepts a client with this identity."""
    with socket.create_connection(("127.0.0.1", port), timeout=DEADLINE_S) as plain:
        try:
            with client_context(identity).wrap_socket(plain, server_hostname="127.0.0.1") as secure:
                secure.sendall(CONNECT)
                return secure.recv(4) == ACCEPTED
        except ssl.SSLError, ConnectionError:
            return False


def test_agent_stays_connected_through_renewal_and_ca_rotation_and_a_revoked_device_is_refused(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """No token or private key may appear in a log."""
    requires("mosquitto")
    requires("openssl")
    place, run_dir = Place(tmp_path, capsys), tmp_path / "run"
    place.did("ca", "init", "--certificate-life", f"{LIFE_S}s")
    server = edgewater("ca", "serve", "--dir", tmp_path / "ca", "--port", "0", "--run-dir", run_dir)
    with Product(run_dir, "ca", server) as authority:
        authority.ready()
        mqtt, bridge, reload = tmp_path / "mqtt", tmp_path / "bridge", f"sh {tmp_path / 'reload'}"
        place.did("ca", "issue", "service:mqtt", "--out", str(mqtt), "--host", "127.0.0.1", "--reload", reload)
        place.did("ca", "issue", "service:bridge", "--out", str(bridge))
        tokens = [place.did("enroll", name) for name in ("pump-7", "pump-8")]
        with broker(tmp_path, mqtt) as port, Acknowledger(port, tls=client_context(bridge)) as responder:
            identity = tmp_path / "identity"
            subprocess.run(
                edgewater("agent", "enroll", tokens[0], "--identity", identity), check=True, timeout=DEADLINE_S
            )
            first = read_certificate_info(identity)
            assert first.name == "pump-7"
            agent = Product(run_dir, "agent-pump-7", edgewater(
                "agent", "run", "--identity", identity, "--mqtt", f"mqtts://127.0.0.1:{port}",
                "--dir", tmp_path / "spool", "--run-dir", run_dir, "--drain-timeout-s", str(DEADLINE_S),
            ))  # fmt: skip
            with agent:
                agent.ready()

                def flows() -> bool:
                    """More rows are durable than at the last call, and the agent is connected."""
                    nonlocal durable
                    status = agent.status()
                    assert status is not None
                    assert status["connected"], f"not connected: {status['last_error']}\n{agent.tail()}"
                    before, durable = durable, status["rows_durable"]
                    return durable > before

                durable = 0
                until(lambda: (agent.status() or {}).get("rows_durable"), what="the first rows")
                other = tmp_path / "pump-8"
                enroll(tokens[1], other)
                assert let_in(other, port)
                place.did("ca", "revoke", "pump-8")
                until(lambda: not let_in(other, port), what="the revoked device to be refused")
                with pytest.raises(
                    StopError, match=r"pump-8 was revoked on .* make a token with `edgewater enroll pump-8`"
                ):
                    renew(other)

                until(lambda: flows() and read_certificate_info(identity).until_s > first.until_s, what="a renewal")
                until(lambda: flows() and agent.status()["connections"] > 1, what="the connection made anew")  # type: ignore[index]

                assert "there is a second CA" in place.did("ca", "rotate")
                authorities = identity / "authorities.pem"
                for step, count in (("the second CA to sign", 2), ("the first CA to be dropped", 1)):
                    until(lambda: flows() and place.run("ca", "rotate")[0] == 0, what=step, poll_s=0.3)
                    until(
                        lambda count=count: flows() and authorities.read_text().count("BEGIN") == count,
                        what=f"the agent to trust {count} of the CAs",
                    )
                assert agent.terminate() == 0
            status = agent.status()
            assert status is not None
            assert responder.rows == status["rows_accepted"] > 0
        output = authority.tail() + agent.tail() + capsys.readouterr().err
        key = (identity / "key.pem").read_text().splitlines()[1]
        assert not any(secret in output for secret in (*tokens, key)), "a secret is in a log"
