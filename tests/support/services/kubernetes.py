"""Run Helm, and Kubernetes' control plane on 127.0.0.1: etcd, the API server and the controllers that create pods.

There is no scheduler and no kubelet, so pods are admitted but never run. The programs come from conda-forge. They get
a configuration of their own, so they cannot reach a cluster of the user's.
"""

import contextlib
import json
import secrets
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from edgewater_server.brokers.kafka.jars import cache_dir
from tests.support.ports import free_port, listens
from tests.support.wait import DEADLINE_S, until

_PROGRAMS = ("etcd", "helm", "kube-apiserver", "kube-controller-manager", "kubectl")
_PACKAGES = "kubernetes-helm kubernetes-server kubernetes-client etcd"
_CONTROLLERS = "deployment,replicaset,statefulset,serviceaccount,disruption,garbagecollector"


def _find(program: str) -> str | None:
    return shutil.which(program, path=cache_dir() / "kubernetes" / "bin")


def missing_kubernetes() -> str:
    """Return how to install the programs, or an empty string if they are installed."""
    install = f"micromamba create -y -p {cache_dir() / 'kubernetes'} -c conda-forge {_PACKAGES}"
    return "" if all(map(_find, _PROGRAMS)) else f"Helm or Kubernetes is missing ({install})"


def attempt(home: Path, program: str, *arguments: object, stdin: str = "") -> subprocess.CompletedProcess[str]:
    """Run `helm` or `kubectl` with the configuration in `home`."""
    return subprocess.run(
        [str(_find(program)), *map(str, arguments)],
        input=stdin,
        capture_output=True,
        text=True,
        env={"HOME": str(home), "KUBECONFIG": str(home / "kubeconfig")},
        timeout=DEADLINE_S,
        check=False,
    )


def run(home: Path, program: str, *arguments: object, stdin: str = "") -> str:
    """Like `attempt`, but return the output. Fail on an error, and on a warning such as one of Pod Security."""
    result = attempt(home, program, *arguments, stdin=stdin)
    assert (result.returncode, result.stderr) == (0, ""), result.stdout + result.stderr
    return result.stdout


@contextlib.contextmanager
def _serve(home: Path, program: str, **options: object) -> Iterator[subprocess.Popen[bytes]]:
    command = [str(_find(program)), *(f"--{name.replace('_', '-')}={value}" for name, value in options.items())]
    with (home / f"{program}.log").open("wb") as log:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env={"HOME": str(home)})
    try:
        yield process
    finally:
        process.kill()
        process.wait(DEADLINE_S)


def _write_credentials(home: Path, port: int) -> None:
    token = secrets.token_hex(16)
    (home / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    key = ec.generate_private_key(ec.SECP256R1()).private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
    )
    (home / "accounts.key").write_bytes(key)
    cluster = {"server": f"https://127.0.0.1:{port}", "certificate-authority": str(home / "tls" / "apiserver.crt")}
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "admin", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
        "current-context": "test",
    }
    (home / "kubeconfig").touch(0o600)
    (home / "kubeconfig").write_text(json.dumps(config))


@contextlib.contextmanager
def control_plane(home: Path) -> Iterator[None]:
    """Run the control plane, and write its `kubeconfig` into `home`."""
    etcd, peer, port = f"http://127.0.0.1:{free_port()}", f"http://127.0.0.1:{free_port()}", free_port()
    _write_credentials(home, port)
    with (
        _serve(
            home,
            "etcd",
            data_dir=home / "etcd",
            listen_client_urls=etcd,
            advertise_client_urls=etcd,
            listen_peer_urls=peer,
            initial_advertise_peer_urls=peer,
            initial_cluster=f"default={peer}",
        ),
        _serve(
            home,
            "kube-apiserver",
            etcd_servers=etcd,
            bind_address="127.0.0.1",
            advertise_address="127.0.0.1",
            endpoint_reconciler_type="none",
            secure_port=port,
            cert_dir=home / "tls",
            token_auth_file=home / "tokens.csv",
            authorization_mode="RBAC",
            service_account_issuer="https://127.0.0.1",
            service_account_key_file=home / "accounts.key",
            service_account_signing_key_file=home / "accounts.key",
            service_cluster_ip_range="10.0.0.0/24",
        ) as server,
    ):

        def is_ready() -> bool:
            assert server.poll() is None, (home / "kube-apiserver.log").read_text()[-2000:]
            return listens("127.0.0.1", port) and attempt(home, "kubectl", "get", "--raw", "/readyz").returncode == 0

        until(is_ready, 2 * DEADLINE_S, "the API server")
        options = {"kubeconfig": home / "kubeconfig", "controllers": _CONTROLLERS}
        with _serve(home, "kube-controller-manager", secure_port=0, leader_elect="false", **options):
            yield
