"""Run OpenID Connect providers on loopback: npm's oidc-provider, and Keycloak from its archive at Maven Central.

Their issuers are at `localhost`. For a browser that is another site than 127.0.0.1, so it withholds cookies as usual.
"""

import os
import re
import signal
import subprocess
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.ports import free_port, listens
from tests.support.processes import ROOT
from tests.support.services.maven import fetch_archive
from tests.support.wait import DEADLINE_S, until

CLIENT_SECRET = "a-secret-of-the-test"  # noqa: S105 - of a provider that the test starts
PASSWORD = "plum kettle north"  # noqa: S105 - as CLIENT_SECRET
_KEYCLOAK = "org.keycloak:keycloak-quarkus-dist:26.7.3:tar.gz"
_KEYCLOAK_SHA256 = "77657f30b7e90d70f727712ce1c967f430fd6a5e9f458d32d8c6df0635345f47"


@contextmanager
def run_oidc_provider(folder: Path, console_url: str) -> Iterator[str]:
    """Yield the issuer."""
    port, log = free_port(), folder / "oidc-provider.log"
    command = ["node", str(Path(__file__).with_name("oidc_provider.js")), str(port), console_url, CLIENT_SECRET]
    with log.open("wb") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:

        def is_listening() -> bool:
            assert process.poll() is None, log.read_text()
            return listens("127.0.0.1", port)

        try:
            until(is_listening, what="oidc-provider")
            yield f"http://localhost:{port}"
        finally:
            process.kill()


@contextmanager
def run_keycloak(folder: Path, console_url: str) -> Iterator[str]:
    """Set it up with the guide's script, in which only the addresses are changed, and yield the issuer."""
    with tarfile.open(fetch_archive(_KEYCLOAK, _KEYCLOAK_SHA256, folder)) as archive:
        archive.extractall(folder, filter="data")
    (programs,) = folder.glob("keycloak-*/bin")

    port, log = free_port(), folder / "keycloak.log"
    server = f"http://localhost:{port}"
    guide = (ROOT / "docs" / "single-sign-on.md").read_text("utf-8")
    (script,) = re.findall(r"title=keycloak\.sh\n(.*?)```", guide, re.DOTALL)
    script = script.replace("https://id.example.com", server).replace("https://example.com/edgewater/", console_url)
    environment = {
        **os.environ,
        **dict.fromkeys(("KC_BOOTSTRAP_ADMIN_PASSWORD", "KC_CLI_PASSWORD", "ANNA_PASSWORD"), PASSWORD),
        "KC_BOOTSTRAP_ADMIN_USERNAME": "admin",
        "CLIENT_SECRET": CLIENT_SECRET,
        "JAVA_TOOL_OPTIONS": f"-XX:TieredStopAtLevel=1 -Duser.home={folder}",
        "PATH": f"{programs}{os.pathsep}{os.environ['PATH']}",
    }

    build = ["kc.sh", "build", "--db=dev-file"]
    subprocess.run(build, env=environment, check=True, timeout=5 * DEADLINE_S)
    options = ["--cache=local", "--http-enabled=true", "--http-host=127.0.0.1", f"--http-port={port}"]
    command = ["kc.sh", "start", "--optimized", f"--hostname={server}", *options]
    with (
        log.open("wb") as output,
        subprocess.Popen(command, env=environment, stdout=output, stderr=output, process_group=0) as process,
    ):

        def is_ready() -> bool:
            text = log.read_text()
            assert process.poll() is None, text
            return "Created temporary admin user" in text and "Listening on" in text

        try:
            until(is_ready, 5 * DEADLINE_S, "Keycloak", poll_s=0.5)
            subprocess.run(["bash", "-ec", script], env=environment, check=True, timeout=5 * DEADLINE_S)
            yield f"{server}/realms/plant"
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)  # The server is a child of the script.
