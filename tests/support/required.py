"""Skip or fail tests whose external prerequisites are missing, depending on `EDGEWATER_REQUIRE`.

    unset      Skip the test and show the command that installs the prerequisite.
    python     Fail every test that has a prerequisite or is skipped. `make test` uses this.
    all        Fail the test, unless the prerequisite is in MAY_SKIP. .ci/run and `make test-all` use this.

Lookups are cached for the life of the process.
"""

import functools
import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path

import pytest

from edgewater_server.brokers.kafka.jars import cache_dir, missing_prerequisites
from tests.support.compilers import missing_gcc, missing_jdk
from tests.support.faults.loop_disk import missing_loop_disk
from tests.support.processes import ROOT
from tests.support.services.browser import HOW_TO_INSTALL, chromium
from tests.support.services.containers import missing_podman
from tests.support.services.device_python import missing_device_python
from tests.support.services.emulated_arm import missing_emulation
from tests.support.services.kubernetes import missing_kubernetes
from tests.support.services.minio_server import missing_minio
from tests.support.services.moto_server import missing_moto
from tests.support.services.old_clients import missing_clients
from tests.support.services.postgres import missing_postgres
from tests.support.services.postgres_clients import missing_jdbc, missing_odbc, missing_psql
from tests.support.services.released_wheels import missing_history
from tests.support.services.seaweedfs_server import missing_seaweedfs
from tests.support.services.spark import missing_spark
from tests.support.services.sparkplug import missing_aiospb
from tests.support.services.two_machines import missing_machines

MAY_SKIP = frozenset(
    {"iptables", "loop-disk", "own-network", "root", "shared-inputs", "small-disk", "tc-netem", "two-machines"}
)
"""Prerequisites that may always be missing. Containers often forbid traffic control, namespaces and mounting."""
_SHARED_FOLDER = os.environ.get("EDGEWATER_SHARED")
SHARED_INPUTS = Path(_SHARED_FOLDER) / "inputs" if _SHARED_FOLDER else None
"""Other people's files and payloads, which are kept outside the repository. None unless `EDGEWATER_SHARED` is set."""
NGINX_STREAM_MODULE = Path("/usr/lib/nginx/modules/ngx_stream_module.so")
NODE_MODULES = ROOT / "node_modules"
_REASON = "needs {part}: {missing}"


def _mosquitto() -> str:
    return "" if mosquitto_binary() else "mosquitto is missing (apt-get install mosquitto)"


def mosquitto_binary() -> str | None:
    """Return the path of mosquitto, or None. Debian installs it in /usr/sbin, which is not always in PATH."""
    return shutil.which("mosquitto") or shutil.which("mosquitto", path="/usr/sbin:/usr/local/sbin:/opt/homebrew/sbin")


def _mosquitto_clients() -> str:
    return "" if shutil.which("mosquitto_pub") else "mosquitto_pub is missing (apt-get install mosquitto-clients)"


def _mqtt_js() -> str:
    if not shutil.which("node"):
        return "Node.js 26 is missing (see https://nodejs.org/en/download)"
    return "" if (NODE_MODULES / "mqtt").is_dir() else "MQTT.js is missing (make console)"


def _node_modules() -> str:
    is_installed = all((NODE_MODULES / name).is_dir() for name in ("axe-core", "oidc-provider"))
    return "" if is_installed else "the packages of package.json are missing (make console)"


def _nginx() -> str:
    return "" if nginx_binary() else "nginx is missing (apt-get install nginx-light)"


def _nginx_stream() -> str:
    missing = "nginx's stream module is missing (apt-get install libnginx-mod-stream)"
    return _nginx() or ("" if NGINX_STREAM_MODULE.exists() else missing)


def _victoria_metrics() -> str:
    return "" if shutil.which("victoria-metrics") else "VictoriaMetrics is missing (apt-get install victoria-metrics)"


def _libreoffice() -> str:
    return "" if shutil.which("soffice") else "LibreOffice is missing (apt-get install libreoffice-calc-nogui)"


def _iptables() -> str:
    return "" if shutil.which("iptables") else "iptables is missing (apt-get install iptables)"


def _nftables() -> str:
    return "" if nft_binary() else "nft is missing (apt-get install nftables)"


def nft_binary() -> str | None:
    """Return the path of nft, or None."""
    return shutil.which("nft") or shutil.which("nft", path="/usr/sbin:/sbin")


def _tinyproxy() -> str:
    return "" if shutil.which("tinyproxy") else "tinyproxy is missing (apt-get install tinyproxy-bin)"


def nginx_binary() -> str | None:
    """Return the path of nginx, or None."""
    return shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin:/usr/local/sbin")


def _actionlint() -> str:
    install = f"micromamba create -y -p {cache_dir() / 'actionlint'} -c conda-forge actionlint"
    return "" if actionlint_binary() else f"actionlint is missing ({install})"


def actionlint_binary() -> str | None:
    """Return the path of actionlint in the download cache, or None."""
    return shutil.which("actionlint", path=cache_dir() / "actionlint" / "bin")


def _docker_compose() -> str:
    install = f"micromamba create -y -p {cache_dir() / 'docker-compose'} -c conda-forge docker-compose"
    return "" if docker_compose_binary() else f"docker-compose is missing ({install})"


def docker_compose_binary() -> str | None:
    """Return the path of docker-compose in the download cache, or None. Debian 12 has only the obsolete version 1."""
    return shutil.which("docker-compose", path=cache_dir() / "docker-compose" / "bin")


def own_network() -> list[str]:
    """Return the command prefix that runs a command in an isolated network namespace."""
    return ["unshare", "--net"] if os.geteuid() == 0 else ["unshare", "--map-root-user", "--net"]


def _kafka() -> str:
    return "; ".join(f"missing is {part}" for part in missing_prerequisites())


def _curl() -> str:
    return "" if shutil.which("curl") else "curl is missing (apt-get install curl)"


def _git() -> str:
    return "" if shutil.which("git") else "git is missing (apt-get install git)"


def _openssl() -> str:
    return "" if shutil.which("openssl") else "openssl is missing (apt-get install openssl)"


def _traffic_control() -> str:
    if shutil.which("tc") is None:
        return "tc is missing (apt-get install iproute2)"
    if os.geteuid() != 0:
        return "tc needs root"
    return "" if Path("/sys/module/sch_netem").exists() else "the kernel has no netem (modprobe sch_netem)"


def _small_disk() -> str:
    if os.geteuid() != 0:
        return "mounting a tmpfs needs root"
    with tempfile.TemporaryDirectory() as directory:
        mounted = subprocess.run(["mount", "-t", "tmpfs", "tmpfs", directory], capture_output=True, check=False)
        if mounted.returncode != 0:
            return f"mounting a tmpfs is not permitted here: {mounted.stderr.decode(errors='replace').strip()}"
        subprocess.run(["umount", directory], check=True)
    return ""


def _own_network() -> str:
    if shutil.which("unshare") is None:
        return "unshare is missing (apt-get install util-linux)"
    result = subprocess.run([*own_network(), "true"], capture_output=True, check=False)
    return (
        "" if result.returncode == 0 else f"a network namespace is not permitted here: {result.stderr.decode().strip()}"
    )


def _systemd_analyze() -> str:
    return "" if shutil.which("systemd-analyze") else "systemd-analyze is missing (apt-get install systemd)"


def _root() -> str:
    return "" if os.geteuid() == 0 else "creating a user needs root"


def _shared_inputs() -> str:
    if SHARED_INPUTS is None:
        return "EDGEWATER_SHARED is not set (see docs/internals/tests.md)"
    if not SHARED_INPUTS.is_dir():
        pytest.fail(f"{SHARED_INPUTS} is missing; correct EDGEWATER_SHARED, or unset it", pytrace=False)
    return ""


def _chromium() -> str:
    return "" if chromium() else HOW_TO_INSTALL


def _shell(name: str) -> str:
    return "" if shutil.which(name) else f"{name} is missing (apt-get install {name})"


_CHECKS: dict[str, Callable[[], str]] = {
    **{name: functools.partial(_shell, name) for name in ("bash", "fish", "zsh")},
    "actionlint": _actionlint,
    "aiospb": missing_aiospb,
    "arm-emulation": missing_emulation,
    "c-compiler": missing_gcc,
    "chromium": _chromium,
    "curl": _curl,
    "device-python": missing_device_python,
    "docker-compose": _docker_compose,
    "git": _git,
    "iptables": _iptables,
    "jdbc": missing_jdbc,
    "jdk": missing_jdk,
    "kafka": _kafka,
    "kubernetes": missing_kubernetes,
    "libreoffice": _libreoffice,
    "loop-disk": missing_loop_disk,
    "minio": missing_minio,
    "mosquitto": _mosquitto,
    "mosquitto-clients": _mosquitto_clients,
    "moto": missing_moto,
    "mqtt-js": _mqtt_js,
    "nftables": _nftables,
    "nginx": _nginx,
    "nginx-stream": _nginx_stream,
    "node-modules": _node_modules,
    "small-disk": _small_disk,
    "odbc": missing_odbc,
    "old-clients": missing_clients,
    "own-network": _own_network,
    "podman": missing_podman,
    "postgresql": missing_postgres,
    "psql": missing_psql,
    "openssl": _openssl,
    "released-wheels": missing_history,
    "root": _root,
    "seaweedfs": missing_seaweedfs,
    "shared-inputs": _shared_inputs,
    "spark": missing_spark,
    "systemd-analyze": _systemd_analyze,
    "tc-netem": _traffic_control,
    "tinyproxy": _tinyproxy,
    "two-machines": missing_machines,
    "victoria-metrics": _victoria_metrics,
}


@functools.cache
def _describe_missing(part: str) -> str:
    return _CHECKS[part]()


def _read_strictness() -> str:
    """Return the value of `EDGEWATER_REQUIRE`: empty, `python` or `all`."""
    strictness = os.environ.get("EDGEWATER_REQUIRE", "")
    if strictness not in ("", "python", "all"):
        raise pytest.UsageError(f"EDGEWATER_REQUIRE is {strictness!r}; use python or all, or leave it unset")
    return strictness


def requires(part: str) -> None:
    """Skip the test if this machine lacks `part` (a key of `_CHECKS`), or fail it if that skip is forbidden."""
    if _read_strictness() == "python":
        pytest.fail(f"`make test` needs only Python, but this test needs {part}; move it to tests/component")
    if missing := _describe_missing(part):
        reason = _REASON.format(part=part, missing=missing)
        if not is_skip_allowed(reason):
            pytest.fail(f"EDGEWATER_REQUIRE=all, and this test {reason}", pytrace=False)
        pytest.skip(reason)


def is_skip_allowed(reason: str) -> bool:
    """Return True if `EDGEWATER_REQUIRE` allows a skip with this reason."""
    strictness = _read_strictness()
    if strictness == "all":
        return any(_REASON.format(part=part, missing="") in reason for part in MAY_SKIP)
    return not strictness
