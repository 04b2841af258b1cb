"""Run `edgewater doctor --security` on three deployments in an isolated network namespace and print JSON reports.

    unshare --net python -m tests.support.services.audited_deployments FOLDER

The open deployment has a broker without TLS or authentication on all addresses, an agent that sends a plain-text
password to another machine, a world-readable key and a certificate that expires this week. The guarded one has a broker
with client certificates and access rules, and a valid identity. The lawless one is the same without access rules.
"""

import datetime as dt
import fcntl
import ipaddress
import json
import os
import socket
import struct
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from tests.support.ports import listens
from tests.support.processes import Product
from tests.support.required import mosquitto_binary
from tests.support.wait import DEADLINE_S, until

_EDGEWATER = (sys.executable, "-m", "edgewater.cli.main")
_OPEN = "listener 1883 0.0.0.0\nallow_anonymous true\n"
_GUARDED = """listener 8883 0.0.0.0
allow_anonymous false
certfile {0}/certificate.pem
keyfile {0}/key.pem
cafile {0}/authorities.pem
require_certificate true
use_identity_as_username true
acl_file {0}/acl
"""


def bring_loopback_up() -> None:
    with socket.socket() as any_socket:
        up_and_running = 0x41
        fcntl.ioctl(any_socket, 0x8914, struct.pack("16sH14x", b"lo", up_and_running))


def _identity(folder: Path, days: int, key_mode: int) -> Path:
    """Create a self-signed identity with an empty revocation list, and return its folder."""
    folder.mkdir(parents=True, mode=0o700)
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "localhost")])
    now = dt.datetime.now(dt.UTC)
    names = x509.SubjectAlternativeName([x509.DNSName("localhost"), x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
    builder = x509.CertificateBuilder().subject_name(name).issuer_name(name).public_key(key.public_key())
    builder = builder.serial_number(x509.random_serial_number()).not_valid_before(now - dt.timedelta(days=1))
    builder = builder.not_valid_after(now + dt.timedelta(days=days)).add_extension(names, critical=False)
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
    certificate = builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
    revoked = x509.CertificateRevocationListBuilder().issuer_name(name).last_update(now)
    revoked = revoked.next_update(now + dt.timedelta(days=days))
    plain = serialization.NoEncryption()
    secret = key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, plain)
    (folder / "key.pem").write_bytes(secret)
    (folder / "key.pem").chmod(key_mode)
    (folder / "certificate.pem").write_bytes(certificate)
    (folder / "authorities.pem").write_bytes(certificate)
    (folder / "revoked.pem").write_bytes(revoked.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM))
    (folder / "acl").write_text("pattern write edgewater/batch/+/%u\npattern read edgewater/ack/%u\n")
    return folder


@contextmanager
def _broker(run_dir: Path, text: str, port: int) -> Iterator[None]:
    """Run Mosquitto, and write a status file for it as the stack's services do."""
    run_dir.mkdir(parents=True, exist_ok=True)
    file = run_dir / "mosquitto.conf"
    file.write_text(f"{text}user {'root' if os.getuid() == 0 else ''}\n")
    with subprocess.Popen([mosquitto_binary() or "mosquitto", "-c", file], stderr=subprocess.DEVNULL) as process:
        try:
            until(lambda: listens("127.0.0.1", port), what="the broker")
            (run_dir / "mqtt.json").write_text(json.dumps({"name": "mqtt", "pid": process.pid, "at": time.time()}))
            yield
        finally:
            process.terminate()


def run_audit(directory: Path, *options: str | Path) -> dict[str, Any]:
    command = [*_EDGEWATER, "doctor", "--security", "--json", "--dir", str(directory), *map(str, options)]
    done = subprocess.run(
        command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=2 * DEADLINE_S, check=False
    )
    assert done.stdout, done.stderr
    return {"status": done.returncode, **json.loads(done.stdout)}


def main(folder: Path) -> None:
    """Check the three deployments in turn and print the reports."""
    bring_loopback_up()
    reports = {}
    with ExitStack() as stack:
        directory = folder / "open"
        stack.enter_context(_broker(directory / "run", _OPEN, 1883))
        identity = _identity(directory / "identity", 5, 0o644)
        agent = [*_EDGEWATER, "agent", "run", "--device", "pump", "--mqtt", "mqtt://pump:secret@192.0.2.1"]
        agent += ["--dir", str(directory / "agent" / "pump"), "--run-dir", str(directory / "run")]
        stack.enter_context(Product(directory / "run", "agent-pump", agent)).ready()
        reports["open"] = run_audit(directory, "--identity", identity)
    with ExitStack() as stack:
        directory = folder / "guarded"
        identity = _identity(directory / "identity", 300, 0o600)
        stack.enter_context(_broker(directory / "run", _GUARDED.format(identity), 8883))
        reports["guarded"] = run_audit(directory, "--identity", identity, "--mqtt", "mqtts://localhost:8883")
        lawless = _GUARDED.format(identity).replace("8883", "8884").replace("acl_file", "#")
        stack.enter_context(_broker(folder / "lawless" / "run", lawless, 8884))
        reports["lawless"] = run_audit(folder / "lawless", "--identity", identity, "--mqtt", "mqtts://localhost:8884")
    print(json.dumps(reports))


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
