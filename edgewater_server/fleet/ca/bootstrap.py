"""Download the agent from the user's own server and install it. This is the first code that runs on a new device.

The install line (`install_line.py`) fetches this file, and runs it only if it has the digest in the line. The join
token comes on standard input, and the arguments are options for `edgewater agent install`.

The file imports only the standard library, and holds nothing that depends on the server. Change it rarely, because a
change invalidates the lines that have been printed.

Guarantees: the secret is sent only to the CA service of the authority that the token names. The bundle runs only if it
has the digest that this service reports. Until then, nothing is written.

Limits: a response has at most RESPONSE_BYTES_MAX. The server has BUILD_TIMEOUT_S to build a bundle.
"""

from __future__ import annotations

import base64
import hashlib
import http.client
import json
import os
import shutil
import ssl
import struct
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

__all__ = ["DIGEST_HEADER", "BootstrapError", "download_bundle", "main", "parse_token"]

DIGEST_HEADER = "Edgewater-SHA256"
RESPONSE_BYTES_MAX = 64 * 1024 * 1024
TIMEOUT_S = 60.0
BUILD_TIMEOUT_S = 900.0
POLL_INTERVAL_S = 1.0
_PYTHON_MIN = (3, 11)
_TOKEN_LAYOUT = struct.Struct(">4sH16s20s")
"""The checksum, the CA's port, its fingerprint and the secret, as in `edgewater/tls/join_token.py`."""
_PEM_END = "-----END CERTIFICATE-----\n"
_CA_SERVICE = "service:ca"
_GET_NEW_LINE = "`edgewater enroll` on the server prints a new line"
# These are OpenSSL's X509_V_ERR codes, for which `ssl` has no names.
_WRONG_DATE_CODES = (9, 10)
_WRONG_HOST_CODES = (62, 64)


class BootstrapError(Exception):
    """The agent cannot be downloaded. The message says what to do."""


class Token(NamedTuple):
    """The parts of a join token that concern the CA."""

    host: str
    port: int
    fingerprint: bytes
    secret: bytes

    @property
    def server(self) -> str:
        return f"the server at {self.host}, port {self.port},"


def parse_token(text: str) -> Token:
    """Parse `HOST:PORT#TOKEN`. Raise BootstrapError, without revealing the text, if it is damaged."""
    incomplete = BootstrapError(f"the token is incomplete; copy the whole line. {_GET_NEW_LINE}")
    address, _, encoded = text.strip().rpartition("#")
    try:
        data = base64.urlsafe_b64decode(encoded)
        checksum, port, fingerprint, secret = _TOKEN_LAYOUT.unpack(data)
    except (ValueError, struct.error):
        raise incomplete from None

    host = address.rpartition(":")[0].strip("[]")
    if not host or not hashlib.sha256(data[len(checksum) :]).digest().startswith(checksum):
        raise incomplete
    return Token(host, port, fingerprint, secret)


def _is_ca_service(connection: ssl.SSLSocket) -> bool:
    """The host's name is not enough, because the broker has a certificate for it from the same authority."""
    certificate = connection.getpeercert() or {}
    return (("commonName", _CA_SERVICE),) in certificate.get("subject", ())


def _request(token: Token, authority: str | None, path: str, body: bytes | None) -> tuple[int, str, bytes]:
    """Return the status, the digest and the body of a response. Without `authority`, the server is not verified."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # A server with a single port tells these requests from MQTT by the protocol that they announce.
    context.set_alpn_protocols(["http/1.1"])
    if authority is None:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    else:
        context.load_verify_locations(cadata=authority)

    connection = http.client.HTTPSConnection(token.host, token.port, timeout=TIMEOUT_S, context=context)
    try:
        connection.connect()
        if authority is not None and not _is_ca_service(connection.sock):
            raise BootstrapError(f"{token.server} is not the CA service; check which program listens on that port")

        connection.request("GET" if body is None else "POST", path, body)
        response = connection.getresponse()
        return response.status, response.getheader(DIGEST_HEADER, ""), response.read(RESPONSE_BYTES_MAX)
    except ssl.SSLCertVerificationError as error:
        problem = f"{token.server} has a certificate that is not accepted: {error.verify_message.rstrip('.')}"
        raise BootstrapError(f"{problem}. {_advise_on_certificate(token, error.verify_code)}") from None
    except (OSError, http.client.HTTPException) as error:
        raise BootstrapError(f"{token.server} does not answer: {error}; check that it runs, and try again") from None
    finally:
        connection.close()


def _advise_on_certificate(token: Token, verify_code: int) -> str:
    if verify_code in _WRONG_HOST_CODES:
        host = f"[{token.host}]" if ":" in token.host else token.host
        return f"On the server, `edgewater enroll --url https://{host}:{token.port}` prints a line for this address"

    if verify_code in _WRONG_DATE_CODES:
        clock = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime())
        return (
            f"This machine's clock says {clock}; if that is wrong, set it with "
            "`sudo date --utc --set 'YYYY-MM-DD HH:MM'`"
        )

    return f"A firewall may intercept the connection. Otherwise, {_GET_NEW_LINE}"


def _fetch_authority(token: Token) -> str:
    """Return the CA certificate that has the token's fingerprint."""
    _, _, body = _request(token, None, "/authorities", None)
    wrong_server = BootstrapError(f"{token.server} is not the one that made this token; {_GET_NEW_LINE}")
    try:
        for part in json.loads(body)["authorities"].split(_PEM_END)[:-1]:
            certificate = ssl.PEM_cert_to_DER_cert(part + _PEM_END)
            if hashlib.sha256(certificate).digest().startswith(token.fingerprint):
                # Only the bytes that were hashed are trusted, whatever else the text holds.
                return ssl.DER_cert_to_PEM_cert(certificate)
    except (ValueError, LookupError, TypeError, AttributeError):
        raise wrong_server from None
    raise wrong_server


def download_bundle(token: Token) -> bytes:
    """Return the verified bundle for this processor and Python. Raise BootstrapError if there is none."""
    authority = _fetch_authority(token)
    request = {
        "secret": base64.b64encode(token.secret).decode(),
        "machine": os.uname().machine,
        "bits": 8 * struct.calcsize("P"),
        "python": "{}.{}".format(*sys.version_info),
    }
    print("downloading the agent for {machine} and Python {python}".format(**request), flush=True)

    request_body = json.dumps(request).encode()
    status, digest, body = _request(token, authority, "/bundle", request_body)
    if status == http.client.ACCEPTED:
        print("the server builds it first, which can take a minute", flush=True)

    deadline_s = time.monotonic() + BUILD_TIMEOUT_S
    while status == http.client.ACCEPTED:
        if time.monotonic() >= deadline_s:
            raise BootstrapError(f"{token.server} has not built the agent in {BUILD_TIMEOUT_S:g} s; see its log")
        time.sleep(POLL_INTERVAL_S)
        status, digest, body = _request(token, authority, "/bundle", request_body)

    if status != http.client.OK:
        raise BootstrapError(f"{token.server} refuses: {json.loads(body)['reason']}")
    if hashlib.sha256(body).hexdigest() != digest:
        raise BootstrapError("the downloaded agent is incomplete or was changed; run the line again")
    return body


def _check_machine() -> None:
    if sys.version_info < _PYTHON_MIN:
        version = "{}.{}".format(*sys.version_info)
        raise BootstrapError(f"this is Python {version}, and the agent needs 3.11, as in Debian 12 and later")
    if shutil.which("openssl") is None:
        raise BootstrapError("openssl is missing; install it with `sudo apt-get install openssl`")


def main() -> int:
    """Download the agent and run its `install`. Return the exit status."""
    token_text = sys.stdin.readline()
    try:
        _check_machine()
        bundle = download_bundle(parse_token(token_text))
    except BootstrapError as error:
        print(f"edgewater: {error}\nNothing was changed on this machine.", file=sys.stderr)
        return 1

    with tempfile.TemporaryDirectory(prefix="edgewater-") as folder:
        path = Path(folder, "agent.pyz")
        path.write_bytes(bundle)
        command = [sys.executable, "-I", str(path), "install", "--join", "-", *sys.argv[1:]]
        # An option would be refused by a supplied bundle that is older than the server.
        environment = {**os.environ, "EDGEWATER_REQUIRE_CONTACT": "1"}
        return subprocess.run(command, env=environment, input=token_text, text=True, check=False).returncode


if __name__ == "__main__":
    sys.excepthook = sys.__excepthook__  # The line's own hook blames the network for every error.
    sys.exit(main())
