"""A device that reaches a single port of the server, directly or only through an HTTP proxy with a login."""

import re
import sys
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_pem_private_key

from edge_agent.install.options import read_installed_settings
from edge_agent.install.paths import user_layout
from edgewater.status.status_file import read_status
from edgewater.tls.identity import read_certificate_info
from edgewater.tls.identity_files import CERTIFICATE, KEY, replace_file
from edgewater_server.fleet.ca.authority import CertificateAuthority
from tests.support.ports import free_port
from tests.support.processes import Product, edgewater
from tests.support.required import requires
from tests.support.services.fleet import Fleet
from tests.support.services.proxies import PROXY_PASSWORD, PROXY_SOURCE, run_single_port, run_tinyproxy
from tests.support.services.running_stack import RunningStack
from tests.support.wait import DEADLINE_S

HOST = "127.0.0.1"
PYTHON = str(Path(sys._base_executable).resolve())  # type: ignore[attr-defined]  # of the environment's origin
BOILER = "from edgewater import every\n\n@every(0.2)\ndef boiler():\n    return {{'temperature': {}}}\n"
SHORT_LIFE_S = 60


@dataclass(frozen=True)
class Site:
    fleet: Fleet
    join_token: str
    proxy: str


@pytest.fixture
def site(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Site]:
    """A server behind nginx. Unless the parameter is "direct", nginx admits only the proxy."""
    requires("openssl")
    has_proxy = getattr(request, "param", "") != "direct"
    port, ca_port, mqtt_port = free_port(), free_port(), free_port()
    with ExitStack() as exits:
        fleet = Fleet(tmp_path, tmp_path / "workspace" / "edgewater-data", exits)
        settings = fleet.write(
            "edgewater.toml",
            f'[ca]\nport = {ca_port}\nurl = "https://{HOST}:{port}"\nmqtt_port = {port}\n'
            f"[controller]\nport = {free_port()}\n[gateway]\nport = {free_port()}\n"
            f"[mqtt]\nlocal_port = {free_port()}\n",
        )
        client = PROXY_SOURCE if has_proxy else HOST
        exits.enter_context(run_single_port(tmp_path, port, ca_port=ca_port, mqtt_port=mqtt_port, client=client))
        proxy = exits.enter_context(run_tinyproxy(tmp_path, port)) if has_proxy else ""
        up = RunningStack(fleet.data_dir, "--host", "0.0.0.0", "--mqtt-port", str(mqtt_port), "--config", str(settings))
        exits.callback(up.product.kill)
        exits.enter_context(up.start().product)
        (join_token,) = re.findall(r"--join (\S+)", up.output)
        assert join_token.startswith(f"{HOST}:{port}#")
        fleet.write("boiler.py", BOILER.format(1))
        yield Site(fleet, join_token, proxy)


def shorten_certificate(fleet: Fleet, identity: Path) -> None:
    """Replace the certificate with one that is due for renewal."""
    key = load_pem_private_key((identity / KEY).read_bytes(), None).public_key()
    key_bytes = key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    with closing(CertificateAuthority(fleet.ca_dir)) as authority, authority.store.transaction():
        life_s = authority.store.setting("life_s")
        authority.store.set_settings(life_s=SHORT_LIFE_S)
        grant = authority.issue("pump-7", (), key_bytes, int(time.time()) - SHORT_LIFE_S * 2 // 3)
        authority.store.set_settings(life_s=life_s)
    replace_file(identity / CERTIFICATE, grant.certificate)


@pytest.mark.parametrize("site", ["proxy", pytest.param("direct", marks=pytest.mark.extended)], indirect=True)
def test_device_joins_sends_renews_is_called_and_deployed_to_through_one_port(site: Site, tmp_path: Path) -> None:
    fleet = site.fleet
    folder = tmp_path / "pump-7"
    identity = folder / "identity"
    words = ["agent", "run", fleet.workspace / "boiler.py", "--join", site.join_token, "--device", "pump-7"]
    words += ["--dir", folder, "--run-dir", folder, "--accept-deployments"]
    if site.proxy:
        fleet.run(*words, status=1)  # The server is out of reach without the proxy.
    with Product(folder, "agent-pump-7", edgewater(*words, "--proxy", site.proxy)) as agent:
        agent.ready()
        fleet.wait_for_latest("temperature", {"pump-7": 1})

        shorten_certificate(fleet, identity)
        fleet.wait(lambda: read_certificate_info(identity).until_s > time.time() + 86_400, "the renewal")

        fleet.wait(lambda: "reach 1 device" in fleet.run("deployments", "list"), "the device's report")
        fleet.write("boiler.py", BOILER.format(2))
        fleet.run("deploy", "boiler.py", "--to", "pump-7", "--now")
        fleet.wait_for_latest("temperature", {"pump-7": 2})

        gateway = read_status(fleet.run_dir, "gateway")
        assert gateway is not None
        with urllib.request.urlopen(f"{gateway['url']}/d/pump-7/f/boiler", timeout=DEADLINE_S) as response:  # noqa: S310 - on loopback
            assert b'"value":2' in response.read()
        fleet.run("devices", "support", "pump-7")
    (support_file,) = fleet.workspace.glob("*pump-7*")
    diagnostics = support_file.read_text("utf-8")
    assert ("http://***@" in diagnostics) == bool(site.proxy)
    assert PROXY_PASSWORD not in diagnostics + agent.stderr_path.read_text("utf-8") + str(agent.status())


def test_installation_joins_through_the_proxy_and_only_its_settings_have_the_password(site: Site) -> None:
    fleet = site.fleet
    layout = user_layout({"HOME": str(fleet.directory / "home")}, 0)
    install = ("agent", "install", "boiler.py", "--user", "--no-start", "--python", PYTHON)
    joining = ("--device", "pump-7", "--join", site.join_token, "--proxy", site.proxy, "--send-interval-s", "600")
    output = fleet.run(*install, *joining, "--dry-run") + fleet.run(*install, *joining) + fleet.run(*install)
    settings = read_installed_settings(layout)
    assert settings is not None
    assert (settings.proxy, settings.send_interval_s) == (site.proxy, 600)

    report = fleet.run("agent", "doctor", "--user", status=1)  # The agent does not run.
    assert f"answers through the proxy {HOST}" in report
    assert "it answers with acknowledgements" in report
    assert PROXY_PASSWORD not in output + report + layout.unit.read_text("utf-8")
    assert not layout.settings.stat().st_mode & 0o007

    fleet.run(*install, "--proxy", site.proxy.replace("anna", "ben"))
    report = fleet.run("agent", "doctor", "--user", status=1)
    assert "rejects the user or the password" in report
    assert PROXY_PASSWORD not in report

    fleet.run(*install, "--proxy", "", "--send-interval-s", "0")
    assert not re.search("proxy|send_interval_s", layout.settings.read_text("utf-8"))
