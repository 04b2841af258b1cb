"""The install line against a real CA on loopback. The bundle is a stand-in that reports how it was run."""

import io
import json
import socket
import subprocess
import sys
import threading
import time
import zipfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from edge_agent.install.open_bundle import MANIFEST_NAME, machine_architecture
from edge_agent.install.program_files import THIS_PYTHON, running_program
from edgewater.cli.main import main
from edgewater.errors import RejectError, StopError
from edgewater.protocol.mqtt_url import parse_mqtt_url
from edgewater.tls.join_token import JoinToken
from edgewater_server.fleet.ca import bootstrap, bundle_cache, https_server, server_certificate
from edgewater_server.fleet.ca.authority import ANY_DEVICE
from edgewater_server.fleet.ca.bootstrap import BootstrapError, download_bundle, parse_token
from edgewater_server.fleet.ca.bundle_cache import BUNDLES, Bundle, BundleCache, BundleRequest
from edgewater_server.fleet.ca.https_server import CaServer
from edgewater_server.fleet.ca.install_line import format_install_line
from edgewater_server.fleet.ca.server_certificate import CaServerCertificate
from edgewater_server.fleet.ca.settings import CaSettings
from edgewater_server.fleet.ca.x509 import generate_key
from tests.support.fakes.identities import TestedAuthority, request_for
from tests.support.required import requires
from tests.support.wait import DEADLINE_S, until

HOUR_S = 3600
STAND_IN = """
import json, os, pathlib, sys
parent = pathlib.Path(f"/proc/{os.getppid()}/cmdline").read_text()
contact = os.environ.get("EDGEWATER_REQUIRE_CONTACT")
print(json.dumps({"contact": contact, "arguments": sys.argv[1:], "input": sys.stdin.read(), "parent": parent}))
sys.exit(7)
"""


def write_stand_in(path: Path, python: str) -> Path:
    with zipfile.ZipFile(path, "w") as bundle:
        bundle.writestr("__main__.py", STAND_IN)
        bundle.writestr(MANIFEST_NAME, json.dumps({"pythons": {python: {}}}))
    return path


class Server(TestedAuthority):
    """A CA with its HTTPS server. `builds` has the platform and the Python version of each bundle that it has built."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, int(time.time()))
        certificate = CaServerCertificate(self.authority, lambda: ["127.0.0.1"])
        self.https = CaServer(self.authority, certificate, CaSettings(port=0, invalid_tokens_max=2))
        self.url = f"https://127.0.0.1:{self.https.port}"
        self.authority.store.set_settings(url=self.url, mqtt="127.0.0.1:8883")
        self.builds: list[tuple[str, str]] = []

    def build(self, platform: str, python: str, out: Path) -> None:
        self.builds.append((platform, python))
        write_stand_in(out, python)

    def join_token(self, name: str = ANY_DEVICE, age_s: int = 0) -> JoinToken:
        token = self.authority.create_token(name, (), self.url, HOUR_S, self.now_s - age_s)
        return JoinToken(parse_mqtt_url("mqtts://127.0.0.1:8883"), token)


@pytest.fixture
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    server = Server(tmp_path)
    monkeypatch.setattr(bundle_cache, "_run_bundle_command", server.build)
    monkeypatch.setattr(bootstrap, "POLL_INTERVAL_S", 0.02)
    with server.https:
        thread = threading.Thread(target=server.https.serve_forever, kwargs={"poll_interval": 0.02})
        thread.start()
        yield server
        server.https.shutdown()
        thread.join()


def paste(line: str, folder: Path) -> subprocess.CompletedProcess[str]:
    """Run the line in a shell that finds only Python and openssl."""
    requires("openssl")
    programs = folder / "bin"
    programs.mkdir()
    (programs / "python3").symlink_to(Path(sys.executable).resolve())
    (programs / "openssl").symlink_to("/usr/bin/openssl")
    environment = {"PATH": str(programs)}
    return subprocess.run(
        ["/bin/sh"], input=line, env=environment, capture_output=True, text=True, timeout=DEADLINE_S, check=False
    )


def download(join_token: JoinToken) -> bytes:
    return download_bundle(parse_token(join_token.text()))


def wait_for_bundle(cache: BundleCache, machine: str, bits: int = 0, python: str = "3.11") -> Bundle:
    bits = bits or (64 if machine.endswith("64") else 32)
    return until(lambda: cache.fetch(BundleRequest(b"", machine, bits, python)), what="the bundle")


def test_line_of_enroll_runs_install_with_its_options_and_the_token_on_standard_input(
    server: Server, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["enroll", "--ca", str(server.authority.directory)]) == 0
    printed = capsys.readouterr()
    (line,) = (line for line in printed.err.splitlines() if line.startswith("echo "))
    (run_command,) = printed.out.splitlines()
    token = run_command.split(" ")[5]

    result = paste(f"{line} --device pump-7", tmp_path)

    assert (result.returncode, result.stderr) == (7, "")
    report = json.loads(result.stdout.splitlines()[-1])
    assert report["arguments"] == [
        "install",
        "--join",
        "-",
        "--accept-deployments",
        "--accept-upgrades",
        "--device",
        "pump-7",
    ]
    assert report["contact"] == "1"
    assert report["input"] == f"{token}\n"
    assert token.partition("#")[2] not in report["parent"]


def test_real_bundle_for_this_machine_needs_no_index(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    bundle = wait_for_bundle(BundleCache(tmp_path), machine_architecture(), python=THIS_PYTHON)

    with zipfile.ZipFile(io.BytesIO(bundle.data)) as file:
        manifest = json.loads(file.read(MANIFEST_NAME))
    assert (manifest["machine"], list(manifest["pythons"])) == (machine_architecture(), [THIS_PYTHON])


def test_changed_bootstrap_is_not_run(server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    line = format_install_line(server.join_token())
    monkeypatch.setattr(https_server, "read_bootstrap", lambda: b"print('it runs')")

    result = paste(line, tmp_path)

    assert (result.returncode, result.stdout) == (1, "")
    assert result.stderr.startswith("edgewater: the download was changed, so nothing was run")


def test_line_that_cannot_connect_names_the_address_and_the_cause(server: Server, tmp_path: Path) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        server.url = f"https://{address}"
        result = paste(format_install_line(server.join_token()), tmp_path)

    (message,) = result.stderr.splitlines()
    assert result.returncode == 1
    assert message.startswith(f"edgewater: no download from {address}: [Errno 111] Connection refused;")


@pytest.mark.parametrize("name", [[], ["pump-7"]])
def test_address_that_the_certificate_lacks_works_after_the_advised_enroll(
    server: Server, name: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(server_certificate, "CHECK_INTERVAL_S", 0)
    url = f"https://localhost:{server.https.port}"
    with pytest.raises(BootstrapError, match=f"enroll --url {url}") as refusal:
        download(replace(server.join_token(), broker=parse_mqtt_url("mqtts://localhost:8883")))
    assert "clock" not in str(refusal.value)

    assert main(["enroll", *name, "--ca", str(server.authority.directory), "--url", url, "--mqtt-port", "18883"]) == 0

    (line,) = (line for line in capsys.readouterr().err.splitlines() if line.startswith("echo "))
    assert line.startswith("echo 'localhost:18883#")
    assert download(JoinToken.read(line.split("'")[1]))
    assert download(server.join_token())


def test_changed_bundle_is_refused(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    genuine = wait_for_bundle(server.https.bundles, "aarch64")
    monkeypatch.setattr(server.https.bundles, "fetch", lambda _request: genuine._replace(data=genuine.data[:-1]))

    with pytest.raises(BootstrapError, match="incomplete or was changed"):
        download(server.join_token())


def test_one_time_token_survives_downloads(server: Server, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["enroll", "pump-7", "--ca", str(server.authority.directory)]) == 0
    (line,) = (line for line in capsys.readouterr().err.splitlines() if line.startswith("echo "))
    assert line.endswith("' --device pump-7 --accept-deployments --accept-upgrades")
    join_token = JoinToken.read(line.split("'")[1])

    assert download(join_token) == download(join_token)

    assert len(server.builds) == 1
    assert server.authority.enroll(join_token.token.secret, request_for(generate_key()), server.now_s).certificate


def test_server_of_another_authority_gets_no_secret(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    secrets: list[bytes] = []
    monkeypatch.setattr(server.authority, "has_token", secrets.append)
    genuine = server.join_token()

    with pytest.raises(BootstrapError, match="is not the one that made this token"):
        download(replace(genuine, token=replace(genuine.token, fingerprint=bytes(32))))
    assert secrets == []


def test_server_that_only_shows_the_right_authority_gets_no_secret(
    server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    other = TestedAuthority(tmp_path / "other", server.now_s).authority
    token = other.create_token(ANY_DEVICE, (), server.url, HOUR_S, server.now_s)
    monkeypatch.setattr(type(other), "pinned_authorities", server.authority.authorities + other.authorities)

    with pytest.raises(BootstrapError, match="has a certificate that is not accepted"):
        download(replace(server.join_token(), token=token))


def test_other_service_of_the_same_authority_gets_no_secret(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_certificate, "CA_SERVICE", "service:mqtt")

    with pytest.raises(BootstrapError, match="is not the CA service"):
        download(server.join_token())
    assert server.builds == []


def test_expired_and_unknown_tokens_start_no_build_and_unknown_ones_are_throttled(server: Server) -> None:
    expired = server.join_token(age_s=2 * HOUR_S)
    unknown = replace(expired, token=replace(expired.token, secret=bytes(20)))

    with pytest.raises(BootstrapError, match=r"this token expired on .*`edgewater enroll`"):
        download(expired)
    for reason in ("not known here", "not known here", "too many wrong tokens"):
        with pytest.raises(BootstrapError, match=reason):
            download(unknown)

    assert not (server.authority.directory / BUNDLES).exists()


def test_bootstrap_parses_a_token_like_the_agent_and_rejects_every_truncation(server: Server) -> None:
    token = replace(server.join_token().token, url="https://[fd00::2]:8444")
    text = JoinToken(parse_mqtt_url("mqtts://[fd00::2]:8883"), token).text()
    assert parse_token(f"{text}\n") == ("fd00::2", 8444, token.fingerprint[:16], token.secret)

    mistyped = text[:-1] + ("B" if text.endswith("A") else "A")
    for damaged in (mistyped, *(text[:length] for length in range(len(text)))):
        with pytest.raises(BootstrapError, match="the token is incomplete"):
            parse_token(damaged)


def test_cache_outlasts_a_restart_but_not_damage_or_an_upgrade(
    server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = tmp_path / BUNDLES
    for _ in range(2):
        wait_for_bundle(BundleCache(folder), "aarch64", bits=32, python="3.13")
    assert server.builds == [("armv7", "3.13")]

    (path,) = folder.rglob("*.pyz")
    path.write_bytes(b"damaged")
    assert wait_for_bundle(BundleCache(folder), "armv7l", bits=32, python="3.13").data.startswith(b"PK")

    monkeypatch.setattr(bundle_cache, "_AGENT_PACKAGES", ("edgewater",))
    wait_for_bundle(BundleCache(folder), "armv7l", bits=32, python="3.13")
    assert (len(server.builds), len(list(folder.rglob("*.pyz")))) == (3, 1)


@pytest.mark.parametrize(
    ("machine", "remedy"), [("armv7l", "no msgspec wheel"), ("aarch64", "needs pip and a package index")]
)
def test_bundle_that_cannot_be_built_names_a_remedy_that_works(
    machine: str, remedy: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    stderr = "Looking in https://private.example\nERROR: No matching distribution found for msgspec"
    monkeypatch.setattr(subprocess, "run", lambda command, **_: subprocess.CompletedProcess(command, 1, "", stderr))
    cache = BundleCache(tmp_path)

    with pytest.raises(RejectError, match=remedy) as refusal:
        wait_for_bundle(cache, machine, python="3.29")
    assert f"Copy the file into {tmp_path} on the server" in str(refusal.value)
    assert "private.example" not in str(refusal.value)

    name = f"edgewater-{running_program().version}-{machine.removesuffix('l')}.pyz"
    supplied = write_stand_in(tmp_path / name, "3.29")
    assert wait_for_bundle(cache, machine, python="3.29").data == supplied.read_bytes()


@pytest.mark.parametrize(
    ("machine", "python", "reason"),
    [
        ("armv6l", "3.11", "not for .armv6l. with 32 bits; install Edgewater with pip"),
        ("x86_64", "../3.11", "needs Python 3.11"),
    ],
)
def test_unsupported_machine_is_refused(machine: str, python: str, reason: str, tmp_path: Path) -> None:
    with pytest.raises(RejectError, match=reason):
        wait_for_bundle(BundleCache(tmp_path), machine, python=python)


@pytest.mark.parametrize("pythons", ["3.11,3.13", "3.11"])
def test_bundle_also_covers_the_next_python_if_that_can_be_built(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, pythons: str
) -> None:
    def build(_platform: str, requested: str, out: Path) -> None:
        if requested not in pythons:
            raise StopError("there is no such wheel")
        out.write_text(requested)

    monkeypatch.setattr(bundle_cache, "_run_bundle_command", build)
    cache = bundle_cache.BundleCache(tmp_path)
    bundle = until(lambda: cache.fetch(bundle_cache.BundleRequest(b"", "armv7l", 32, "3.11")))
    assert bundle.data.decode() == pythons
