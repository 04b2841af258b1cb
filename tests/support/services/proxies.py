"""Run Debian's tinyproxy, and nginx with the shipped snippet for a single port. Both listen on loopback only."""

import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.support.ports import free_port, listens
from tests.support.processes import ROOT
from tests.support.required import NGINX_STREAM_MODULE, nginx_binary, requires
from tests.support.wait import until

PROXY_PASSWORD = "plum-kettle-7"  # noqa: S105 - of a proxy that the test starts
PROXY_SOURCE = "127.0.0.2"
"""The address from which tinyproxy connects."""
_HOST = "127.0.0.1"


@contextmanager
def _run_server(command: Sequence[str | Path], port: int, log_path: Path) -> Iterator[None]:
    with log_path.open("wb") as log, subprocess.Popen(command, stdout=log, stderr=log) as server:

        def is_listening() -> bool:
            assert server.poll() is None, log_path.read_text("utf-8")
            return listens(_HOST, port)

        try:
            until(is_listening, what=str(command[0]))
            yield
        finally:
            server.kill()


@contextmanager
def run_tinyproxy(folder: Path, allowed_port: int, idle_timeout_s: int = 600) -> Iterator[str]:
    """Yield the URL, with the login, of a proxy that opens tunnels only to `allowed_port`."""
    requires("tinyproxy")
    port = free_port()
    settings = folder / "tinyproxy.conf"
    settings.write_text(
        f"Listen {_HOST}\nPort {port}\nBind {PROXY_SOURCE}\nTimeout {idle_timeout_s}\n"
        f"ConnectPort {allowed_port}\nBasicAuth anna {PROXY_PASSWORD}\n"
    )
    with _run_server(["tinyproxy", "-d", "-c", settings], port, folder / "tinyproxy.out"):
        yield f"http://anna:{PROXY_PASSWORD}@{_HOST}:{port}"


@contextmanager
def run_single_port(folder: Path, port: int, *, ca_port: int, mqtt_port: int, client: str) -> Iterator[None]:
    """Serve the CA and the broker on `port`, to the address `client` only. Nothing else in the snippet is changed."""
    requires("nginx-stream")
    snippet = (ROOT / "deploy" / "nginx" / "edgewater-443.conf").read_text("utf-8")
    for shipped, tested in (
        (":8443;", f":{ca_port};"),
        (":8883;", f":{mqtt_port};"),
        ("listen 443;", f"listen {_HOST}:{port}; allow {client}; deny all;"),
    ):
        assert shipped in snippet
        snippet = snippet.replace(shipped, tested)
    (folder / "nginx.conf").write_text(
        f"load_module {NGINX_STREAM_MODULE};\ndaemon off;\nmaster_process off;\npid nginx.pid;\nevents {{}}\n{snippet}"
    )
    command = [str(nginx_binary()), "-p", str(folder), "-c", "nginx.conf", "-e", "stderr"]
    with _run_server(command, port, folder / "nginx.out"):
        yield
